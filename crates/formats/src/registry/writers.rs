//! How the records of each schema are read. `decoder` asks for the schemas of a block before it decodes it.
//!
//! A registry that does not answer is waited for: the schema of a record cannot be guessed. A schema that
//! lacks what the job reads is refused, and so are all of its records:
//!
//! ```text
//! field of the writer   column of the job     earlier version had it    then
//! is there, type fits                                                   is read
//! is there, other type                                                  refused
//! is not there          NOT NULL                                        refused
//! is not there          may be null           no: it was added since    null
//! is not there          may be null           yes: removed or renamed   refused, unless `removed_columns`
//! ```
//! So is a schema that has a breaking change (`changes`) since the version that the job was written for
//! (`baseline`).
//!
//! Only the subjects of the topics that are read count: another one can have the same schema, after others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use weir_connector_api::{Gauges, OperatorError, ReaderContext, Result, Stall};
use weir_connector_kit::pattern::matches;
use weir_core::backoff::Backoff;
use weir_core::{Clock, OperatorUid, metric};

use super::baseline::Baseline;
use super::changes::WrittenFields;
use super::client::SubjectVersion;
use super::{RegisteredSchema, Registry, RegistrySettings, UNREACHABLE, schema_id};
use crate::column::ColumnBuilder;
use crate::rows::ValueFault;

/// Pauses while the registry does not answer.
const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(500), Duration::from_secs(30));
/// A registry that follows another one gets to know a schema a moment later. So often it is asked for one
/// that it does not have, before the records are refused.
const TRIES: u32 = 4;
const TRY_PAUSE: Duration = Duration::from_secs(1);
/// After this time it is asked again.
const UNKNOWN_TIME: Duration = Duration::from_secs(60);
/// Earlier versions of a schema that it is compared with.
const EARLIER_MAX: i64 = 200;
/// Schemas that are remembered. A topic has few, but anybody may write anything.
const KNOWN_MAX: usize = 10_000;

/// A column, or a field of a row within a column.
pub type ColumnPath = Vec<String>;

/// How a format reads records whose writer's schema is in a registry.
pub trait WriterFormat: Send + Sync + 'static {
    /// How to read the records of one schema.
    type Plan: Send + Sync + 'static;
    /// Code of records that are damaged.
    const DAMAGED: &'static str;

    /// The length of what comes before the payload of a record: magic byte, id, and what else the format
    /// needs to know its type. `None` if the record is damaged.
    fn header_len(record: &[u8]) -> Option<usize>;

    /// Compares a schema with the job's columns.
    ///
    /// **Errors**: why its records cannot be read.
    fn plan(&self, schema: &RegisteredSchema, header: &[u8]) -> Result<Self::Plan, String>;

    /// What the schema does not have, and what may be null.
    fn missing(plan: &Self::Plan) -> &[ColumnPath];

    /// The fields that the records of a plan have in a schema, their own or an earlier version of it. `None`
    /// if it describes no such records.
    fn fields(&self, schema: &RegisteredSchema, plan: &Self::Plan) -> Option<WrittenFields>;

    /// Whether the job could read the records of a plan as an earlier version of their schema has them.
    fn can_read(&self, earlier: &RegisteredSchema, _plan: &Self::Plan) -> bool {
        self.plan(earlier, &[]).is_ok()
    }

    /// Reads a payload. Adds one value to each column; after an error, any number of them.
    fn read(plan: &Self::Plan, payload: &[u8], columns: &mut [ColumnBuilder]) -> Result<(), ValueFault>;
}

/// What is known of the records with one header.
pub(super) enum Writer<P> {
    /// How to read them.
    Readable(P),
    /// Why they cannot be read.
    Refused(String),
    /// The registry did not have their schema. It is asked again at this time.
    Unknown(Duration),
}

type Found<P> = Vec<(Vec<u8>, Writer<P>)>;

/// The writers of the records of one reader, by the header of their records.
pub(super) struct Writers<F: WriterFormat> {
    search: Arc<Search<F>>,
    known: BTreeMap<Vec<u8>, Writer<F::Plan>>,
    /// A search that goes on while nobody waits for it.
    searching: Option<Searching<F::Plan>>,
    /// Set while the registry is waited for.
    pub(super) stall: Stall,
    /// The versions that the job was written for.
    pub(super) baseline: Baseline,
    /// Ids of schemas whose refusal was logged.
    logged: BTreeSet<u32>,
}

/// Ends with its reader.
struct Searching<P>(JoinHandle<Result<Found<P>>>);

impl<P> Drop for Searching<P> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<F: WriterFormat> Writers<F> {
    pub(super) fn new(format: F, settings: &RegistrySettings, context: &ReaderContext) -> Result<Self> {
        let search = Search {
            format,
            registry: Registry::new(settings)?,
            removed: settings.removed_columns.clone(),
            subjects: settings.subjects.clone(),
            is_of_keys: settings.is_of_keys,
            uid: context.uid.clone(),
            clock: Arc::clone(&context.clock),
            gauges: context.gauges.clone(),
            // Subtasks do not all ask at the same moment.
            draw: f64::from(context.subtask.0) * 0.618 % 1.0,
        };
        Ok(Writers {
            search: Arc::new(search),
            known: BTreeMap::new(),
            searching: None,
            stall: Stall::default(),
            baseline: Baseline { accepted: settings.accepted_versions.clone(), ..Baseline::default() },
            logged: BTreeSet::new(),
        })
    }

    /// What is known of records with this header.
    pub(super) fn get(&self, header: &[u8]) -> Option<&Writer<F::Plan>> {
        self.known.get(header)
    }

    /// Forgets everything when it has become too much. Called before a block, whose headers are then learned
    /// again; in the middle of one its records would have no schema.
    pub(super) fn forget(&mut self) {
        if self.known.len() > KNOWN_MAX {
            self.known.clear();
        }
    }

    /// Whether the registry has to be asked for records with this header.
    pub(super) fn is_wanted(&self, header: &[u8]) -> bool {
        match self.known.get(header) {
            None => true,
            Some(Writer::Unknown(until)) => *until <= self.search.clock.monotonic(),
            Some(_) => false,
        }
    }

    /// Asks the registry, and waits as long as it does not answer.
    ///
    /// **Cancel safety**: the next call goes on. **Errors**: `schema-registry-refused`.
    pub(super) async fn learn(&mut self, wanted: &BTreeSet<Vec<u8>>) -> Result<()> {
        loop {
            if self.searching.is_none() {
                let headers: Vec<_> =
                    wanted.iter().filter(|header| self.is_wanted(header)).cloned().collect();
                if headers.is_empty() {
                    self.stall.set(false);
                    return Ok(());
                }
                let (search, baseline) = (Arc::clone(&self.search), self.baseline.clone());
                let searching = tokio::spawn(async move { search.writers(headers, &baseline).await });
                self.searching = Some(Searching(searching));
            }
            let Some(searching) = &mut self.searching else { continue };
            self.stall.set(true);
            let joined = (&mut searching.0).await;
            self.searching = None;
            let lost = |error| OperatorError::internal("a search for schemas has ended").because(error);
            let found = joined.map_err(lost)??;
            for (header, writer) in found {
                self.alarm(&header, &writer);
                self.known.insert(header, writer);
            }
            let refused = self.known.values().filter(|writer| !matches!(writer, Writer::Readable(_)));
            // Under one name, good keys would end the alarm about values.
            let labels: &[_] = if self.search.is_of_keys { &[("part", "key")] } else { &[] };
            self.search.gauges.set(metric::REFUSED_SCHEMAS, labels, refused.count() as f64);
        }
    }

    /// Says once for each schema that its records are not read.
    fn alarm(&mut self, header: &[u8], writer: &Writer<F::Plan>) {
        let id = schema_id(header).unwrap_or_default();
        let reason = match writer {
            Writer::Readable(_) => return,
            Writer::Refused(reason) => reason.as_str(),
            Writer::Unknown(_) => "the registry does not have it",
        };
        if self.logged.len() < KNOWN_MAX && self.logged.insert(id) {
            let source = &self.search.uid;
            tracing::error!(%source, schema = id, "records of this schema go to the dead letters: {reason}");
        }
    }
}

/// Asks the registry. Goes on when its reader is stopped for a moment.
struct Search<F> {
    format: F,
    registry: Registry,
    removed: Vec<String>,
    subjects: Vec<String>,
    is_of_keys: bool,
    uid: OperatorUid,
    clock: Arc<dyn Clock>,
    gauges: Gauges,
    /// This subtask's part of a pause, from 0 to 1.
    draw: f64,
}

impl<F: WriterFormat> Search<F> {
    async fn writers(&self, headers: Vec<Vec<u8>>, baseline: &Baseline) -> Result<Found<F::Plan>> {
        let (mut found, mut open) = (Vec::new(), headers);
        for attempt in 1..=TRIES {
            let mut unknown = Vec::new();
            for header in open {
                match self.patiently(&header, baseline).await? {
                    Some(writer) => found.push((header, writer)),
                    None => unknown.push(header),
                }
            }
            open = unknown;
            if open.is_empty() {
                break;
            }
            if attempt < TRIES {
                self.clock.sleep(TRY_PAUSE).await;
            }
        }
        let until = self.clock.monotonic() + UNKNOWN_TIME;
        found.extend(open.into_iter().map(|header| (header, Writer::Unknown(until))));
        Ok(found)
    }

    /// Waits until the registry answers.
    async fn patiently(&self, header: &[u8], baseline: &Baseline) -> Result<Option<Writer<F::Plan>>> {
        let (mut failures, since) = (0, self.clock.monotonic());
        let waited = || self.clock.monotonic().saturating_sub(since);
        loop {
            match self.writer(header, baseline).await {
                Err(error) if error.code == UNREACHABLE => {
                    failures += 1;
                    let pause = BACKOFF.pause(failures, self.draw);
                    let source = &self.uid;
                    tracing::warn!(%source, "{error}. The source waits, and asks again in {pause:?}");
                    self.gauges.set(metric::SCHEMA_REGISTRY_WAIT, &[], waited().as_millis().max(1) as f64);
                    self.clock.sleep(pause).await;
                }
                answered => {
                    if failures > 0 {
                        let source = &self.uid;
                        tracing::info!(%source, "the schema registry answers again, after {:?}", waited());
                        self.gauges.set(metric::SCHEMA_REGISTRY_WAIT, &[], 0.0);
                    }
                    return answered;
                }
            }
        }
    }

    /// Compares the schema of these records with the job's columns; `None` if the registry does not have it.
    async fn writer(&self, header: &[u8], baseline: &Baseline) -> Result<Option<Writer<F::Plan>>> {
        let id = schema_id(header).unwrap_or_default();
        let Some(schema) = self.registry.schema(id).await? else { return Ok(None) };
        let plan = match self.format.plan(&schema, header) {
            Ok(plan) => plan,
            Err(reason) => return Ok(Some(Writer::Refused(reason))),
        };
        let is_expected = |path: &&ColumnPath| path.first().is_some_and(|name| self.removed.contains(name));
        let missing: Vec<ColumnPath> =
            F::missing(&plan).iter().filter(|path| !is_expected(path)).cloned().collect();
        let versions = match missing.is_empty() && baseline.is_empty() {
            true => Vec::new(),
            false => own(self.registry.versions(id).await?, &self.subjects),
        };
        if let Some(reason) = self.removal(&versions, &plan, &missing).await? {
            return Ok(Some(Writer::Refused(reason)));
        }
        if let Some(reason) = self.breaking_change((id, &schema, &plan), &versions, baseline).await? {
            return Ok(Some(Writer::Refused(reason)));
        }
        if !missing.is_empty() {
            let names: Vec<String> = missing.iter().map(|path| path.join(".")).collect();
            let (source, names) = (&self.uid, names.join(", "));
            tracing::info!(%source, schema = id, "its records do not have these columns yet: {names}");
        }
        Ok(Some(Writer::Readable(plan)))
    }

    /// Why missing columns must not count as null: an earlier version of the schema had one of them.
    async fn removal(
        &self,
        versions: &[SubjectVersion],
        plan: &F::Plan,
        missing: &[ColumnPath],
    ) -> Result<Option<String>> {
        if missing.is_empty() {
            return Ok(None);
        }
        if versions.is_empty() {
            return Ok(Some(format!(
                "column '{}' is missing, and the registry does not say whether earlier versions had it: \
                 name it in 'removed_columns' if null is right",
                missing[0].join("."),
            )));
        }
        for of in versions {
            for version in earlier_versions(of, 1).rev() {
                let earlier = self.schema_in(of, version).await?;
                let Some(earlier) = earlier.and_then(|of| self.format.fields(&of, plan)) else { continue };
                if let Some(path) = missing.iter().find(|path| earlier.has(path)) {
                    return Ok(Some(format!(
                        "column '{}' is missing, and version {version} of '{}' had it: it was removed or \
                         renamed in version {}",
                        path.join("."),
                        of.subject,
                        of.version,
                    )));
                }
            }
        }
        Ok(None)
    }

    /// Why a person has to look at a schema that came after those which the job was written for. It is
    /// compared with all versions since that the job reads: to keep a breaking change does not heal it.
    async fn breaking_change(
        &self,
        (id, schema, plan): (u32, &RegisteredSchema, &F::Plan),
        versions: &[SubjectVersion],
        baseline: &Baseline,
    ) -> Result<Option<String>> {
        let judged: Vec<_> = versions.iter().filter_map(|of| Some((of, baseline.of(of)?))).collect();
        if judged.is_empty() {
            let source = &self.uid;
            tracing::warn!(
                %source,
                schema = id,
                "narrowed and new required fields are not looked for in this schema: the job has no version \
                 of its subject to compare with. Name one in 'accepted_versions' of 'schema_registry'"
            );
        }
        // Several topics can have one schema. If the job was written for it in one of them, it knows it.
        if judged.iter().any(|(of, written_for)| of.version <= *written_for) {
            return Ok(None);
        }
        let Some(fields) = self.format.fields(schema, plan) else { return Ok(None) };
        for (of, written_for) in judged {
            for (version, earlier) in self.read_before(of, written_for, plan).await?.iter().rev() {
                if let Some(change) = fields.breaking_since(earlier) {
                    let SubjectVersion { subject, version: new } = of;
                    return Ok(Some(format!(
                        "{change} between versions {version} and {new} of '{subject}'. If the job is still \
                         right, set 'accepted_versions: {{{subject}: {new}}}' in its 'schema_registry'"
                    )));
                }
            }
        }
        Ok(None)
    }

    /// The versions before one whose records the job reads, each with its fields. One that it refuses is no
    /// measure: the version that mends it would be a breaking change too.
    async fn read_before(
        &self,
        of: &SubjectVersion,
        written_for: i64,
        plan: &F::Plan,
    ) -> Result<Vec<(i64, WrittenFields)>> {
        let mut read: Vec<(i64, WrittenFields)> = Vec::new();
        for version in earlier_versions(of, written_for) {
            let schema = self.schema_in(of, version).await?.filter(|of| self.format.can_read(of, plan));
            let Some(fields) = schema.and_then(|of| self.format.fields(&of, plan)) else { continue };
            let breaks = |(_, earlier): &(i64, WrittenFields)| {
                fields.lacks_any_of(earlier, &self.removed) || fields.breaking_since(earlier).is_some()
            };
            if !read.iter().any(breaks) {
                read.push((version, fields));
            }
        }
        Ok(read)
    }

    /// The schema of another version of a subject; `None` if it is gone.
    async fn schema_in(&self, of: &SubjectVersion, version: i64) -> Result<Option<RegisteredSchema>> {
        self.registry.version(&SubjectVersion { subject: of.subject.clone(), version }).await
    }
}

/// The versions before one, from the first that counts.
fn earlier_versions(of: &SubjectVersion, first: i64) -> Range<i64> {
    of.version.saturating_sub(EARLIER_MAX).max(first)..of.version
}

/// The versions in the subjects of the topics that are read. Clients name subjects by the topic, by topic and
/// record, or by the record alone; then it is not known whose they are, and all count.
fn own(versions: Vec<SubjectVersion>, subjects: &[String]) -> Vec<SubjectVersion> {
    let of_topic = |of: &SubjectVersion| subjects.iter().any(|own| matches(own, &of.subject));
    let of_record = |of: &SubjectVersion| {
        let mut topics = subjects.iter().filter_map(|own| own.strip_suffix("value"));
        topics.any(|topic| matches(&format!("{topic}*"), &of.subject))
    };
    let fits: [&dyn Fn(&SubjectVersion) -> bool; 2] = [&of_topic, &of_record];
    let is_own = fits.into_iter().find(|is_own| versions.iter().any(is_own));
    match is_own {
        Some(is_own) => versions.into_iter().filter(is_own).collect(),
        None => versions,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_history_of_topics_that_are_read_counts() {
        let own = |subjects: &[&str], found: &[&str]| {
            let version = |subject: &&str| SubjectVersion { subject: (*subject).to_owned(), version: 2 };
            let subjects: Vec<String> = subjects.iter().map(|subject| (*subject).to_owned()).collect();
            let own = own(found.iter().map(version).collect(), &subjects).into_iter();
            own.map(|of| of.subject).collect::<Vec<_>>()
        };
        assert_eq!(own(&["in-value"], &["a-value", "in-value", "in-old-value"]), ["in-value"]);
        assert_eq!(own(&["in*-value"], &["a-value", "in-value", "in-2-value"]), ["in-value", "in-2-value"]);
        assert_eq!(own(&["in-value"], &["a-value", "in-com.acme.T"]), ["in-com.acme.T"]);
        assert_eq!(own(&["in-value"], &["com.acme.T", "a-value"]), ["com.acme.T", "a-value"]);
    }
}

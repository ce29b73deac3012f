//! The sink `delta_sink`: its factory, and its committer.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arrow_schema::Schema;
use async_trait::async_trait;
use parking_lot::Mutex;
use weir_connector_api::connector::{CommitRules, SinkProperties};
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Outlook, PrimarySink, Step};
use weir_connector_api::reconcile::KeyedTarget;
use weir_connector_api::rehearsal::{Scratch, ScratchContext};
use weir_connector_api::sink::SinkState;
use weir_connector_api::{
    CommitContext, Committable, CommittedCut, OperatorError, Result, SettingsMap, Sink, SinkCommitter,
    SinkContext, SinkFactory, SinkWriter, target,
};
use weir_core::{Incarnation, OperatorUid, Settings, Value};
use weir_file_store::changes::needed_changes;
use weir_file_store::key_index::KeyIndex;
use weir_s3::S3Environment;

use crate::commit::Publication;
use crate::error::finished;
use crate::history::History;
use crate::options::SOURCE;
use crate::overwrite::{Overwrite, fixed_values};
use crate::settings::{SinkSettings, UNCHANGED_SINCE, places, visible};
use crate::store::Store;
use crate::version::Version;
use crate::writer::{DeltaWriter, saved_overwrite};
use crate::{definition, maintenance};

/// How long a worker remembers a table after a publication. It is not told when the job ends.
const REMEMBERED_FOR: Duration = Duration::from_secs(300);

/// What makes the next publication of a sink cheaper. None of it is needed.
struct Remembered {
    store: Option<Arc<Store>>,
    index: KeyIndex,
    cleaned_ms: Option<i64>,
}

type RememberedSinks = BTreeMap<(Incarnation, OperatorUid), Weak<Mutex<Remembered>>>;

/// Makes sinks that write Delta tables.
#[derive(Default)]
pub struct DeltaSink {
    /// Credentials of buckets; those of the process when absent.
    environment: Option<S3Environment>,
    remembered: Arc<Mutex<RememberedSinks>>,
}

impl DeltaSink {
    /// Uses these credentials, and not those of the process.
    pub fn with(environment: S3Environment) -> DeltaSink {
        DeltaSink { environment: Some(environment), ..DeltaSink::default() }
    }
}

struct ConfiguredDeltaSink {
    settings: SinkSettings,
    environment: Option<S3Environment>,
    remembered: Arc<Mutex<RememberedSinks>>,
}

impl SinkFactory for DeltaSink {
    fn kind(&self) -> &'static str {
        "delta_sink"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(ConfiguredDeltaSink {
            settings: SinkSettings::read(settings),
            environment: self.environment.clone(),
            remembered: Arc::clone(&self.remembered),
        }))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        places(settings)
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { checks_restored_cut: true, adds_versions: true, ..CommitRules::default() }
    }
}

#[async_trait]
impl Sink for ConfiguredDeltaSink {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        let read = &self.settings;
        read.check_input(settings, input);
        let key = &read.key;
        Some(SinkProperties {
            // The output of a subtask that has ended is published with the next checkpoint, so a second
            // one would make a second commit.
            parallelism_max: read.overwrite.is_some().then_some(1),
            takes: needed_changes(input, key),
            takes_store_keys: weir_s3::address::is_bucket(&read.location.path),
            partition_by: (!key.is_empty()).then(|| key.clone()),
            needs_whole_input: read.overwrite.is_some(),
            ..SinkProperties::default()
        })
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(division.by_key_groups())
    }

    async fn preflight(self: Box<Self>, input: &Schema) -> Result<Vec<String>> {
        let Self { settings, environment, .. } = *self;
        let input = visible(input);
        finished(weir_blocking::spawn(move || {
            let store = Store::open(&settings.location, environment.as_ref())?;
            store.check_conditional_writes()?;
            let Some(version) = Version::newest(&store)? else {
                let fixed =
                    settings.overwrite.iter().map(|of| fixed_values(&input, &settings.partition_by, of));
                fixed.collect::<Result<Vec<_>, _>>().map_err(|reason| store.refused(reason))?;
                return Ok(Vec::new());
            };
            definition::change(&version, &settings, &input)?;
            settings.overwrite.iter().try_for_each(|of| Overwrite::new(&version, of).map(drop))?;
            definition::risks(&version, &input)
        }))
        .await
    }

    async fn settings_at_submission(self: Box<Self>, _given: &SettingsMap) -> Result<SettingsMap> {
        let Self { settings, environment, .. } = *self;
        if settings.overwrite.as_ref().is_none_or(|overwrite| overwrite.since.is_some()) {
            return Ok(SettingsMap::new());
        }
        finished(weir_blocking::spawn(move || {
            let newest = Version::newest(&Store::open(&settings.location, environment.as_ref())?)?;
            let since = newest.map_or(-1, |version| version.number() as i64);
            Ok(SettingsMap::from([(UNCHANGED_SINCE.to_owned(), Value::Integer(since))]))
        }))
        .await
    }

    fn check_restore(&self, _input: &Schema, restored: &[SinkState]) -> Result<()> {
        if saved_overwrite(&self.settings, restored)?.is_none() && self.settings.overwrite.is_some() {
            let message = "the checkpoint has nothing of this Delta sink, so it would replace rows with only \
                           the rest of its input: start the job without the checkpoint";
            return Err(OperatorError::user("state-incompatible", message));
        }
        Ok(())
    }

    async fn retire(self: Box<Self>, primary: &PrimarySink, step: Step) -> Result<Outlook> {
        let primary = primary.clone();
        finished(weir_blocking::spawn(move || {
            let store = Store::open(&self.settings.location, self.environment.as_ref())?;
            crate::retire::retire(&store, &primary, step)
        }))
        .await
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let Self { settings, environment, .. } = *self;
        let opened = weir_blocking::spawn(move || {
            let store = Store::open(&settings.location, environment.as_ref())?;
            if let Some(id) = target::saved_id(&context.restored, &store.name)
                && !settings.ignores_rollbacks
                && Version::newest(&store)?.is_none_or(|version| version.metadata().id() != id)
            {
                return Err(target::replaced(&format!("the Delta table '{}'", store.name)));
            }
            let now_ms = context.clock.wall_unix_us() / 1000;
            let version = definition::establish(&store, &settings, &visible(&context.input), now_ms)?;
            DeltaWriter::open(&version, &settings, &context)
        });
        finished(opened).await
    }

    fn keyed_target(&self, given: &SettingsMap, input: &Schema) -> Option<KeyedTarget> {
        let key = self.settings.key.clone();
        (!key.is_empty()).then(|| KeyedTarget::read_as_written(key, SOURCE.name, given, input.fields()))
    }

    fn scratch(self: Box<Self>, context: ScratchContext<'_>) -> Result<Scratch, String> {
        crate::rehearsal::scratch(&self.settings, context)
    }

    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        let mut sinks = self.remembered.lock();
        sinks.retain(|_, remembered| remembered.strong_count() > 0);
        let known = sinks.entry((context.incarnation, context.sink.clone())).or_default();
        let remembered = known.upgrade().unwrap_or_else(|| {
            Arc::new(Mutex::new(Remembered {
                store: None,
                index: KeyIndex::new(&context.memory),
                cleaned_ms: None,
            }))
        });
        *known = Arc::downgrade(&remembered);
        Ok(Box::new(DeltaCommitter {
            context,
            settings: self.settings,
            environment: self.environment,
            remembered,
        }))
    }
}

/// Output that is never published stays until the table's cleanup, because a savepoint may need it.
#[derive(Clone)]
struct DeltaCommitter {
    context: CommitContext,
    settings: SinkSettings,
    environment: Option<S3Environment>,
    remembered: Arc<Mutex<Remembered>>,
}

#[async_trait]
impl SinkCommitter for DeltaCommitter {
    async fn publish(&mut self, cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        let (own, cut) = (self.clone(), *cut);
        let published = match committables.is_empty() && !self.context.is_restored(&cut) {
            true => Ok(()),
            false => {
                finished(weir_blocking::spawn(move || own.publish_and_maintain(cut, &committables))).await
            }
        };
        let (remembered, expiry) = (Arc::clone(&self.remembered), self.context.clock.sleep(REMEMBERED_FOR));
        tokio::spawn(async move {
            expiry.await;
            drop(remembered);
        });
        published
    }
}

impl DeltaCommitter {
    fn publish_and_maintain(&self, cut: CommittedCut, committables: &[Committable]) -> Result<()> {
        let DeltaCommitter { context, settings, .. } = self;
        let mut remembered = self.remembered.lock();
        let store = match remembered.store.clone().filter(|store| store.name == settings.location.path) {
            Some(store) => store,
            None => Store::open(&settings.location, self.environment.as_ref())?,
        };
        remembered.store = Some(Arc::clone(&store));
        let history = (!settings.ignores_rollbacks).then(History::default);
        let mut publication = Publication { store: &store, context, cut, history };
        publication.check_savepoint(committables)?;
        let written_ms = match committables.is_empty() {
            true => None,
            false => Some(publication.run(committables, &mut remembered.index)?),
        };
        // An overwrite publishes nothing before its end.
        if settings.overwrite.is_none() {
            publication.record_base(written_ms.is_some())?;
        }
        let Some(written_ms) = written_ms else { return Ok(()) };
        if let Err(error) =
            maintenance::run(&store, settings, context, written_ms, &mut remembered.cleaned_ms)
        {
            let error = weir_core::error::report(&error);
            tracing::warn!(table = store.name, "maintenance has failed, and is tried again later: {error}");
        }
        Ok(())
    }
}

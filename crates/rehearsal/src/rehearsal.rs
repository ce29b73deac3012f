//! Rewrites a job for each run, and leads from its preparation to its clean-up.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use weir_connector_api::Registry;
use weir_core::Settings;
use weir_core::error::report;
use weir_core::settings::nearest;
use weir_graph::bad_records::{SHARE_OF_REPLAYS, needs_every_record};
use weir_graph::config::BUDGET_SHARE;
use weir_graph::join::JoinTiming;
use weir_graph::plan::PlannedRole;
use weir_graph::topology::ALL_DEAD_LETTERS;
use weir_graph::{Catalog, JobPlan, OperatorKind as Kind, SubmittedJob, SubmittedOperator};

use crate::input::FixedSource;
use crate::sinks::{REFUSED, Side, Sink};
use crate::source::{self, Schedule};
use crate::turns::BATCHES;
use crate::verdict::Confirmed;
use crate::{
    Options, Outcome, Publication, Run, SinkComparison, SinkSummary, SourceSummary, capture, order, stand_in,
    suspects, table, totals,
};

/// They name places of the production job.
const DIRECTORY_KEYS: [&str; 2] = ["execution.checkpointing.dir", "execution.checkpointing.savepoint-dir"];
/// The settings of `watermark` by which it goes on or waits as the wall clock passes.
const IDLENESS: [&str; 5] =
    ["idle_timeout", "straggler_timeout", "advance_when_idle", "max_drift", "alignment_group"];
/// The file whose time says when a run began.
const STARTED: &str = "started";

/// A job whose input is fixed, and the output of its runs.
pub struct Rehearsal {
    job: SubmittedJob,
    registry: Registry,
    options: Options,
    /// Begins the names of its scratch places.
    prefix: String,
    sources: Vec<FixedSource>,
    sinks: Vec<Sink>,
    notes: Vec<String>,
}

impl Rehearsal {
    /// Plans the job and reads each source once. Creates nothing outside of its directory.
    ///
    /// **Errors**: the job has problems; an ignored column is unknown; the sources are unreadable or empty.
    pub async fn prepare(
        job: &SubmittedJob,
        registry: &Registry,
        catalog: &dyn Catalog,
        options: Options,
    ) -> anyhow::Result<Rehearsal> {
        let mut job = job.clone();
        job.config.retain(|key, _| !DIRECTORY_KEYS.contains(&key.as_str()));
        let mut notes = if options.is_as_written { Vec::new() } else { without_idleness(&mut job) };
        let mut plan = checked_plan(&job, catalog)?;
        pass_bad_records_of_stream(&mut job, &plan, registry);
        let in_order = order::steps_in_order(&plan, &suspects::analyse(&plan, catalog));
        if options.is_paced() && !options.allows_any_order && !in_order.is_empty() {
            notes.push(order::fix(&mut job, &in_order));
            plan = checked_plan(&job, catalog)?;
        }
        let planned = |role| {
            let all =
                plan.vertices.iter().flat_map(|of| of.operators.iter().map(|step| (step, of.parallelism)));
            all.filter(move |(operator, _)| operator.role == role)
        };
        let (mut analyses, mut sinks) = (suspects::analyse(&plan, catalog), Vec::new());
        for (sink, _) in planned(PlannedRole::Sink) {
            let can_share_input = find(&mut job, sink.uid.as_str())?.inputs != [ALL_DEAD_LETTERS];
            let analysis = analyses.remove(sink.uid.as_str()).unwrap_or_default();
            sinks.push(Sink::new((sink, can_share_input), analysis, registry, &options));
        }
        options.ignored_columns.iter().try_for_each(|column| ignore(column, &mut sinks))?;
        for sink in sinks.iter_mut().filter(|sink| sink.sides == [Side::Totals]) {
            totals::fold(&mut sink.analysis);
        }
        let mut sources = Vec::new();
        for (number, source) in planned(PlannedRole::Source).enumerate() {
            let (uid, directory) = (&source.0.uid, options.directory.join(format!("input/{number}")));
            let takes_turns = in_order.contains(uid.as_str());
            let fixed = FixedSource::fix(source, registry, directory, takes_turns, &options).await;
            let fixed = fixed.with_context(|| format!("read the source '{uid}'"))?;
            notes.extend(fixed.input.note.map(|note| format!("Source '{uid}': {note}")));
            sources.push(fixed);
        }
        let has_rows = !options.is_paced() || sources.iter().any(|source| source.summary.rows > 0);
        ensure!(has_rows, "the sources of the job have no records, so a run would prove nothing");
        let prefix = format!("weir_chaos_{:.12}", uuid::Uuid::new_v4().simple().to_string());
        if options.scratch {
            notes.push(format!(
                "The names of scratch places begin with {prefix} or {}.",
                prefix.replace('_', "-")
            ));
        }
        Ok(Rehearsal { job, registry: registry.clone(), options, prefix, sources, sinks, notes })
    }

    /// Whether the runs may not end or read the same rows, which happens only if they are not paced.
    pub fn is_endless(&self) -> bool {
        self.sources.iter().any(|source| source.is_endless)
    }

    /// Whether a sink writes to its real destination, so that the job must run only once.
    pub fn writes_outside(&self) -> bool {
        self.sinks.iter().any(|sink| sink.writes_outside)
    }

    /// How each source is read.
    pub fn sources(&self) -> Vec<SourceSummary> {
        self.sources.iter().map(|source| source.summary.clone()).collect()
    }

    /// Where the rows of each sink go.
    pub fn sinks(&self) -> Vec<SinkSummary> {
        let summary = |sink: &Sink| SinkSummary {
            uid: sink.uid().to_owned(),
            kind: sink.planned.kind.clone(),
            treatment: sink.treatment.clone(),
        };
        self.sinks.iter().map(summary).collect()
    }

    /// How else the runs differ from production, as sentences.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The job of a run, whose scratch places this creates. It needs periodic checkpoints. With `lasting`,
    /// the input takes that long. The disturbed run then reads only after each start and each
    /// [`Rehearsal::grant`], and does not end before [`Rehearsal::release`]. A run that begins again loses
    /// its earlier output.
    ///
    /// **Errors**: a scratch place is refused; the reference run was too large.
    pub async fn job(&mut self, run: Run, lasting: Option<Duration>) -> anyhow::Result<SubmittedJob> {
        let (mut job, directory) = (self.job.clone(), self.options.directory_of(run));
        if directory.exists() {
            self.remove(&[run]).await?;
            self.sinks.iter_mut().for_each(|sink| _ = sink.runs.remove(&run));
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
        fs::create_dir(directory.join(source::FINISHED))?;
        fs::write(directory.join(STARTED), "")?;
        if run == Run::Disturbed {
            fs::write(directory.join(source::GRANTS), "")?;
        }
        let has_timers = run == Run::Control && self.sinks.iter().any(|sink| sink.analysis.has_timers);
        let lasting = if has_timers { lasting.max(self.duration_of(Run::Disturbed)) } else { lasting };
        self.replace_sources(&mut job, run, lasting.filter(|lasting| !lasting.is_zero()))?;
        let published = self.published(Run::Reference)?;
        for (number, sink) in self.sinks.iter_mut().enumerate() {
            let (name, about) = (format!("{}_{}_{number}", self.prefix, run.name()), about(sink));
            let rows = published.iter().filter(|of| of.sink == sink.uid()).map(|of| of.rows).sum();
            table::check_size(rows, &sink.planned.output).context(about.clone())?;
            sink.begin(run, (&name, directory.join(number.to_string())), &self.registry)
                .await
                .context(about)?;
            let (output, operator) = (&sink.runs[&run], find(&mut job, sink.uid())?);
            let mut capture = operator.clone();
            stand_in::replace(&mut capture, capture::KIND, &output.directory)?;
            match &output.scratch {
                Some((scratch, _)) => {
                    operator.settings.clone_from(&scratch.settings);
                    capture.uid = format!("chaos-capture-{number}");
                    if sink.sides.contains(&Side::Captured) {
                        let (uid, inputs) =
                            (format!("chaos-refused-{number}"), vec![format!("{}.dead_letter", sink.uid())]);
                        let mut letters = SubmittedOperator { uid, inputs, ..SubmittedOperator::default() };
                        stand_in::replace(&mut letters, capture::KIND, &output.directory.join(REFUSED))?;
                        job.operators.extend([capture, letters]);
                    }
                }
                None if sink.sides == [Side::Captured] => *operator = capture,
                None => {}
            }
        }
        Ok(job)
    }

    /// From its beginning to its release.
    fn duration_of(&self, run: Run) -> Option<Duration> {
        let time = |name| fs::metadata(self.options.directory_of(run).join(name)).ok()?.modified().ok();
        time(source::RELEASED)?.duration_since(time(STARTED)?).ok()
    }

    fn replace_sources(
        &self,
        job: &mut SubmittedJob,
        run: Run,
        lasting: Option<Duration>,
    ) -> anyhow::Result<()> {
        let with_events = with_events(&self.job, &self.sinks);
        let is_table = |source: &&FixedSource| !with_events.contains(source.summary.uid.as_str());
        let table_splits = self.sources.iter().filter(is_table).map(|source| source.input.splits.len()).sum();
        for (number, source) in self.sources.iter().enumerate() {
            let (operator, is_table) = (find(job, &source.summary.uid)?, is_table(&source));
            if !self.options.is_paced() {
                // The job's own pace is all that makes such a run last.
                let pace = operator
                    .settings
                    .clone()
                    .into_iter()
                    .filter(|(of, _)| ["rate", "pace", "watch"].contains(&of.as_str()));
                operator.settings = source.input.settings.clone().into_iter().chain(pace).collect();
                continue;
            }
            let (rows, lasting) = (source.summary.rows.max(1), lasting.filter(|_| !is_table));
            let schedule = Schedule {
                input: source.directory.clone(),
                run: self.options.directory_of(run),
                number,
                awaited_splits: if is_table { 0 } else { table_splits },
                records_per_second: lasting.map(|lasting| rows as f64 / lasting.as_secs_f64()),
                // The same in all runs, because without a fixed order batches decide which rows are late.
                batch_rows: (!is_table).then(|| rows.div_ceil(BATCHES) as usize),
                ends_when_released: lasting.is_some() && run == Run::Disturbed && source.summary.rows > 0,
            };
            stand_in::replace(operator, source::KIND, &schedule)?;
        }
        Ok(())
    }

    /// Lets the sources of the disturbed run read for [`crate::GRANT`] from now on.
    pub fn grant(&self) -> anyhow::Result<()> {
        let path = self.options.directory_of(Run::Disturbed).join(source::GRANTS);
        let file = fs::File::options().append(true).open(path);
        file.and_then(|mut file| file.write_all(b".")).context("let the sources read")
    }

    /// Whether the sources of a run have come to the end of their input.
    pub fn has_read_all(&self, run: Run) -> bool {
        let split_count = self.sources.iter().map(|source| source.input.splits.len()).sum();
        source::finished_splits(&self.options.directory_of(run)) >= split_count
    }

    /// Lets a run read the rest of its input at full speed, and end.
    pub fn release(&self, run: Run) -> anyhow::Result<()> {
        fs::write(self.options.directory_of(run).join(source::RELEASED), "").context("release the sources")
    }

    /// Takes the totals that a finished run has reported, by sink and name.
    ///
    /// **Errors**: those of a `hash` sink are missing.
    pub fn take_totals(&mut self, run: Run, total: impl Fn(&str, &str) -> Option<u64>) -> anyhow::Result<()> {
        if self.is_endless() {
            return Ok(());
        }
        self.sinks.iter_mut().try_for_each(|sink| sink.take_totals(run, &total).with_context(|| about(sink)))
    }

    /// The captured rows that a run has committed so far, oldest first.
    pub fn published(&self, run: Run) -> anyhow::Result<Vec<Publication>> {
        let mut all = Vec::new();
        for sink in &self.sinks {
            let Some(output) = sink.runs.get(&run) else { continue };
            all.extend(capture::published(&output.directory)?.into_iter().filter_map(|part| {
                Some(Publication {
                    sink: sink.uid().to_owned(),
                    at_unix_us: part.at_unix_us?,
                    rows: part.rows,
                })
            }));
        }
        all.sort_by_key(|publication| publication.at_unix_us);
        Ok(all)
    }

    /// Compares the runs, which must have finished. Before a control run, nearly any difference is
    /// [`Outcome::Differs`].
    ///
    /// **Errors**: rows cannot be read, or are too many; the input has changed.
    pub async fn compare(&mut self) -> anyhow::Result<Vec<SinkComparison>> {
        let mut variations = Vec::new();
        for sink in &mut self.sinks {
            sink.read_back(&self.registry).await.with_context(|| format!("read back {}", about(sink)))?;
            variations.push(sink.variations().with_context(|| about(sink))?);
        }
        let evidence = self.sinks.iter().zip(&variations).flat_map(|(sink, variations)| {
            variations.iter().map(|variation| (sink.analysis.suspects.as_slice(), variation))
        });
        let (confirmed, mut comparisons) = (Confirmed::by(&Vec::from_iter(evidence)), Vec::new());
        for (sink, variations) in self.sinks.iter().zip(&variations) {
            comparisons.extend(sink.compare(variations, &confirmed).with_context(|| about(sink))?);
        }
        if comparisons.iter().any(|comparison| comparison.outcome != Outcome::Same) {
            self.check_input().await?;
        }
        Ok(comparisons)
    }

    /// Reads the sources again that are not recorded. A failure of a run counts only if this passes.
    pub async fn check_input(&self) -> anyhow::Result<()> {
        for source in &self.sources {
            source.check_unchanged().await.with_context(|| {
                format!("the source '{}' has changed during the runs (use --record)", source.summary.uid)
            })?;
        }
        Ok(())
    }

    /// What [`Rehearsal::clean_up`] has to remove from servers.
    pub fn scratch_places(&self) -> Vec<String> {
        let outputs = self.sinks.iter().flat_map(|sink| sink.runs.values());
        outputs.filter_map(|output| Some(output.scratch.as_ref()?.0.resource.as_ref()?.describe())).collect()
    }

    /// Removes the scratch places, newest first. It may be repeated.
    ///
    /// **Errors**: names all that are left.
    pub async fn clean_up(&mut self) -> anyhow::Result<()> {
        self.remove(&[Run::Control, Run::Disturbed, Run::Reference]).await
    }

    async fn remove(&mut self, runs: &[Run]) -> anyhow::Result<()> {
        let mut left = String::new();
        for run in runs {
            let outputs = self.sinks.iter_mut().rev().filter_map(|sink| sink.runs.get_mut(run));
            for (scratch, _) in outputs.filter_map(|output| output.scratch.as_mut()) {
                let Some(resource) = &mut scratch.resource else { continue };
                match resource.remove().await {
                    Ok(()) => scratch.resource = None,
                    Err(error) => left += &format!("\n  {}: {}", resource.describe(), report(&error)),
                }
            }
        }
        ensure!(left.is_empty(), "remove these scratch places by hand:{left}");
        Ok(())
    }
}

/// The fixed input of a stream ends, which must not make its stray bad records fatal.
fn pass_bad_records_of_stream(job: &mut SubmittedJob, plan: &JobPlan, registry: &Registry) {
    if plan.options.budget.is_none()
        && !needs_every_record(plan, |source| registry.is_source_bounded(&source.kind, &source.settings))
    {
        job.config.insert(BUDGET_SHARE.to_owned(), SHARE_OF_REPLAYS.into());
    }
}

pub fn checked_plan(job: &SubmittedJob, catalog: &dyn Catalog) -> anyhow::Result<JobPlan> {
    weir_graph::plan::plan(job, catalog).map_err(|problems| {
        anyhow!(problems.iter().fold("the job has problems:".to_owned(), |all, of| format!("{all}\n  {of}")))
    })
}

fn about(sink: &Sink) -> String {
    format!("the sink '{}'", sink.uid())
}

fn find<'j>(job: &'j mut SubmittedJob, uid: &str) -> anyhow::Result<&'j mut SubmittedOperator> {
    job.operators.iter_mut().find(|of| of.uid == uid).with_context(|| format!("the job has no step '{uid}'"))
}

fn kind(operator: &SubmittedOperator) -> Option<Kind> {
    Kind::read(&operator.kind, &Settings::new("", &operator.settings))
}

/// Pacing and faults would make splits idle, and their rows late. Splits that end need no timeout, and the
/// pace keeps them together.
pub fn without_idleness(job: &mut SubmittedJob) -> Vec<String> {
    let watermarks = job.operators.iter_mut().filter(|step| matches!(kind(step), Some(Kind::Watermark(_))));
    let notes = watermarks.filter_map(|step| {
        let removed = IDLENESS.into_iter().filter(|name| step.settings.remove(*name).is_some());
        let names = Some(Vec::from_iter(removed).join(", ")).filter(|names| !names.is_empty())?;
        Some(format!("Step '{}': These settings are off, since all splits end: {names}.", step.uid))
    });
    notes.collect()
}

/// The steps that reach a sink otherwise than as rules, fences, versions or dead letters.
fn with_events<'j>(job: &'j SubmittedJob, sinks: &'j [Sink]) -> BTreeSet<&'j str> {
    let (mut reached, mut open) = (BTreeSet::new(), Vec::from_iter(sinks.iter().map(Sink::uid)));
    while let Some(uid) = open.pop() {
        let found = job.operators.iter().find(|operator| operator.uid == uid);
        let Some(operator) = found.filter(|_| reached.insert(uid)) else { continue };
        let count = match kind(operator) {
            Some(Kind::Rules(_) | Kind::Geofence(_)) => 1,
            Some(Kind::Join(join)) if matches!(join.timing, JoinTiming::Temporal { .. }) => 1,
            _ => usize::MAX,
        };
        let inputs = operator.inputs.iter().take(count).filter(|input| !input.ends_with(".dead_letter"));
        open.extend(inputs.filter_map(|input| input.split('.').next()));
    }
    reached
}

/// Leaves out `column` or `sink.column`.
fn ignore(given: &str, sinks: &mut [Sink]) -> anyhow::Result<()> {
    let mut known = Vec::new();
    for Sink { planned, analysis, .. } in sinks.iter_mut() {
        for column in planned.output.fields().iter().map(|field| field.name()) {
            let names = [column.clone(), format!("{}.{column}", planned.uid)];
            analysis.ignored.extend(names.iter().any(|name| name == given).then(|| column.clone()));
            known.extend(names);
        }
    }
    if !known.iter().any(|name| name == given) {
        let hint = match nearest(given, known.iter().map(String::as_str)) {
            Some(near) => format!("did you mean '{near}'?"),
            None => format!("the sinks are {}", Vec::from_iter(sinks.iter().map(Sink::uid)).join(", ")),
        };
        bail!("--ignore-column: no sink has a column '{given}'; {hint}");
    }
    Ok(())
}

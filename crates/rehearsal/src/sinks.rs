//! One sink through all runs: where its rows go, and how they are read back.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use arrow_ipc::writer::StreamWriter;
use arrow_schema::SchemaRef;
use weir_connector_api::rehearsal::{Scratch, ScratchContext};
use weir_connector_api::{Registry, SourceEvent};
use weir_core::{Changes, Settings, Value};
use weir_graph::PlannedOperator;

use crate::capture::{self, Part};
use crate::diff::Method;
use crate::input::Scan;
use crate::suspects::{ARRIVAL, Analysis, Reach};
use crate::table::{Table, check_size};
use crate::verdict::{self, Case, Confirmed, Variation};
use crate::{Options, Outcome, Run, SinkComparison, totals};

/// The directory that captures the dead letters of a sink with a scratch place.
pub const REFUSED: &str = "refused";
const FILE_SINKS: [&str; 2] = ["file_sink", "append_sink"];
/// They change nothing outside of the cluster.
const HARMLESS: [&str; 4] = ["blackhole", "live", "print", "reply_sink"];

/// Which rows of a sink are meant.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// Those that the job gave it.
    Captured,
    /// Those in its scratch place.
    ReadBack,
    /// The count and the hash that it has reported.
    Totals,
}

pub struct Sink {
    pub planned: PlannedOperator,
    pub analysis: Analysis,
    pub treatment: String,
    pub sides: Vec<Side>,
    pub writes_outside: bool,
    pub runs: BTreeMap<Run, Output>,
    /// The columns by which it keeps rows, if it does.
    own_key: Option<Vec<String>>,
}

/// The output of a sink in one run.
pub struct Output {
    pub directory: PathBuf,
    /// With the schema of the rows that are read back.
    pub scratch: Option<(Scratch, SchemaRef)>,
    read_back: Option<Vec<Part>>,
    /// Rows that the real sink has set aside.
    refused: u64,
}

impl Sink {
    /// `can_share_input` says whether a capture can run beside the real sink.
    pub fn new(
        (planned, can_share_input): (&PlannedOperator, bool),
        analysis: Analysis,
        registry: &Registry,
        options: &Options,
    ) -> Sink {
        let described = registry.describe_sink(&planned.kind, &planned.settings, &planned.output);
        let mut sink = Sink {
            planned: planned.clone(),
            analysis,
            treatment: "captured".to_owned(),
            sides: vec![Side::Captured],
            writes_outside: false,
            runs: BTreeMap::new(),
            own_key: described.and_then(|of| of.partition_by),
        };
        let (kind, is_paced) = (planned.kind.as_str(), options.is_paced());
        if is_paced && !options.scratch {
            return sink;
        } else if !is_paced && kind == totals::KIND {
            return Sink {
                treatment: "compared by its totals".to_owned(),
                sides: vec![Side::Totals],
                ..sink
            };
        } else if options.is_as_written && !FILE_SINKS.contains(&kind) {
            let writes_outside = !HARMLESS.contains(&kind);
            let treatment = match writes_outside {
                true => "writes to its real destination, so the job runs once and no sink is compared",
                false => "not compared",
            };
            return Sink { treatment: treatment.to_owned(), sides: Vec::new(), writes_outside, ..sink };
        } else if options.is_as_written
            && let Some(Value::Text(path)) = sink.planned.settings.get_mut("path")
        {
            // Files for a bucket become local too.
            *path = path.replace("://", "/");
        }
        match sink.scratch("weir_chaos", &options.directory, registry) {
            Ok(_) => {
                sink.treatment = "written to a scratch place, and read back".to_owned();
                sink.sides.retain(|_| can_share_input && is_paced);
                sink.sides.push(Side::ReadBack);
                if !sink.keeps_all_rows() {
                    sink.analysis.suspect(planned, ARRIVAL).reach = Reach::Choice;
                }
            }
            Err(reason) => sink.treatment = format!("captured, because {reason}"),
        }
        sink
    }

    pub fn uid(&self) -> &str {
        self.planned.uid.as_str()
    }

    /// Whether no two rows of its input can compete for one key of the sink.
    fn keeps_all_rows(&self) -> bool {
        let input = Changes::of(&self.planned.output);
        self.own_key.as_ref().is_none_or(|key| input.keys().is_some_and(|keys| keys.is_unique_by(key)))
    }

    fn scratch(
        &self,
        name: &str,
        directory: &Path,
        registry: &Registry,
    ) -> Result<(Scratch, SchemaRef), String> {
        let PlannedOperator { kind, settings, output: input, .. } = &self.planned;
        let sink = registry.configured_sink(kind, settings).map_err(|error| error.message)?;
        let mut scratch = sink.scratch(ScratchContext { settings, input, name, directory })?;
        let source = registry.source(scratch.source).ok_or("no source can read its rows back")?;
        let settings = Settings::new("", &scratch.source_settings);
        let described = source.configure(&settings).map(|source| source.describe());
        let problems = settings.finish();
        weir_core::settings::remove_unknown_fields(&mut scratch.source_settings, problems)
            .map_err(|problem| format!("its rows cannot be read back ({problem})"))?;
        Ok((scratch, described.ok_or("its rows cannot be read back")?.schema))
    }

    /// Makes room for the rows of a run. A scratch place is known before it is created, so that it is also
    /// removed if this future is dropped.
    pub async fn begin(
        &mut self,
        run: Run,
        (name, directory): (&str, PathBuf),
        registry: &Registry,
    ) -> anyhow::Result<()> {
        let local = directory.join("scratch");
        fs::create_dir_all(&local)?;
        fs::create_dir(directory.join(REFUSED))?;
        let scratch = self.sides.contains(&Side::ReadBack).then(|| self.scratch(name, &local, registry));
        let scratch = scratch.transpose().map_err(anyhow::Error::msg)?;
        let output =
            self.runs.entry(run).or_insert(Output { directory, scratch, read_back: None, refused: 0 });
        if let Some((Scratch { resource: Some(resource), .. }, _)) = &mut output.scratch {
            resource.create().await.with_context(|| format!("create {}", resource.describe()))?;
        }
        Ok(())
    }

    /// Copies the rows of its scratch places to files.
    pub async fn read_back(&mut self, registry: &Registry) -> anyhow::Result<()> {
        for output in self.runs.values_mut().filter(|output| output.read_back.is_none()) {
            let Some((scratch, schema)) = &output.scratch else { continue };
            let source = registry.source(scratch.source).context("no source can read its rows")?;
            output.refused =
                capture::published(&output.directory.join(REFUSED))?.iter().map(|of| of.rows).sum();
            if let Some(resource) = &scratch.resource {
                output.refused += resource.rejected_rows().await?;
            }
            let (uid, settings) = (&self.planned.uid, &scratch.source_settings);
            let splits = match source.configure_checked(settings)?.enumerate(1).await {
                // A sink without rows may create nothing.
                Err(error) if error.code == "file-not-found" => continue,
                Err(_) if scratch.resource.is_none() && is_empty(&output.directory.join("scratch"))? => {
                    continue;
                }
                splits => splits?,
            };
            let mut scan = Scan::open(source.as_ref(), uid, (settings, &splits)).await?;
            let path = output.directory.join("read-back");
            let mut file = StreamWriter::try_new_buffered(File::create(&path)?, schema)?;
            while let Some(event) = scan.next().await? {
                check_size(scan.records, schema)?;
                match event {
                    SourceEvent::Batch(batch) => file.write(&batch.records)?,
                    SourceEvent::Bad(bad) if !bad.is_empty() => bail!("a record is bad: {}", bad[0].message),
                    _ => {}
                }
            }
            file.finish().and_then(|()| file.flush())?;
            output.read_back = Some(vec![Part { path, rows: scan.records, at_unix_us: None }]);
        }
        Ok(())
    }

    pub fn take_totals(&mut self, run: Run, total: impl Fn(&str, &str) -> Option<u64>) -> anyhow::Result<()> {
        if let Some(output) = self.runs.get_mut(&run).filter(|_| self.sides == [Side::Totals]) {
            let own = |name: &str| total(self.planned.uid.as_str(), name);
            output.read_back = Some(totals::write(output.directory.join("totals"), own)?);
        }
        Ok(())
    }

    pub fn table(&self, run: Run, side: Side) -> anyhow::Result<(Table, Method)> {
        let output = self.runs.get(&run).with_context(|| format!("there was no {} run", run.name()))?;
        let totals = totals::schema();
        let (parts, schema, key, may_repeat) =
            match output.scratch.as_ref().filter(|_| side == Side::ReadBack) {
                Some((scratch, schema)) => {
                    let key = self.own_key.clone().filter(|key| !key.is_empty());
                    let may_repeat = scratch.may_repeat && key.is_none();
                    (output.read_back.clone().unwrap_or_default(), schema, key, may_repeat)
                }
                None if side == Side::Totals => {
                    (output.read_back.clone().context("it has no totals")?, &totals, Some(Vec::new()), false)
                }
                None => {
                    // Changes are in order only within a subtask, which the sink's key chooses.
                    let input = Changes::of(&self.planned.output);
                    let key = input.keys().and_then(|keys| keys.first()).map(|key| {
                        let more = self.own_key.iter().flatten().filter(|name| !key.contains(name));
                        key.iter().chain(more).cloned().collect::<Vec<_>>()
                    });
                    (capture::published(&output.directory)?, &self.planned.output, key, false)
                }
            };
        let table = Table::read(parts, schema, key.as_deref())?;
        let columns = &BTreeSet::from_iter(table.columns.keys().cloned()) - &self.analysis.ignored;
        Ok((table, Method { columns, inexact: self.analysis.inexact.clone(), key, may_repeat }))
    }

    /// For each side, what differs without faults. Nothing does before the control run.
    pub fn variations(&self) -> anyhow::Result<Vec<Variation>> {
        let of_side = |side: &Side| {
            if !self.runs.contains_key(&Run::Control) {
                return Ok(Some(BTreeSet::new()));
            }
            let ((one, method), (other, _)) =
                (self.table(Run::Reference, *side)?, self.table(Run::Control, *side)?);
            Ok(verdict::variation(&method, &self.analysis.suspects, (&one, &other)))
        };
        self.sides.iter().map(of_side).collect()
    }

    /// Compares the scratch place with what the sink was given in the same run, which needs no determinism.
    /// The undisturbed run shows which columns the place keeps as they are.
    fn audit(&self, notes: &mut Vec<String>) -> anyhow::Result<Option<SinkComparison>> {
        let tables = |run| anyhow::Ok((self.table(run, Side::Captured)?.0, self.table(run, Side::ReadBack)?));
        let (given, (kept, method)) = tables(Run::Reference)?;
        let refused = self.runs[&Run::Reference].refused;
        if refused > 0 && kept.count() + refused >= given.count() {
            notes
                .push(format!("It refuses {refused} rows, so it is only compared with the undisturbed run."));
            return Ok(None);
        }
        if kept.count() != given.count() {
            notes.push(format!("Without faults it kept {} of {} rows.", kept.count(), given.count()));
        }
        let mut altered = method.differing_columns((&given, &kept), &BTreeSet::new()).unwrap_or_default();
        // Other values may be rounded or padded.
        altered.retain(|name| !kept.columns[name].data_type.is_integer());
        if !altered.is_empty() {
            let names = Vec::from_iter(altered.clone()).join(", ");
            notes.push(format!("It stores other values than it gets, also without faults: {names}."));
        }
        drop((given, kept));
        let (given, (kept, _)) = tables(Run::Disturbed)?;
        let case =
            Case { sink: self.uid(), method: &method.without(&altered), expected: &given, found: &kept };
        let mut comparison = case.strictly()?;
        comparison.notes.push("Its scratch place differs from what the job gave it in that run.".to_owned());
        Ok(Some(comparison).filter(|comparison| comparison.outcome == Outcome::Differs))
    }

    /// `None` if it is not compared.
    pub fn compare(
        &self,
        variations: &[Variation],
        confirmed: &Confirmed,
    ) -> anyhow::Result<Option<SinkComparison>> {
        let mut notes = Vec::new();
        let mut result =
            if self.sides.len() == 2 && self.keeps_all_rows() { self.audit(&mut notes)? } else { None };
        for (side, variation) in self.sides.iter().zip(variations) {
            let so_far = result.as_ref().map_or(Outcome::Same, |of| of.outcome);
            if so_far == Outcome::Differs {
                break;
            }
            let (expected, method) = self.table(Run::Reference, *side)?;
            let (found, _) = self.table(Run::Disturbed, *side)?;
            let case = Case { sink: self.uid(), method: &method, expected: &expected, found: &found };
            let comparison = case.judge(&self.analysis.suspects, variation, confirmed)?;
            if so_far == Outcome::Same || comparison.outcome == Outcome::Differs {
                result = Some(comparison);
            }
        }
        if !self.analysis.ignored.is_empty() {
            notes.push(format!("Left out: {}.", Vec::from_iter(self.analysis.ignored.clone()).join(", ")));
        }
        result.iter_mut().for_each(|comparison| comparison.notes.append(&mut notes));
        Ok(result)
    }
}

/// Whether there is no file below a directory.
fn is_empty(directory: &Path) -> std::io::Result<bool> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if !path.is_dir() || !is_empty(&path)? {
            return Ok(false);
        }
    }
    Ok(true)
}

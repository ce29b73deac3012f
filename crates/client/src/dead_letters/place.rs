//! Finds where the dead letters of a job are, and where its records come from, in the job file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use weir_connectors::files::published::PublishedOutput;
use weir_core::Value;
use weir_graph::{SubmittedJob, SubmittedOperator};

/// The columns of dead letters, as sources declare them.
const COLUMNS: [&str; 10] = [
    "code STRING",
    "operator STRING",
    "message STRING",
    "source STRING",
    "position BIGINT",
    "original STRING",
    "event_time TIMESTAMP",
    "failed_at TIMESTAMP",
    "job STRING",
    "job_id STRING",
];
/// A letter is longer than its record, whose quotes are escaped.
const LINE_BYTES_MAX: i64 = 256 << 20;

/// A place with dead letters.
#[derive(Clone, Debug)]
pub struct LetterPlace {
    /// The source that reads them: `file_source` or `kafka_source`.
    pub kind: &'static str,
    /// Its settings.
    pub settings: BTreeMap<String, Value>,
    /// The file, directory or topic.
    pub name: String,
    /// The files, if they are in a bucket. The source reads copies of them.
    pub bucket: Option<PublishedOutput>,
}

impl LetterPlace {
    /// The settings that say how its brokers are reached, if it is a topic.
    pub fn connection(&self) -> BTreeMap<String, Value> {
        connection_of(&self.settings)
    }

    /// Whether nothing was written there yet.
    pub fn is_missing(&self) -> bool {
        let is_on_disk = self.kind == "file_source" && self.bucket.is_none();
        is_on_disk && !self.name.contains('*') && !Path::new(&self.name).exists()
    }
}

/// Where the letters of a job are, and the job.
#[derive(Debug)]
pub struct Places {
    /// All places, by the order of their sinks.
    pub letters: Vec<LetterPlace>,
    /// The job, if it was named.
    pub job: Option<SubmittedJob>,
    /// Its runs by their ids, where the letters are of several. A uid may mean another operator in each.
    pub runs: BTreeMap<String, SubmittedJob>,
}

impl Places {
    /// Finds them at a path, or else where the job writes them.
    ///
    /// **Errors**: there is no path, and no sink of the job takes dead letters.
    pub fn find(job: Option<SubmittedJob>, path: Option<&Path>) -> anyhow::Result<Places> {
        let letters = match (path, &job) {
            (Some(path), _) => vec![of_path(path)?],
            (None, Some(job)) => of_job(job)?,
            (None, None) => bail!("name a job file, or the dead letters with --letters"),
        };
        Ok(Places { letters, job, runs: BTreeMap::new() })
    }
}

fn text(value: &Value) -> String {
    value.as_text().map_or_else(|| value.to_string(), str::to_owned)
}

/// Operators that pass dead letters on as they are.
const PASSING: [&str; 3] = ["filter", "key_by", "union"];

/// Whether an operator passes dead letters on. SQL puts a `project` before their table, which does so if the
/// table has all columns in their order. It may round the times.
fn is_passing(operator: &SubmittedOperator) -> bool {
    let keeps = |(item, column): (&Value, &str)| {
        let (name, column_type) = column.split_once(' ').unwrap_or_default();
        let value = item.as_text().and_then(|item| item.strip_suffix(format!(" AS \"{name}\"").as_str()));
        value.is_some_and(|value| column_type == "TIMESTAMP" || value.trim_matches('"') == name)
    };
    match operator.settings.get("columns") {
        Some(Value::List(items)) if operator.kind == "project" => {
            items.len() == COLUMNS.len() && items.iter().zip(COLUMNS).all(keeps)
        }
        _ => PASSING.contains(&operator.kind.as_str()),
    }
}

/// The operators whose input has dead letters.
pub(super) fn takers(job: &SubmittedJob) -> BTreeSet<&str> {
    let mut takers: BTreeSet<&str> = BTreeSet::new();
    loop {
        let before = takers.len();
        let passes_on = |uid: &str, takers: &BTreeSet<&str>| {
            let from = job.operators.iter().find(|operator| operator.uid == uid);
            takers.contains(uid) && from.is_some_and(is_passing)
        };
        for operator in &job.operators {
            let has_letters = |input: &String| input.ends_with(".dead_letter") || passes_on(input, &takers);
            if operator.inputs.iter().any(has_letters) {
                takers.insert(&operator.uid);
            }
        }
        if takers.len() == before {
            return takers;
        }
    }
}

pub(super) fn of_job(job: &SubmittedJob) -> anyhow::Result<Vec<LetterPlace>> {
    let takers = takers(job);
    let takes_letters = |operator: &&SubmittedOperator| takers.contains(operator.uid.as_str());
    let places = job.operators.iter().filter(takes_letters).filter_map(|sink| match sink.kind.as_str() {
        "kafka_sink" => Some(of_topic(sink)),
        "file_sink" | "append_sink" => Some(of_file_sink(job, sink)),
        _ => None,
    });
    let places: Vec<LetterPlace> = places.collect::<anyhow::Result<_>>()?;
    if places.is_empty() {
        bail!(
            "job '{}' writes its dead letters nowhere that this command reads: give it `dead_letters` with a \
             kafka_sink, file_sink or append_sink (docs/jobs/dead-letters.md), in SQL a 'dead-letters.table' \
             with all columns, or name files with --letters. Letters that no sink takes are found by the \
             job's id: `weir dlq list JOB_ID`",
            job.name
        );
    }
    Ok(places)
}

fn schema() -> Value {
    Value::List(COLUMNS.iter().map(|column| Value::from(*column)).collect())
}

fn of_topic(sink: &SubmittedOperator) -> anyhow::Result<LetterPlace> {
    let is_plain = |name: &str| sink.settings.get(name).is_none_or(|value| value.as_text() == Some("json"));
    if let Some(name) = ["format", "headers", "partition"].into_iter().find(|name| !is_plain(name)) {
        bail!("'{}' writes dead letters with '{name}': this command reads only plain JSON", sink.uid);
    }
    let mut settings: BTreeMap<String, Value> = connection(sink);
    let topic = sink.settings.get("topic").cloned().unwrap_or(Value::Null);
    let name = text(&topic);
    settings.extend([
        ("topic".to_owned(), topic),
        ("schema".to_owned(), schema()),
        ("end".to_owned(), "latest".into()),
    ]);
    Ok(LetterPlace { kind: "kafka_source", settings, name, bucket: None })
}

/// The settings that say how a connector reaches Kafka.
pub fn connection(operator: &SubmittedOperator) -> BTreeMap<String, Value> {
    connection_of(&operator.settings)
}

fn connection_of(settings: &BTreeMap<String, Value>) -> BTreeMap<String, Value> {
    let known = ["brokers", "properties"].into_iter();
    known.filter_map(|name| Some((name.to_owned(), settings.get(name)?.clone()))).collect()
}

fn of_file_sink(job: &SubmittedJob, sink: &SubmittedOperator) -> anyhow::Result<LetterPlace> {
    let setting = |name: &str| sink.settings.get(name).cloned();
    let format = setting("format").map(|format| text(&format));
    let path = text(&setting("path").unwrap_or(Value::Null));
    let bucket = PublishedOutput::of(&sink.settings, &job.config);
    let bucket = bucket.with_context(|| format!("reach the dead letters of '{}'", sink.uid))?;
    Ok(LetterPlace { bucket, ..of_files(&path, format, setting("header")) })
}

fn of_files(path: &str, format: Option<String>, header: Option<Value>) -> LetterPlace {
    let mut settings = BTreeMap::from([
        ("path".to_owned(), Value::from(path)),
        ("schema".to_owned(), schema()),
        ("max_line_bytes".to_owned(), Value::Integer(LINE_BYTES_MAX)),
    ]);
    settings.extend(format.map(|format| ("format".to_owned(), Value::Text(format))));
    settings.extend(header.map(|header| ("header".to_owned(), header)));
    LetterPlace { kind: "file_source", settings, name: path.to_owned(), bucket: None }
}

/// Letters that a user names. The files in a directory tell their format.
fn of_path(path: &Path) -> anyhow::Result<LetterPlace> {
    if path.to_str().is_some_and(weir_core::buckets::is_bucket) {
        bail!("--letters names files on disk: for a bucket name the job file, which says how it is reached");
    }
    let is_csv = |path: &Path| path.to_string_lossy().contains(".csv");
    let mut format = None;
    if path.is_dir() {
        let entries = std::fs::read_dir(path).with_context(|| format!("read '{}'", path.display()))?;
        let files: Vec<PathBuf> = entries.filter_map(Result::ok).map(|entry| entry.path()).collect();
        format = Some(if files.iter().any(|file| is_csv(file)) { "csv" } else { "json" }.to_owned());
    }
    Ok(of_files(&path.display().to_string(), format, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_are_where_sinks_write_them_also_behind_a_filter() {
        let operator = |uid: &str, kind: &str, input: &str, settings: &[(&str, &str)]| SubmittedOperator {
            uid: uid.to_owned(),
            kind: kind.to_owned(),
            inputs: vec![input.to_owned()],
            settings: settings.iter().map(|(name, value)| (name.to_string(), (*value).into())).collect(),
            ..SubmittedOperator::default()
        };
        let topic = [("brokers", "b:9092"), ("topic", "dead"), ("key", "source")];
        let operators = vec![
            operator("out", "file_sink", "in", &[("path", "/rows")]),
            operator("json", "filter", "*.dead_letter", &[]),
            operator("counts", "project", "json", &[]),
            operator("dead", "kafka_sink", "json", &topic),
            operator("more", "file_sink", "counts", &[("path", "/counts")]),
            operator("named", "append_sink", "in.dead_letter", &[("path", "/named"), ("format", "csv")]),
        ];
        let places = of_job(&SubmittedJob { operators, ..SubmittedJob::default() }).expect("two places");
        let found: Vec<(&str, &str, usize)> =
            places.iter().map(|place| (place.kind, place.name.as_str(), place.connection().len())).collect();
        assert_eq!(found, [("kafka_source", "dead", 1), ("file_source", "/named", 0)]);
        assert_eq!(places[1].settings["format"], "csv".into());
        let none = of_job(&SubmittedJob::default()).expect_err("there is no sink");
        assert!(none.to_string().contains("nowhere"), "{none}");
    }
}

//! Has the original records of dead letters processed again.
//!
//! Letters are written in parts, each with a mark that says so. A replay that is killed can be repeated: its
//! parts are written and marked, or in doubt and said to be so.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Write};
use std::path::PathBuf;

use anyhow::Context;
use chrono::{SecondsFormat, Utc};
use tokio::task::block_in_place;
use weir_connector_api::{BadRecord, SystemClock};
use weir_core::Clock;

use super::choice::{Choice, Chosen, Filter};
use super::letter::{Letter, LetterId};
use super::marks::{MarkFile, Marks, for_topic};
use super::origin;
use super::place::{LetterPlace, Places};
use super::reader::LetterReader;
use super::topics::{TopicRecord, Topics};

/// Most letters and bytes of a part. A transaction of Kafka has to be over within a minute.
const PART_LETTERS: usize = 1000;
const PART_BYTES: usize = 16 << 20;

/// What is replayed, and where to.
#[derive(Clone, Debug, Default)]
pub struct ReplayOptions {
    /// Which letters.
    pub filter: Filter,
    /// The beginnings of their ids; empty for all.
    pub id: Vec<String>,
    /// A new file that gets the records instead of their topic.
    pub to: Option<PathBuf>,
    /// The first line of that file.
    pub header: Option<String>,
    /// Also the records of rows that an operator or sink has refused.
    pub rows: bool,
    /// Also letters that were replayed before.
    pub again: bool,
    /// Also letters whose replay was killed.
    pub in_doubt: bool,
    /// Only counts.
    pub dry_run: bool,
}

/// Replays letters, and adds to `counts` what became of them, also if it breaks off.
///
/// **Errors**: nothing can be read or written. What was replayed before that is marked.
pub async fn replay(places: &Places, options: &ReplayOptions, counts: &mut Counts) -> anyhow::Result<()> {
    let mut records = BTreeSet::new();
    let mut file = None;
    if let Some(path) = options.to.as_ref().filter(|_| !options.dry_run) {
        let opened = OpenOptions::new().write(true).create_new(true).open(path);
        let opened = opened.with_context(|| format!("make the new file '{}'", path.display()))?;
        let mut opened = BufWriter::new(opened);
        if let Some(header) = &options.header {
            writeln!(opened, "{header}").context("write the header")?;
        }
        file = Some(opened);
    }
    for place in &places.letters {
        let mut run = Run { options, place, places, file: file.as_mut(), counts, records: &mut records };
        run.replay().await?;
    }
    if let Some(path) = options.to.as_ref().filter(|_| file.is_some() && counts.replayed() == 0) {
        std::fs::remove_file(path).with_context(|| format!("remove '{}', which is empty", path.display()))?;
    }
    Ok(())
}

/// What became of the letters.
#[derive(Debug, Default)]
pub struct Counts {
    /// How many were written, by topic or file.
    pub written: BTreeMap<String, u64>,
    /// How many were left out, by reason.
    pub left_out: BTreeMap<&'static str, u64>,
    /// How many lack key and headers, because their original is no longer in its topic.
    pub keyless: usize,
}

impl Counts {
    /// How many were written in all.
    pub fn replayed(&self) -> u64 {
        self.written.values().sum()
    }
}

/// The replay of the letters in one place.
struct Run<'r> {
    options: &'r ReplayOptions,
    place: &'r LetterPlace,
    places: &'r Places,
    file: Option<&'r mut BufWriter<File>>,
    counts: &'r mut Counts,
    /// The records that were replayed for rows that were made of them.
    records: &'r mut BTreeSet<LetterId>,
}

/// Letters with their records.
#[derive(Default)]
struct Part {
    letters: Vec<Letter>,
    /// Where they go, if that is a topic.
    records: Vec<TopicRecord>,
    values: Vec<Vec<u8>>,
    bytes: usize,
}

/// What writes letters and marks.
struct Writers {
    marks: Option<MarkFile>,
    topics: Topics,
    now: String,
}

impl Run<'_> {
    async fn replay(&mut self) -> anyhow::Result<()> {
        if self.place.is_missing() {
            return Ok(());
        }
        // Others are shut out before the marks are read: nobody replays the same letters meanwhile.
        let mut writers = if self.options.dry_run { None } else { Some(self.open()?) };
        let mut marks = if self.options.again { Marks::default() } else { Marks::read(self.place).await? };
        if self.options.in_doubt {
            marks.in_doubt.clear();
        }
        let mut choice = Choice::new(&self.options.filter, marks);
        let mut reader = LetterReader::open(self.place).await?;
        let mut part = Part::default();
        while let Some(letters) = reader.next().await? {
            for letter in letters {
                if !self.is_named(&letter) {
                    continue;
                }
                match choice.of(&letter) {
                    Chosen::Yes => self.add(letter, &mut part),
                    Chosen::No => {}
                    Chosen::Replayed => self.leave_out("replayed before (--again)"),
                    Chosen::InDoubt => self.leave_out("in doubt, since their replay was killed (--in-doubt)"),
                }
                if part.letters.len() >= PART_LETTERS || part.bytes >= PART_BYTES {
                    self.write(std::mem::take(&mut part), writers.as_mut())?;
                }
            }
        }
        self.write(part, writers.as_mut())
    }

    fn open(&self) -> anyhow::Result<Writers> {
        let wall = chrono::DateTime::<Utc>::from_timestamp_micros(SystemClock::default().wall_unix_us());
        let now = wall.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Micros, true);
        let marks = MarkFile::open(self.place, &now)?;
        let mut topics = Topics::new(format!("weir-dlq-{}", self.place.name));
        if marks.is_none() {
            block_in_place(|| topics.take_over(&self.place.connection()).map(|_| ()))?;
        }
        Ok(Writers { marks, topics, now })
    }

    fn is_named(&self, letter: &Letter) -> bool {
        let ids = &self.options.id;
        ids.is_empty() || ids.iter().any(|id| letter.id().to_string().starts_with(&id.to_ascii_lowercase()))
    }

    fn leave_out(&mut self, reason: &'static str) {
        *self.counts.left_out.entry(reason).or_default() += 1;
    }

    fn add(&mut self, letter: Letter, part: &mut Part) {
        let Some(original) = &letter.original else {
            return self.leave_out("without their record");
        };
        let Some(value) = BadRecord::original_bytes(original) else {
            return self.leave_out("with only the beginning of their record");
        };
        if letter.is_of_row() && !self.options.rows {
            return self
                .leave_out("refused after they were read, so that a part of the job has seen them (--rows)");
        }
        let record = letter.record_id();
        if record.is_some_and(|record| self.records.contains(&record)) {
            return self.leave_out("whose record is replayed for another letter");
        }
        if self.options.to.is_some() {
            // A quoted field of CSV may have several lines.
            if value.contains(&b'\n') && self.options.header.is_none() {
                return self.leave_out("of several lines, which a file of JSON lines cannot hold");
            }
        } else {
            let run = letter.job_id.as_ref().and_then(|id| self.places.runs.get(id));
            match run.or(self.places.job.as_ref()).and_then(|job| origin::record(job, &letter, &value)) {
                Some(record) => part.records.push(record),
                None => return self.leave_out("that cannot go back to a topic (--to FILE)"),
            }
        }
        self.records.extend(record);
        part.bytes += value.len();
        part.values.push(value);
        part.letters.push(letter);
    }

    fn write(&mut self, part: Part, writers: Option<&mut Writers>) -> anyhow::Result<()> {
        if part.letters.is_empty() {
            return Ok(());
        }
        let (count, mut topics) = (part.letters.len() as u64, BTreeMap::<String, u64>::new());
        part.records.iter().for_each(|record| *topics.entry(record.topic.clone()).or_default() += 1);
        if let Some(writers) = writers {
            let mark = writers.marks.is_none().then(|| TopicRecord {
                connection: self.place.connection(),
                topic: self.place.name.clone(),
                place: None,
                value: for_topic(&part.letters, &writers.now),
            });
            if let Some(marks) = &mut writers.marks {
                marks.begin(&part.letters)?;
            }
            if let Some(file) = &mut self.file {
                let lines = part.values.iter().try_for_each(|value| {
                    file.write_all(value)?;
                    file.write_all(b"\n")
                });
                let written = lines.and_then(|()| file.flush()).and_then(|()| file.get_ref().sync_data());
                written.context("write the records")?;
            }
            if !part.records.is_empty() || mark.is_some() {
                self.counts.keyless += block_in_place(|| writers.topics.write(part.records, mark))?;
            }
            if let Some(marks) = &mut writers.marks {
                marks.done()?;
            }
        }
        if let Some(path) = &self.options.to {
            topics.insert(path.display().to_string(), count);
        }
        topics.into_iter().for_each(|(to, count)| *self.counts.written.entry(to).or_default() += count);
        Ok(())
    }
}

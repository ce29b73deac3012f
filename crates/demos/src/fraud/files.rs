//! The job between files, as in `examples/fraud/files.yaml`: it watches directories, and appends to files.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use serde_json::Value;

use crate::surroundings::{CARD_VERSIONS, DECISIONS, RULES, Surroundings, TRANSACTIONS, Take, Writer};

/// A file is written when it is so old, or so large.
const FILE_AGE: Duration = Duration::from_millis(200);
const FILE_BYTES: usize = 16 << 20;

/// The directory of all of them.
pub struct Files(pub PathBuf);

struct FileWriter {
    directory: PathBuf,
    count: usize,
    lines: String,
    since: Instant,
}

/// Gives the lines up to the present end. One that has no end yet stays in `line`.
fn read_lines(file: &mut BufReader<File>, line: &mut String, take: Take<'_>) -> anyhow::Result<()> {
    while file.read_line(line)? > 0 && line.ends_with('\n') {
        take(line.trim_end())?;
        line.clear();
    }
    Ok(())
}

impl Surroundings for Files {
    fn prepare(&self, risks: &mut dyn Iterator<Item = (String, &str)>) -> anyhow::Result<()> {
        for log in [TRANSACTIONS, CARD_VERSIONS, RULES, "mended"] {
            std::fs::create_dir_all(self.0.join(log))?;
        }
        let lines = risks.map(|(id, risk)| format!("{{\"id\":\"{id}\",\"risk\":\"{risk}\"}}\n"));
        Ok(std::fs::write(self.0.join("merchants.jsonl"), lines.collect::<String>())?)
    }

    fn writer(&self, log: &str) -> anyhow::Result<Box<dyn Writer>> {
        let directory = self.0.join(log);
        Ok(Box::new(FileWriter { directory, count: 0, lines: String::new(), since: Instant::now() }))
    }

    fn read(&self, log: &str, take: Take<'_>) -> anyhow::Result<()> {
        anyhow::ensure!(self.0.is_dir(), "the files of this run, '{}', are not kept", self.0.display());
        // An output that never had a row has no file.
        let mut paths =
            BTreeSet::from_iter(Some(self.0.join(format!("{log}.jsonl"))).filter(|path| path.exists()));
        if self.0.join(log).is_dir() {
            for entry in std::fs::read_dir(self.0.join(log))? {
                paths.insert(entry?.path());
            }
        }
        for path in paths {
            let file = File::open(&path).with_context(|| format!("read '{}'", path.display()))?;
            read_lines(&mut BufReader::new(file), &mut String::new(), take)?;
        }
        Ok(())
    }

    fn follow(&self, take: Take<'_>, has_ended: &dyn Fn() -> bool) -> anyhow::Result<()> {
        let (path, mut file, mut line) = (self.0.join(format!("{DECISIONS}.jsonl")), None, String::new());
        while !has_ended() {
            std::thread::sleep(Duration::from_millis(50));
            match &mut file {
                Some(file) => read_lines(file, &mut line, take)?,
                None if path.exists() => file = Some(BufReader::new(File::open(&path)?)),
                None => {}
            }
        }
        Ok(())
    }

    fn blocked_cards(&self) -> anyhow::Result<BTreeSet<String>> {
        let mut cards = BTreeSet::new();
        self.read("blocked", &mut |line| {
            let row: Value = serde_json::from_str(line)?;
            cards.insert(row["subject"].as_str().with_context(|| format!("no card in {line}"))?.to_owned());
            Ok(())
        })?;
        Ok(cards)
    }
}

impl Writer for FileWriter {
    fn send(&mut self, _lane: u32, record: &str) -> anyhow::Result<()> {
        self.lines.extend([record, "\n"]);
        if self.lines.len() >= FILE_BYTES { self.finish() } else { Ok(()) }
    }

    fn publish(&mut self) -> anyhow::Result<()> {
        if self.since.elapsed() >= FILE_AGE { self.finish() } else { Ok(()) }
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        if !self.lines.is_empty() {
            // The job reads a file once, so it gets its name when it is whole.
            let hidden = self.directory.join(".next");
            std::fs::write(&hidden, &self.lines).with_context(|| format!("write '{}'", hidden.display()))?;
            std::fs::rename(&hidden, self.directory.join(format!("{:06}.jsonl", self.count)))?;
            (self.count, self.since) = (self.count + 1, Instant::now());
            self.lines.clear();
        }
        Ok(())
    }
}

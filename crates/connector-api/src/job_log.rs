//! The recent log lines and printed output of each job in this process, bounded and in memory. Like the
//! logger that fills it, it belongs to the process.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use parking_lot::Mutex;
use weir_core::JobId;

/// The level of what a job prints.
pub const OUTPUT: &str = "OUTPUT";
/// The target of spans that only say to which job their events belong.
pub const SPAN_TARGET: &str = "job_log";

const TEXT_BYTES_MAX: usize = 4 << 10;
/// What a line takes besides its text, with the spare room of its ring.
const LINE_BYTES: usize = 128;
const RING_BYTES_MAX: usize = 256 << 10;
const PROCESS_BYTES_MAX: usize = 16 << 20;
/// As many as a coordinator lists.
const JOBS_MAX: usize = 2000;

static LOGS: LazyLock<Mutex<JobLogs>> = LazyLock::new(Mutex::default);
static PROCESS: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(()));

/// One line.
#[derive(Clone, Debug)]
pub struct Line {
    /// When it was written.
    pub at_unix_us: i64,
    /// `ERROR`, `WARN`, `INFO` or [`OUTPUT`].
    pub level: &'static str,
    /// Its text.
    pub text: String,
}

/// What this process has of one job.
#[derive(Debug)]
pub struct Recent {
    /// Differs between processes.
    pub process: u64,
    /// Oldest first.
    pub lines: Vec<Line>,
    /// Older lines that have made room.
    pub dropped_count: u64,
}

/// Adds lines to the log of a job.
pub fn write<'a>(job: JobId, at_unix_us: i64, level: &'static str, texts: impl IntoIterator<Item = &'a str>) {
    let texts: Vec<&str> = texts.into_iter().collect();
    // No ring holds more, so the others are not even copied.
    let skipped_count = texts.len().saturating_sub(RING_BYTES_MAX / LINE_BYTES);
    let lines =
        texts[skipped_count..].iter().map(|text| Line { at_unix_us, level, text: cut(text, TEXT_BYTES_MAX) });
    let lines = lines.collect();
    LOGS.lock().write(job, lines, skipped_count as u64);
}

/// The lines of a job.
pub fn read(job: JobId) -> Recent {
    LOGS.lock().read(job)
}

/// The beginning of a text, with an ellipsis if there is more.
pub fn cut(text: &str, bytes_max: usize) -> String {
    match text.len() <= bytes_max {
        true => text.to_owned(),
        false => [&text[..text.floor_char_boundary(bytes_max)], "…"].concat(),
    }
}

#[derive(Default)]
struct Ring {
    lines: VecDeque<Line>,
    bytes: usize,
}

#[derive(Default)]
struct JobLog {
    /// The log and the output are apart, or a sink `print` would push out the cause of a failure.
    rings: [Ring; 2],
    dropped_count: u64,
    last_write: u64,
}

impl JobLog {
    fn bytes(&self) -> usize {
        self.rings.iter().map(|ring| ring.bytes).sum()
    }

    fn push(&mut self, line: Line) {
        let ring = &mut self.rings[usize::from(line.level == OUTPUT)];
        ring.bytes += LINE_BYTES + line.text.len();
        while ring.bytes > RING_BYTES_MAX
            && let Some(oldest) = ring.lines.pop_front()
        {
            ring.bytes -= LINE_BYTES + oldest.text.len();
            self.dropped_count += 1;
        }
        ring.lines.push_back(line);
    }
}

#[derive(Default)]
struct JobLogs {
    jobs: BTreeMap<JobId, JobLog>,
    bytes: usize,
    write_count: u64,
}

impl JobLogs {
    fn write(&mut self, job: JobId, lines: Vec<Line>, skipped_count: u64) {
        let log = self.jobs.entry(job).or_default();
        log.dropped_count += skipped_count;
        self.write_count += 1;
        log.last_write = self.write_count;
        self.bytes -= log.bytes();
        lines.into_iter().for_each(|line| log.push(line));
        self.bytes += log.bytes();
        while (self.bytes > PROCESS_BYTES_MAX || self.jobs.len() > JOBS_MAX)
            && let Some((&quietest, log)) = self.jobs.iter().min_by_key(|(_, log)| log.last_write)
        {
            self.bytes -= log.bytes();
            self.jobs.remove(&quietest);
        }
    }

    fn read(&self, job: JobId) -> Recent {
        let log = self.jobs.get(&job);
        let rings = log.iter().flat_map(|log| &log.rings);
        let mut lines: Vec<Line> = rings.flat_map(|ring| &ring.lines).cloned().collect();
        lines.sort_by_key(|line| line.at_unix_us);
        Recent { process: *PROCESS, lines, dropped_count: log.map_or(0, |log| log.dropped_count) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_output_leaves_the_errors_and_its_own_last_lines() {
        write(JobId(1), 5, "ERROR", ["€".repeat(5000).as_str()]);
        let rows: Vec<String> = (0..10_000).map(|row| row.to_string()).collect();
        write(JobId(1), 6, OUTPUT, rows.iter().map(String::as_str));
        let Recent { lines, dropped_count, .. } = read(JobId(1));
        assert_eq!(lines[0].text, "€".repeat(1365) + "…");
        assert_eq!((lines.len(), dropped_count, lines[1985].text.as_str()), (1986, 8015, "9999"));
        assert!(read(JobId(2)).lines.is_empty());
    }

    #[test]
    fn job_that_has_been_quiet_longest_makes_room() {
        let mut logs = JobLogs::default();
        let line = Line { at_unix_us: 0, level: "INFO", text: "x".repeat(4096 - LINE_BYTES) };
        for job in (1..=64).chain([1, 65]) {
            logs.write(JobId(job), vec![line.clone(); 64], 0);
        }
        assert_eq!([1, 2, 3, 65].map(|job| logs.read(JobId(job)).lines.len()), [64, 0, 64, 64]);
        assert_eq!(logs.bytes, PROCESS_BYTES_MAX);
    }
}

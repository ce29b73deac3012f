//! The bank of `ledger.rs` as a workload: a writer adds transfers all the time, as files or to Kafka; the job
//! passes each on, adds them up in windows, and writes both to files, Kafka, Redis or tables. Input goes on
//! while workers are down, so what is behind has to be caught up with.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use weir_testkit::kafka_broker::Record;
use weir_testkit::{KafkaBroker, RedisServer};
use weir_tests::files_below;

use crate::database::{Database, System};
use crate::ledger::{self, ACCOUNTS, Numbers};
use crate::tally::Tally;
use crate::workload::{Outcome, Site, Workload};

/// Time between two additions to the input.
const BEAT: Duration = Duration::from_millis(250);
const PARTITIONS: i32 = 3;
/// How long the broker may be away: on a busy machine its virtual machine starts slowly.
const BROKER_AWAY: Duration = Duration::from_secs(660);

/// Between which systems the job runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Between {
    /// From files to files.
    Files,
    /// From Kafka to Kafka, read by a reader of committed records.
    Kafka,
    /// From files to counters in Redis.
    Redis,
    /// From files to tables, each of which has two writers.
    Tables,
}

/// The workload.
pub struct Bank {
    between: Between,
    /// New transfers of each account in a beat.
    step: u64,
    redis: Option<RedisServer>,
}

/// After an outage many files are found at once, and subtasks hear of them one after another. The watermark
/// does not wait for those that have not heard, so it may run ahead by all that came meanwhile.
const COMMON: &str = r#"
  - {uid: times, kind: watermark, input: entries, column: time, max_out_of_orderness: 10 min}
  - uid: windows
    kind: window
    input: times
    key: [account]
    window: {type: tumble, size: 10 s}
    aggregates: [count(*) AS transfers, sum(amount) AS balance]
  - uid: balances
    kind: project
    input: windows
    columns: [epoch_millis(window_start) AS start, account, transfers, balance]
  - {uid: by_account, kind: key_by, input: entries, key: [account]}
"#;
const SCHEMA: &str = "[account STRING, n BIGINT, amount BIGINT, time TIMESTAMP]";
const NUMBERS: &str = "  - {uid: numbers, kind: project, input: by_account, columns: [account, n]}\n";
const TOTALS: &str = "  - {uid: totals, kind: group_aggregate, input: entries, key: [account], \
                      aggregates: [count(*) AS transfers, sum(amount) AS balance]}\n";
const TOTALS_TABLE: &str =
    "CREATE TABLE totals (account varchar(9) PRIMARY KEY, transfers bigint, balance bigint)";

impl Bank {
    /// A bank with about so many transfers per second.
    pub fn new(between: Between, rate: u64) -> Bank {
        let beats = 1000 / BEAT.as_millis() as u64;
        Bank { between, step: (rate / ACCOUNTS / beats).max(1), redis: None }
    }

    fn job(&self, site: &Site<'_>) -> Result<String, String> {
        let place = |name: &str| site.directory.join(name).display().to_string();
        let file_sink = |uid: &str, input: &str| {
            format!(
                "  - {{uid: {uid}, kind: file_sink, input: {input}, path: '{}', format: csv}}\n",
                place(uid)
            )
        };
        let files = format!(
            "  - {{uid: entries, kind: file_source, path: '{}', format: json, watch: 200 ms, \
             schema: {SCHEMA}}}",
            place("in")
        );
        let (source, sinks) = match self.between {
            Between::Files => {
                let sinks = file_sink("numbers_out", "numbers") + &file_sink("balances_out", "balances");
                (files, NUMBERS.to_owned() + &sinks)
            }
            Between::Redis => {
                let url = self.redis.as_ref().ok_or("Redis was not started")?.url();
                let counters = format!(
                    "  - uid: counters\n    kind: redis_sink\n    input: by_account\n    url: {url}\n    \
                     commands:\n      - HINCRBY account:{{account}} transfers 1\n      \
                     - HINCRBY account:{{account}} balance {{amount}}\n"
                );
                (files, counters + &file_sink("balances_out", "balances"))
            }
            Between::Tables => {
                let (database, mut sinks) = (site.database()?, file_sink("balances_out", "balances"));
                if is_followed(site) {
                    let source = database.operator("source", "numbers");
                    sinks += &format!(
                        "  - {{uid: followed, {source}, mode: streaming, \
                         schema: [account STRING, n BIGINT]}}\n"
                    );
                    sinks += &file_sink("numbers_out", "followed");
                }
                (files, NUMBERS.to_owned() + &sinks + &table_sinks(database))
            }
            Between::Kafka => {
                let brokers = site.broker.as_ref().ok_or("Kafka was not started")?.address();
                let source = format!(
                    "  - {{uid: entries, kind: kafka_source, brokers: '{brokers}', topic: in, \
                     schema: {SCHEMA}}}"
                );
                let sink = |topic: &str| {
                    format!(
                        "  - {{uid: {topic}_out, kind: kafka_sink, input: {topic}, brokers: '{brokers}', \
                         topic: {topic}, key: account, slots: 4}}\n"
                    )
                };
                (source, NUMBERS.to_owned() + &sink("numbers") + &sink("balances"))
            }
        };
        Ok(format!("name: bank\noperators:\n{source}{COMMON}{sinks}"))
    }

    /// Creates what the job reads from and writes to.
    fn open(&mut self, site: &Site<'_>) -> Result<Writer, String> {
        match self.between {
            Between::Kafka => {
                let broker = site.broker.clone().ok_or("Kafka was not started")?;
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                let runtime = runtime.map_err(|error| error.to_string())?;
                // A broker that starts forgets producers whose last record has a time older than a day, as
                // those of the test kit have. What the writer sent again after a kill was in the input twice.
                let own_times = [("message.timestamp.type", "LogAppendTime")];
                runtime.block_on(broker.create_topic_with("in", PARTITIONS, &own_times));
                for topic in ["numbers", "balances"] {
                    runtime.block_on(broker.create_topic(topic, PARTITIONS));
                }
                return Ok(Writer::Kafka(broker));
            }
            // Without a password it takes nobody from another address, and each node has its own.
            Between::Redis => self.redis = Some(RedisServer::start_with(&["--protected-mode", "no"])),
            Between::Tables => {
                site.database()?.create_transfers("numbers", 0);
                site.database()?.define(TOTALS_TABLE);
            }
            Between::Files => {}
        }
        let directory = site.directory.join("in");
        std::fs::create_dir_all(&directory).map_err(|error| error.to_string())?;
        Ok(Writer::Files(directory))
    }

    /// Compares single transfers with what was written; cheap enough to be asked again and again.
    fn transfers(&self, site: &Site<'_>, until: u64) -> Result<Tally, String> {
        let mut numbers = Numbers::default();
        match self.between {
            Between::Files => numbers = numbers_in(&site.directory.join("numbers_out"))?,
            Between::Tables => {
                let mut tally = numbers_of(site.database()?.rows("numbers", "account, n"), '|').tally(until);
                if is_followed(site) {
                    tally.merge(numbers_in(&site.directory.join("numbers_out"))?.tally(until));
                }
                return Ok(tally);
            }
            Between::Kafka => {
                for value in committed(site, "numbers")? {
                    let text = |name: &str| value[name].to_string();
                    numbers.add(value["account"].as_str().unwrap_or_default(), &text("n"));
                }
            }
            Between::Redis => return self.counters(until),
        }
        Ok(numbers.tally(until))
    }

    /// Counters tell how many transfers are missing or doubled, and the balance whether they are the right
    /// ones.
    fn counters(&self, until: u64) -> Result<Tally, String> {
        let redis = self.redis.as_ref().ok_or("Redis was not started")?;
        let mut tally = Tally::default();
        for account in 0..ACCOUNTS {
            let key = format!("account:a{account}");
            let count = |field: &str| -> i64 {
                let answer = redis.command(&["HGET", &key, field]);
                answer.first().and_then(|text| text.parse().ok()).unwrap_or(0)
            };
            let (found, balance) = (count("transfers"), count("balance"));
            tally.add(|| format!("transfers of a{account}"), until, found.max(0) as u64);
            let entries = (0..until).map(|number| ledger::Entry { account, number }.amount());
            if found as u64 == until && balance != entries.sum::<i64>() {
                tally.add(|| format!("balance {balance} of a{account}"), 0, 1);
            }
        }
        Ok(tally)
    }

    fn windows(&self, site: &Site<'_>, until: u64) -> Result<Tally, String> {
        let found = match self.between {
            Between::Kafka => {
                let row = |value: serde_json::Value| {
                    let account = value["account"].as_str().unwrap_or_default();
                    format!("{},{account},{},{}", value["start"], value["transfers"], value["balance"])
                };
                committed(site, "balances")?.into_iter().map(row).collect()
            }
            _ => csv_rows(&site.directory.join("balances_out"))?,
        };
        Ok(Tally::of(ledger::balances(until), found))
    }
}

impl Workload for Bank {
    fn play(&mut self, site: &Site<'_>) -> Result<Outcome, String> {
        let mut writer = self.open(site)?;
        let job = site.submit_text(&self.job(site)?)?;
        let mut written = 0;
        while !site.is_quiet() {
            writer.write(written..written + self.step)?;
            written += self.step;
            site.watch.seen().lag.written = (!is_followed(site)).then_some(written * ACCOUNTS);
            std::thread::sleep(BEAT);
        }
        let mut notes = vec![site.until_complete(&job, || self.transfers(site, written))?];
        site.end(&job, &["stop", "--drain", &job])?;
        let mut tally = self.transfers(site, written)?;
        tally.merge(self.windows(site, written)?);
        if self.between == Between::Tables {
            tally.merge(totals(site.database()?, written));
        }
        if self.between == Between::Kafka && !tally.is_right() {
            let (found, sent) = (committed(site, "in")?.len(), written * ACCOUNTS);
            notes.push(format!("the input topic has {found} transfers, and {sent} were sent"));
        }
        Ok(Outcome { tally: Some(tally), notes })
    }
}

/// Appends the transfers to the table `numbers`, and upserts each account's sums in `totals`. Two sinks share
/// the accounts of each. They know nothing of each other, and race at every checkpoint.
fn table_sinks(database: &Database) -> String {
    let writers = |table: &str, more: &str| {
        let writer = |(half, comparison): (&str, &str)| {
            let (uid, sink) = (format!("{half}_{table}"), database.operator("sink", table));
            format!(
                "  - {{uid: {uid}, kind: filter, input: {table}, predicate: \"account {comparison} 'a3'\"}}
  - {{uid: {uid}_out, {sink}, input: {uid}{more}}}\n"
            )
        };
        [("low", "<"), ("high", ">=")].map(writer).concat()
    };
    let key = format!(", {}: [account]", database.system.key_setting());
    writers("numbers", "") + TOTALS + &writers("totals", &key)
}

/// Whether the job also reads the table `numbers` as it grows.
fn is_followed(site: &Site<'_>) -> bool {
    site.database.as_ref().is_some_and(|database| database.system == System::Delta)
}

fn totals(database: &Database, until: u64) -> Tally {
    let total = |account| {
        let balance: i64 = (0..until).map(|number| ledger::Entry { account, number }.amount()).sum();
        format!("a{account}|{until}|{balance}")
    };
    Tally::of((0..ACCOUNTS).map(total), database.rows("totals", "account, transfers, balance"))
}

/// The transfers in the files of a sink.
pub(crate) fn numbers_in(directory: &Path) -> Result<Numbers, String> {
    Ok(numbers_of(csv_rows(directory)?, ','))
}

fn numbers_of(rows: Vec<String>, separator: char) -> Numbers {
    let mut numbers = Numbers::default();
    for row in rows {
        let (account, number) = row.split_once(separator).unwrap_or((&row, ""));
        numbers.add(account, number);
    }
    numbers
}

/// Where transfers are written to.
enum Writer {
    Files(PathBuf),
    Kafka(Arc<KafkaBroker>),
}

impl Writer {
    fn write(&mut self, numbers: std::ops::Range<u64>) -> Result<(), String> {
        match self {
            Writer::Files(directory) => {
                let name = format!("{:09}.jsonl", numbers.start);
                let lines: String = ledger::entries(numbers).map(|entry| entry.json() + "\n").collect();
                // It gets its name when it is whole.
                let hidden = directory.join(format!(".{name}"));
                std::fs::write(&hidden, lines)
                    .and_then(|()| std::fs::rename(&hidden, directory.join(name)))
                    .map_err(|error| format!("write the input: {error}"))
            }
            Writer::Kafka(broker) => {
                let rows: Vec<(i32, String, String)> = ledger::entries(numbers)
                    .map(|entry| {
                        let partition = (entry.account % PARTITIONS as u64) as i32;
                        (partition, format!("a{}", entry.account), entry.json())
                    })
                    .collect();
                let records: Vec<Record<'_>> =
                    rows.iter().map(|(partition, key, row)| (*partition, &**key, Some(&**row))).collect();
                broker.produce_within(BROKER_AWAY, "in", &records);
                Ok(())
            }
        }
    }
}

/// What a reader of committed records sees of a topic.
fn committed(site: &Site<'_>, topic: &str) -> Result<Vec<serde_json::Value>, String> {
    let broker = site.broker.as_ref().ok_or("Kafka was not started")?;
    let records = broker.committed(topic, PARTITIONS).into_values().flatten();
    records
        .map(|(_, value)| serde_json::from_str(&value).map_err(|error| format!("{value}: {error}")))
        .collect()
}

/// The rows of all files that readers see, without headers.
pub(crate) fn csv_rows(directory: &Path) -> Result<Vec<String>, String> {
    let is_hidden =
        |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.'));
    let mut rows = Vec::new();
    for file in files_below(directory).into_iter().filter(|path| !is_hidden(path)) {
        let text = std::fs::read_to_string(&file).map_err(|error| format!("{}: {error}", file.display()))?;
        rows.extend(text.lines().skip(1).map(str::to_owned));
    }
    Ok(rows)
}

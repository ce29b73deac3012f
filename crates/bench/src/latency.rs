//! Measures how long a record takes from a producer through a job to a reader of committed records, for both
//! kinds of delivery of the Kafka sink. `weir-bench --kafka` calls it after the throughput.

#![allow(clippy::disallowed_methods, reason = "it measures real processes on the real clock")]

use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use serde::Deserialize;

use crate::kafka::Topics;
use crate::truck_records::PARTITIONS;

const JOB: &str = "crates/bench/jobs/kafka_latency.yaml";
const INPUT: &str = "weir-bench-latency-in";
const OUTPUT: &str = "weir-bench-latency-out";
/// Kinds of delivery, with the goal for the 99th percentile in milliseconds.
const CASES: [(&str, f64); 2] = [("exactly_once", 1_600.0), ("at_least_once", 20.0)];
/// One record per millisecond; those of the first seconds do not count.
const RECORDS: usize = 30_000;
const WARM_UP: usize = 5_000;
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct SentRecord {
    sent_us: u64,
}

/// Measures the kinds whose names (`latency-exactly_once`, `latency-at_least_once`) contain `only`, and
/// prints a line for each.
///
/// **Errors**: the broker or the job does not answer.
pub fn measure(weir: &Path, topics: &Topics, only: &str) -> anyhow::Result<()> {
    for (delivery, goal_ms) in CASES {
        if !format!("latency-{delivery}").contains(only) {
            continue;
        }
        let mut latencies = latencies(weir, topics, delivery)?;
        latencies.sort_unstable();
        let at = |share: f64| latencies[((latencies.len() - 1) as f64 * share) as usize] as f64 / 1000.0;
        writeln!(
            std::io::stdout(),
            "visible after, {delivery} with checkpoints every second: p50 {:.1} ms, p99 {:.1} ms, most \
             {:.1} ms \
             (goal: p99 {goal_ms} ms)",
            at(0.5),
            at(0.99),
            at(1.0)
        )?;
    }
    Ok(())
}

struct Job(Child);

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn now_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
}

/// Microseconds from sending to seeing, of each record.
fn latencies(weir: &Path, topics: &Topics, delivery: &str) -> anyhow::Result<Vec<u64>> {
    topics.make(INPUT)?;
    topics.make(OUTPUT)?;
    let consumer: BaseConsumer = topics
        .client(&[
            ("group.id", "weir-bench"),
            ("enable.auto.commit", "false"),
            ("fetch.wait.max.ms", "5"),
            ("fetch.queue.backoff.ms", "0"),
        ])
        .create()?;
    let mut list = TopicPartitionList::new();
    for partition in 0..PARTITIONS {
        list.add_partition_offset(OUTPUT, partition, Offset::Beginning)?;
    }
    consumer.assign(&list)?;
    let mut command = Command::new(weir);
    command.args(["local", "run", JOB]);
    let definitions =
        [("brokers", topics.brokers()), ("input", INPUT), ("output", OUTPUT), ("delivery", delivery)];
    for (name, value) in definitions {
        command.arg("-D").arg(format!("{name}={value}"));
    }
    let job = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let _job = Job(job.context("start the job")?);
    let has_ended = Arc::new(AtomicBool::new(false));
    let producer: BaseProducer = topics.client(&[("linger.ms", "0"), ("acks", "1")]).create()?;
    let (stop, sending) = (Arc::clone(&has_ended), move || send(&producer, &has_ended));
    let sender = std::thread::spawn(sending);
    let (mut seen, until) = (Vec::with_capacity(RECORDS), Instant::now() + PATIENCE);
    while seen.len() < RECORDS && Instant::now() < until {
        let Some(message) = consumer.poll(Duration::from_millis(100)) else { continue };
        let record: SentRecord = serde_json::from_slice(message?.payload().unwrap_or_default())?;
        seen.push(now_us().saturating_sub(record.sent_us));
    }
    stop.store(true, Relaxed);
    let sent = sender.join().ok().context("the producer panicked")?;
    sent?;
    ensure!(seen.len() == RECORDS, "{} of {RECORDS} records came within {PATIENCE:?}", seen.len());
    Ok(seen.split_off(WARM_UP))
}

/// Sends a record each millisecond.
fn send(producer: &BaseProducer, has_ended: &AtomicBool) -> anyhow::Result<()> {
    let began = Instant::now();
    for n in 0..RECORDS {
        let due = began + Duration::from_millis(n as u64);
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let payload = format!("{{\"sent_us\":{}}}", now_us());
        let record = BaseRecord::<(), str>::to(INPUT).partition(n as i32 % PARTITIONS).payload(&payload);
        producer.send(record).map_err(|(error, _)| error).context("send a record")?;
        producer.poll(Duration::ZERO);
        if has_ended.load(Relaxed) {
            break;
        }
    }
    Ok(producer.flush(PATIENCE)?)
}

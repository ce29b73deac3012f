//! From HTTP requests to files, as a workload. Clients send each request until it succeeds, to one
//! coordinator after another. Each row with an id must arrive exactly once, and each other row at least once.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::bank::csv_rows;
use crate::network::PORTS;
use crate::tally::Tally;
use crate::workload::{Outcome, Site, Workload};

const JOB: &str = "push";
const CLIENTS_PER_HABIT: u64 = 4;
const DEVICES: u64 = 50;
/// Every so many requests, a client acts as if the answer had been lost.
const REQUESTS_PER_REPEAT: u64 = 3;
const DEADLINE_MS: u64 = 5000;
/// Longer than the deadline, so it only ends the wait for a gateway that is frozen or cut off.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The workload.
pub struct Push {
    /// About how many rows all clients together send for each checkpoint.
    pub rate: u64,
}

/// How a client sends its rows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Habit {
    WithIds,
    /// It first waits for the reply to one of its rows, which a crash may forget.
    WithReply,
    WithoutIds,
}

/// What all clients share.
struct Clients<'a> {
    site: &'a Site<'a>,
    gateways: Vec<SocketAddr>,
    rows_per_request: u64,
    next_number: AtomicU64,
    retry_count: AtomicU64,
}

impl Workload for Push {
    fn play(&mut self, site: &Site<'_>) -> Result<Outcome, String> {
        let with_ids = site.directory.join("with-ids");
        let without_ids = site.directory.join("without-ids");
        site.apply_text(&format!(
            "name: {JOB}\noperators:
  - {{uid: reports, kind: push_source, id: n, schema: [n BIGINT, device BIGINT]}}
  - {{uid: by_device, kind: key_by, input: reports, key: [device]}}
  - {{uid: reports_out, kind: file_sink, input: by_device, path: '{}', format: csv}}
  - {{uid: answers, kind: project, input: by_device, columns: [n, 2 * n AS doubled]}}
  - {{uid: replies, kind: reply_sink, input: answers, id: n}}
  - {{uid: pings, kind: push_source, schema: [n BIGINT, device BIGINT]}}
  - {{uid: pings_out, kind: file_sink, input: pings, path: '{}', format: csv}}",
            with_ids.display(),
            without_ids.display()
        ))?;
        let clients = Clients::new(site, self.rate)?;
        let [batches, answered, pings] = clients.run()?;
        let compare = || {
            let lines = |number: &u64| format!("{number},{}", number % DEVICES);
            let mut tally = Tally::of(batches.iter().chain(&answered).map(lines), csv_rows(&with_ids)?);
            tally.merge(Tally::of(pings.iter().map(lines), BTreeSet::from_iter(csv_rows(&without_ids)?)));
            Ok::<_, String>(tally)
        };
        // An unaligned checkpoint can hold rows that have not reached their sink.
        let completion = site.until_complete(JOB, compare)?;
        site.end(JOB, &["suspend", JOB])?;
        let tally = compare()?;
        let repeats = csv_rows(&without_ids)?.len().saturating_sub(pings.len());
        let retries = clients.retry_count.load(Relaxed);
        let note =
            format!("{retries} requests had to be sent again, and {repeats} rows without ids came again");
        site.user.run(&["delete", "--purge", JOB])?;
        Ok(Outcome { tally: Some(tally), notes: vec![completion, note] })
    }
}

impl<'a> Clients<'a> {
    fn new(site: &'a Site<'a>, rate: u64) -> Result<Clients<'a>, String> {
        let gateway = |coordinator: &str| {
            let address: SocketAddr =
                coordinator.parse().map_err(|error| format!("{coordinator}: {error}"))?;
            Ok(SocketAddr::new(address.ip(), PORTS[1]))
        };
        Ok(Clients {
            site,
            gateways: site.coordinators.split(',').map(gateway).collect::<Result<_, String>>()?,
            rows_per_request: (rate / (3 * CLIENTS_PER_HABIT)).max(1),
            next_number: AtomicU64::new(0),
            retry_count: AtomicU64::new(0),
        })
    }

    /// Runs all clients until the site is quiet. Returns the numbers that were acknowledged, for each habit.
    fn run(&self) -> Result<[Vec<u64>; 3], String> {
        std::thread::scope(|scope| {
            let groups = [Habit::WithIds, Habit::WithReply, Habit::WithoutIds].map(|habit| {
                Vec::from_iter((0..CLIENTS_PER_HABIT).map(|_| scope.spawn(move || self.keep_pushing(habit))))
            });
            let mut acknowledged = [const { Vec::new() }; 3];
            for (numbers, group) in acknowledged.iter_mut().zip(groups) {
                for client in group {
                    numbers.extend(client.join().map_err(|_| "a client has panicked")??);
                }
            }
            Ok(acknowledged)
        })
    }

    fn keep_pushing(&self, habit: Habit) -> Result<Vec<u64>, String> {
        let mut acknowledged = Vec::new();
        while !self.site.is_quiet() || acknowledged.is_empty() {
            let first = self.next_number.fetch_add(self.rows_per_request, Relaxed);
            let numbers = first..first + self.rows_per_request;
            let request = first / self.rows_per_request;
            if habit == Habit::WithReply {
                let reply = json!({"reply": {"n": first, "doubled": 2 * first}, "is_default": false});
                self.insist(request, "reports?wait=reply", first..first + 1, &reply)?;
            }
            let has_ids = habit != Habit::WithoutIds;
            let target = if has_ids { "reports?wait=checkpoint" } else { "pings?wait=checkpoint" };
            let success = json!({"row_count": self.rows_per_request});
            self.insist(request, target, numbers.clone(), &success)?;
            if has_ids && request.is_multiple_of(REQUESTS_PER_REPEAT) {
                self.insist(request + 1, target, numbers.clone(), &success)?;
            }
            acknowledged.extend(numbers);
        }
        Ok(acknowledged)
    }

    /// Sends rows until they succeed. `turn` chooses the first gateway.
    ///
    /// **Errors**: an answer after which the manual tells no client to try again, or no success in time.
    fn insist(
        &self,
        mut turn: u64,
        target: &str,
        numbers: Range<u64>,
        success: &Value,
    ) -> Result<(), String> {
        let rows = numbers.map(|number| json!({"n": number, "device": number % DEVICES}));
        let body = Value::from_iter(rows).to_string();
        let mut quiet_since = None;
        loop {
            let gateway = self.gateways[turn as usize % self.gateways.len()];
            let failure = match post(gateway, target, &body) {
                Ok((200, answer)) if serde_json::from_str(&answer).ok().as_ref() == Some(success) => {
                    return Ok(());
                }
                Ok((429 | 503 | 504, answer)) => answer,
                Ok((status, answer)) => return Err(format!("{target} at {gateway} gets {status}: {answer}")),
                Err(error) => error.to_string(),
            };
            if self.site.is_quiet()
                && quiet_since.get_or_insert_with(Instant::now).elapsed() > self.site.settles_within
            {
                return Err(format!("{target} at {gateway} still fails after the last fault: {failure}"));
            }
            self.retry_count.fetch_add(1, Relaxed);
            turn += 1;
            std::thread::sleep(RETRY_PAUSE);
        }
    }
}

/// The status and the body of the answer. `target` is a table with a query.
fn post(gateway: SocketAddr, target: &str, body: &str) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect_timeout(&gateway, SOCKET_TIMEOUT)?;
    stream.set_read_timeout(Some(SOCKET_TIMEOUT))?;
    stream.set_write_timeout(Some(SOCKET_TIMEOUT))?;
    let request = format!(
        "POST /api/named-jobs/{JOB}/tables/{target}&deadline_ms={DEADLINE_MS} HTTP/1.1\r\n\
         Host: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    // A gateway that is killed can leave any part of its answer, and all of its bodies are objects.
    let whole = answer.split_once("\r\n\r\n").filter(|(_, body)| body.trim_end().ends_with('}'));
    let parsed =
        whole.and_then(|(head, body)| Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned())));
    parsed.ok_or_else(|| io::Error::other(format!("the answer is not whole: {answer}")))
}

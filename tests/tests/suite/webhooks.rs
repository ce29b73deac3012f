//! `http_sink` in whole jobs, with a webhook on this machine: what waits for it, and what does not.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weir_tests::{Cluster, ClusterOptions, TIMEOUT, succeed};

/// One branch that ends soon and calls the webhook, and one that goes on.
const JOB: &str = r#"
name: alerts
parameters: {input: null, url: null}
config: {execution.checkpointing.interval: 0 s}
operators:
  - {uid: few, kind: file_source, path: "${input}", format: json, schema: [id INT]}
  - {uid: alerts, kind: http_sink, input: few, url: "${url}"}
  - {uid: many, kind: nexmark, table: bid, events: 100000000, pace: 1000}
  - {uid: out, kind: blackhole, input: many}
"#;

/// Answers every request with a status, and keeps the bodies.
#[derive(Clone, Default)]
pub(crate) struct Webhook {
    status: Arc<Mutex<u16>>,
    bodies: Arc<Mutex<BTreeSet<String>>>,
}

impl Webhook {
    /// Its address.
    pub(crate) fn start(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let url = format!("http://{}/", listener.local_addr().expect("it has an address"));
        let webhook = self.clone();
        std::thread::spawn(move || {
            for connection in listener.incoming().map_while(Result::ok) {
                let webhook = webhook.clone();
                std::thread::spawn(move || webhook.serve(connection));
            }
        });
        url
    }

    fn serve(&self, connection: TcpStream) -> Option<()> {
        let mut reader = BufReader::new(connection);
        loop {
            let mut length = 0;
            loop {
                let mut line = String::new();
                if reader.read_line(&mut line).ok()? == 0 {
                    return None;
                }
                let line = line.trim_end().to_ascii_lowercase();
                if line.is_empty() {
                    break;
                }
                length =
                    line.strip_prefix("content-length: ").map_or(length, |text| text.parse().unwrap_or(0));
            }
            let mut body = vec![0; length];
            reader.read_exact(&mut body).ok()?;
            self.bodies.lock().expect("no panic").insert(String::from_utf8_lossy(&body).into_owned());
            let status = *self.status.lock().expect("no panic");
            let answer = format!("HTTP/1.1 {status} -\r\ncontent-length: 0\r\n\r\n");
            reader.get_mut().write_all(answer.as_bytes()).ok()?;
        }
    }

    pub(crate) fn answers(&self, status: u16) {
        *self.status.lock().expect("no panic") = status;
        self.bodies.lock().expect("no panic").clear();
    }

    pub(crate) fn bodies(&self) -> BTreeSet<String> {
        self.bodies.lock().expect("no panic").clone()
    }

    fn wait_for(&self, count: usize) {
        let started = Instant::now();
        while self.bodies.lock().expect("no panic").len() < count {
            assert!(started.elapsed() < TIMEOUT, "the requests do not come");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

#[test]
fn webhook_uses_only_the_proxy_that_is_set_for_weir() {
    for (variable, is_used) in [("HTTP_PROXY", false), ("WEIR_HTTP_PROXY", true)] {
        let (webhook, proxy) = (Webhook::default(), Webhook::default());
        webhook.answers(200);
        proxy.answers(200);
        let (url, proxy_url) = (webhook.start(), proxy.start());
        let environment =
            [("WEIR_HTTP_SINK_NETWORKS", "127.0.0.1"), ("NO_PROXY", "none"), (variable, &proxy_url)];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        let cluster = Cluster::with(1, 2, ClusterOptions { environment, ..ClusterOptions::patient() });
        let directory = tempfile::tempdir().expect("a directory for the job");
        let at = |name: &str| directory.path().join(name).display().to_string();
        std::fs::write(at("job.yaml"), JOB).expect("write the job");
        std::fs::write(at("in.jsonl"), "{\"id\":1}\n").expect("write the input");
        cluster.submit(&[&at("job.yaml"), "-p", "1"], &[("input", &at("in.jsonl")), ("url", &url)]);
        let (called, spared) = if is_used { (proxy, webhook) } else { (webhook, proxy) };
        called.wait_for(1);
        assert!(spared.bodies().is_empty(), "{variable}");
    }
}

/// Checkpoints failed from the end of the first branch on, until the webhook was back.
#[test]
fn branch_that_waits_for_its_webhook_stops_no_checkpoint() {
    let webhook = Webhook::default();
    webhook.answers(503);
    let environment = vec![("WEIR_HTTP_SINK_NETWORKS".to_owned(), "127.0.0.1".to_owned())];
    let mut cluster = Cluster::with(1, 2, ClusterOptions { environment, ..ClusterOptions::patient() });
    let directory = tempfile::tempdir().expect("a directory for the job");
    let at = |name: &str| directory.path().join(name).display().to_string();
    std::fs::write(at("job.yaml"), JOB).expect("write the job");
    std::fs::write(at("in.jsonl"), "{\"id\":1}\n{\"id\":2}\n{\"id\":3}\n").expect("write the input");
    let url = webhook.start();
    let id = cluster.submit(&[&at("job.yaml"), "-p", "1"], &[("input", &at("in.jsonl")), ("url", &url)]);
    webhook.wait_for(3);
    // Requests can come before the coordinator has heard that all tasks run.
    cluster.wait_for(&id, "State      RUNNING");
    for _ in 0..2 {
        succeed(cluster.client(&["checkpoint", &id]));
    }
    // What waits is in it.
    cluster.workers[0].kill();
    webhook.answers(200);
    cluster.add_worker(2);
    webhook.wait_for(3);
    cluster.wait_for(&id, "Restarts   1");
    cluster.wait_for(&id, "State      RUNNING");
    succeed(cluster.client(&["checkpoint", &id]));
    succeed(cluster.client(&["cancel", &id]));
}

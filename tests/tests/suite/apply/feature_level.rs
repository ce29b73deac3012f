//! A job that needs a higher feature level than its cluster has, and the remedy that the refusal names.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use weir_connector_api::{Registry, SystemClock};
use weir_coordinator::{Coordinator, CoordinatorConfig};
use weir_core::Clock;
use weir_tests::{Client, Cluster, ClusterOptions, eventually};

use super::{Site, refuses, says};

const MAX_LEVEL: &str = "--max-feature-level=0.3";
/// Its option `weir.encoding` is new in 0.4.
const CAFES: &str = "SET 'execution.checkpointing.interval' = '300 ms';
CREATE TABLE places (id INT, kind STRING) WITH ('connector' = 'filesystem', 'path' = 'OUT-in',
  'format' = 'csv', 'source.monitor-interval' = '100 ms', 'weir.encoding' = 'windows-1252');
CREATE TABLE ids (id INT) WITH ('connector' = 'filesystem', 'path' = 'OUT', 'format' = 'csv');
INSERT INTO ids SELECT id FROM places WHERE kind = 'café';
";

/// The system's clock, whose monotonic time a test can move ahead.
#[derive(Debug, Default)]
struct SkippingClock {
    system: SystemClock,
    skipped_seconds: AtomicU64,
}

impl Clock for SkippingClock {
    fn wall_unix_us(&self) -> i64 {
        self.system.wall_unix_us()
    }

    fn monotonic(&self) -> Duration {
        self.system.monotonic() + Duration::from_secs(self.skipped_seconds.load(Ordering::Relaxed))
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.system.sleep(duration)
    }
}

/// Runs a coordinator without a highest level until the level has risen. It runs in this process, so that
/// the minute which it waits can be skipped.
fn raise_level(data_dir: &Path) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let clock = Arc::new(SkippingClock::default());
    let config = CoordinatorConfig::new("127.0.0.1:0".parse().unwrap(), data_dir);
    let bound = runtime.block_on(Coordinator::bind(config, Registry::default(), clock.clone())).unwrap();
    let user = Client::new(bound.local_addr().to_string());
    let shutdown = CancellationToken::new();
    let serving = runtime.spawn(bound.serve(shutdown.clone()));
    eventually("the level has risen", || {
        clock.skipped_seconds.fetch_add(60, Ordering::Relaxed);
        user.run(&["worker", "list"]).is_ok_and(|list| list.contains("Feature level 0.4"))
    });
    shutdown.cancel();
    runtime.block_on(serving).unwrap().unwrap();
}

#[test]
fn job_with_a_new_setting_runs_after_a_restart_without_the_highest_level() {
    let mut options = ClusterOptions::patient();
    options.coordinator_arguments.push(MAX_LEVEL.to_owned());
    let cluster = Cluster::with(0, 2, options);
    let directory = TempDir::new().unwrap();
    for name in ["out", "out-in"] {
        std::fs::create_dir(directory.path().join(name)).unwrap();
    }
    std::fs::write(directory.path().join("out-in/places.csv"), b"0,caf\xe9\n7,cafe\n1,caf\xe9\n").unwrap();
    let text = CAFES.replace("OUT", &format!("{}/out", directory.path().display()));
    let file = directory.path().join("orders.sql");
    let mut site = Site { user: cluster.user(), cluster, directory, file, text };

    refuses(
        site.apply(&[], &[]),
        "it needs feature level 0.4, and the cluster has 0.3 (the leader has --max-feature-level: restart it \
         without)",
    );
    site.cluster.without_coordinator(|cluster| {
        cluster.layout.coordinator_arguments.retain(|argument| argument != MAX_LEVEL);
        raise_level(&cluster.layout.coordinator(0).data);
    });
    site.cluster.add_worker(2);
    says(site.run("worker list"), "Feature level 0.4");
    says(site.apply(&[], &[]), "Revision 1 runs");
    eventually("both cafés", || site.exact_rows() == 2);
}

//! MirrorMaker 2 between two brokers of a test. `scripts/services install mirror-maker` installs it.

use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::KafkaBroker;
use crate::postgres_server::installed;

/// A running MirrorMaker; dropping it kills the process.
#[derive(Debug)]
pub struct MirrorMaker {
    child: Child,
    _directory: TempDir,
}

impl MirrorMaker {
    /// Starts to copy the committed records of each topic `NAME` to `east.NAME`. That takes some seconds.
    pub fn start(east: &KafkaBroker, west: &KafkaBroker) -> MirrorMaker {
        let directory = TempDir::new().expect("a directory");
        let mut properties = format!(
            "clusters=east,west\neast.bootstrap.servers={}\nwest.bootstrap.servers={}\n\
             east->west.enabled=true\neast.consumer.isolation.level=read_committed\n\
             emit.heartbeats.enabled=false\nreplication.factor=1\n\
             offset.storage.partitions=1\nstatus.storage.partitions=1\n",
            east.address(),
            west.address()
        );
        let topics = ["checkpoints.topic", "heartbeats.topic", "offset-syncs.topic"];
        for topic in topics.into_iter().chain(["offset.storage", "status.storage", "config.storage"]) {
            properties += &format!("{topic}.replication.factor=1\n");
        }
        let file = directory.path().join("mm2.properties");
        std::fs::write(&file, properties).expect("the directory is ours");
        let child = Command::new("java")
            .args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmx512m", "-cp"])
            .arg(installed("mirror-maker").join("*"))
            .arg("org.apache.kafka.connect.mirror.MirrorMaker")
            .arg(file)
            .stdin(Stdio::null())
            .spawn();
        MirrorMaker { child: child.expect("java was installed with it"), _directory: directory }
    }
}

impl Drop for MirrorMaker {
    fn drop(&mut self) {
        // The process may have ended already; waiting reaps it either way.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

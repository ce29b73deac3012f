//! Debian's Mosquitto for one test, with a temporary directory on a free loopback port, and `paho-mqtt` as
//! its publisher. `scripts/services install` installs both when a test first needs them.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::python::output_of;

const SERVICES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/services");
const PUBLISHER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/mqtt_publish.py");
const POLL: Duration = Duration::from_millis(5);
/// How often to look for a new broker before giving up: half a minute in all.
const POLLS_MAX: usize = 6000;
const CONFIGURATION: &str = "mosquitto.conf";

/// A running broker; dropping it kills the process and removes its directory.
#[derive(Debug)]
pub struct MqttBroker {
    directory: TempDir,
    address: SocketAddr,
    child: Option<Child>,
}

fn installed(name: &str) -> Command {
    Command::new(output_of(Command::new(SERVICES).args(["install", name])).trim_end())
}

impl MqttBroker {
    /// Starts a broker for anonymous clients, which saves its sessions when it stops. Blocks its thread.
    pub fn start() -> MqttBroker {
        MqttBroker::start_with("")
    }

    /// As [`MqttBroker::start`], with further lines of `mosquitto.conf`.
    pub fn start_with(configuration: &str) -> MqttBroker {
        let directory = TempDir::new().expect("a test may make a temporary directory");
        let address = crate::reserved_address();
        // Under root it would become a user who cannot read the directory. Others ignore that line.
        let configuration = format!(
            "user root\npersistence true\nset_tcp_nodelay true\nlistener {} {}\nallow_anonymous true\n\
             {configuration}\n",
            address.port(),
            address.ip()
        );
        std::fs::write(directory.path().join(CONFIGURATION), configuration).expect("the directory is ours");
        let mut broker = MqttBroker { directory, address, child: None };
        broker.start_again();
        broker
    }

    /// The address it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where clients connect to.
    pub fn url(&self) -> String {
        format!("mqtt://{}", self.address)
    }

    /// Its working directory.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// What it has logged since its last start.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory().join("log")).expect("the directory is ours")
    }

    /// Lets the process save its sessions and end.
    pub fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            output_of(Command::new("kill").arg(child.id().to_string()));
            child.wait().expect("it is our child");
        }
    }

    /// Stops the process, and starts it again on the same port without its sessions.
    pub fn start_empty(&mut self) {
        self.stop();
        std::fs::remove_file(self.directory().join("mosquitto.db")).expect("it has saved its sessions");
        self.start_again();
    }

    /// Stops the process, and starts it again on the same port with its sessions.
    ///
    /// **Panics**: when it does not start, with its log.
    #[allow(clippy::disallowed_methods, reason = "it waits for a real process")]
    pub fn start_again(&mut self) {
        self.stop();
        let log = std::fs::File::create(self.directory().join("log")).expect("the directory is ours");
        let mut command = installed("mqtt");
        command.args(["-c", CONFIGURATION]).current_dir(self.directory());
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        let child = self.child.insert(child.expect("Mosquitto is installed"));
        for _ in 0..POLLS_MAX {
            if TcpStream::connect(self.address).is_ok() {
                return;
            } else if child.try_wait().expect("it is our child").is_some() {
                break;
            }
            std::thread::sleep(POLL);
        }
        panic!("Mosquitto did not start:\n{}", self.log());
    }

    /// Publishes topics and payloads at QoS 1, and waits for the broker's acknowledgements.
    pub fn publish(&self, messages: &[(impl AsRef<str>, impl AsRef<[u8]>)]) {
        self.publish_with(&[], messages);
    }

    /// As [`MqttBroker::publish`], with options of `scripts/mqtt_publish.py`.
    pub fn publish_with(&self, options: &[&str], messages: &[(impl AsRef<str>, impl AsRef<[u8]>)]) {
        let mut input = Vec::new();
        for (topic, payload) in messages {
            writeln!(input, "{} {}", payload.as_ref().len(), topic.as_ref()).expect("it is in memory");
            input.extend_from_slice(payload.as_ref());
        }
        let mut command = installed("paho");
        command.args([PUBLISHER, &self.address.to_string()]).args(options).stdin(Stdio::piped());
        let mut child = command.spawn().expect("paho-mqtt is installed");
        child.stdin.take().expect("it is piped").write_all(&input).expect("the publisher reads");
        assert!(child.wait().expect("it is our child").success(), "the publisher has failed");
    }
}

impl Drop for MqttBroker {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may have ended already; waiting reaps it either way.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

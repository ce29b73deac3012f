//! A true schema registry for one test: Apicurio, which speaks Confluent's protocol, with a database in
//! memory, on a free loopback port. It takes some seconds to start, so most tests use
//! [`crate::SchemaRegistry`], and one test shows that both answer alike. `scripts/services install registry`
//! installs the program; tests that need it fail without it.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// As in `scripts/services`.
const VERSION: &str = "2.3.1.Final";
const INSTALL: &str = "Run: scripts/services install registry";
/// How often to try: another process may take the free port before the server does.
const STARTS_MAX: usize = 3;
const POLL: Duration = Duration::from_millis(20);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to look for a new server before giving up: two minutes in all.
const POLLS_MAX: usize = 6000;

/// A running server; dropping it kills the process.
#[derive(Debug)]
pub struct RegistryServer {
    address: SocketAddr,
    child: Child,
}

impl RegistryServer {
    /// Starts an empty registry, and waits until it answers. Blocks its thread.
    ///
    /// **Panics**: when the program is missing, with the command that installs it.
    pub fn start() -> RegistryServer {
        let tools = std::env::var_os("WEIR_TOOLS").map(PathBuf::from);
        let home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache/weir-tools");
        let directory = tools.unwrap_or_else(home).join(format!("apicurio-registry-{VERSION}"));
        let program = directory.join(format!("apicurio-registry-app-{VERSION}-runner.jar"));
        assert!(program.is_file(), "the schema registry is not in {}. {INSTALL}", directory.display());
        for _ in 0..STARTS_MAX {
            let address = crate::reserved_address();
            let mut command = Command::new("java");
            command.args([
                "-Xmx256m",
                "-XX:TieredStopAtLevel=1",
                "-Dregistry.rules.global.compatibility=BACKWARD",
            ]);
            command.arg("-jar").arg(&program);
            command
                .env("QUARKUS_HTTP_HOST", "127.0.0.1")
                .env("QUARKUS_HTTP_PORT", address.port().to_string());
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            let child = command.spawn().unwrap_or_else(|error| panic!("cannot run java: {error}. {INSTALL}"));
            let mut server = RegistryServer { address, child };
            if server.is_started() {
                return server;
            }
        }
        panic!("the schema registry did not start {STARTS_MAX} times on free ports");
    }

    /// Its address, as jobs have it.
    pub fn url(&self) -> String {
        format!("http://{}/apis/ccompat/v6", self.address)
    }

    /// Whether a registry is there. Another process may have taken the port, and a new server answers early.
    fn answers(&self) -> std::io::Result<bool> {
        let mut connection = TcpStream::connect(self.address)?;
        connection.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        let request = "GET /apis/ccompat/v6/subjects HTTP/1.1\r\nHost: registry\r\nConnection: close\r\n\r\n";
        connection.write_all(request.as_bytes())?;
        let mut status = [0; 12];
        connection.read_exact(&mut status)?;
        Ok(status == *b"HTTP/1.1 200")
    }

    fn is_started(&mut self) -> bool {
        for _ in 0..POLLS_MAX {
            if self.answers().unwrap_or(false) {
                return true;
            }
            if self.child.try_wait().is_ok_and(|status| status.is_some()) {
                return false;
            }
            #[allow(clippy::disallowed_methods, reason = "a real process lives on the real clock")]
            std::thread::sleep(POLL);
        }
        false
    }
}

impl Drop for RegistryServer {
    fn drop(&mut self) {
        // The process may have ended already; waiting reaps it either way.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

//! Iceberg's reference REST catalog for one test, on a free loopback port. It keeps the metadata of its
//! tables in memory; their manifests and data are files of its warehouse. `scripts/services install iceberg`
//! installs it, and is run when a test first needs it.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

const SERVICES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/services");
/// How often to try: another process may take the free port before the server does.
const STARTS_MAX: usize = 3;

/// A running catalog; dropping it kills the process and removes its directory.
#[derive(Debug)]
pub struct IcebergCatalog {
    address: SocketAddr,
    child: Child,
    directory: TempDir,
}

impl IcebergCatalog {
    /// Starts an empty catalog whose tables are below [`IcebergCatalog::directory`], and waits until it
    /// answers. Blocks its thread.
    pub fn start() -> IcebergCatalog {
        IcebergCatalog::start_at(|directory| format!("file://{}", directory.display()))
    }

    /// As [`IcebergCatalog::start`], with its tables below `warehouse`, such as `s3://bucket/tables`.
    pub fn start_with_warehouse(warehouse: &str) -> IcebergCatalog {
        IcebergCatalog::start_at(|_| warehouse.to_owned())
    }

    fn start_at(warehouse: impl Fn(&Path) -> String) -> IcebergCatalog {
        let class_path = crate::python::output_of(Command::new(SERVICES).args(["install", "iceberg"]));
        for _ in 0..STARTS_MAX {
            let address = crate::reserved_address();
            let directory = TempDir::new().expect("a test may make a temporary directory");
            let mut command = Command::new("java");
            command.args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]);
            command.args(["-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"]);
            command.args(["-cp", class_path.trim_end(), "IcebergCatalog", &address.port().to_string()]);
            command.arg(warehouse(directory.path()));
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
            let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot run java: {error}"));
            let printed = BufReader::new(child.stdout.take().expect("its output is piped"));
            let catalog = IcebergCatalog { address, child, directory };
            if printed.lines().map_while(Result::ok).any(|line| line == "ready") {
                return catalog;
            }
        }
        panic!("the Iceberg catalog did not start {STARTS_MAX} times on free ports");
    }

    /// The address it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Its address as the option `uri` takes it.
    pub fn uri(&self) -> String {
        format!("http://{}", self.address)
    }

    /// A temporary directory, which is the warehouse unless the test has named another.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }
}

impl Drop for IcebergCatalog {
    fn drop(&mut self) {
        // The process may have ended already; waiting reaps it either way.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

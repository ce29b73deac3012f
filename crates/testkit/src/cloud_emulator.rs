//! Emulators of Google Cloud Storage and Azure Blob Storage for one long test, on free loopback ports:
//! fake-gcs-server and Azurite. `scripts/services` installs them when a test first needs them.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

pub use weir_core::buckets::Cloud;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts");
/// As in `scripts/cloud-emulator.js`.
const AZURE_KEY: &str = "d2Vpci1zZWNyZXQ=";

/// A running emulator with an empty bucket. Dropping it ends its processes.
#[derive(Debug)]
pub struct CloudEmulator {
    cloud: Cloud,
    address: SocketAddr,
    child: Child,
}

impl CloudEmulator {
    /// Starts that of Google and that of Azure, each when it is asked for. Blocks its thread.
    pub fn each() -> impl Iterator<Item = CloudEmulator> {
        [Cloud::Google, Cloud::Azure].into_iter().map(CloudEmulator::start)
    }

    fn start(cloud: Cloud) -> CloudEmulator {
        let service = if cloud == Cloud::Azure { "azure" } else { "gcs" };
        let program =
            crate::python::output_of(Command::new(format!("{SCRIPTS}/services")).args(["install", service]));
        let address = crate::reserved_address();
        let ports = [address, crate::reserved_address()].map(|address| address.port().to_string());
        let mut command = Command::new("node");
        command.arg(format!("{SCRIPTS}/cloud-emulator.js")).args([service, program.trim_end()]).args(ports);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot run node: {error}"));
        let printed = BufReader::new(child.stdout.take().expect("its output is piped"));
        let emulator = CloudEmulator { cloud, address, child };
        assert!(printed.lines().map_while(Result::ok).any(|line| line == "ready"), "{service} did not start");
        emulator
    }

    /// Which cloud it stands for.
    pub fn cloud(&self) -> Cloud {
        self.cloud
    }

    /// The address of a path in its bucket.
    pub fn url(&self, path: &str) -> String {
        match self.cloud {
            Cloud::Azure => format!("abfss://weir@weir.dfs.core.windows.net/{path}"),
            _ => format!("gs://weir/{path}"),
        }
    }

    /// The keys of a job that lead to it.
    pub fn keys(&self) -> BTreeMap<String, String> {
        let account = if self.cloud == Cloud::Azure { "/weir" } else { "" };
        BTreeMap::from([(self.cloud.endpoint_key().to_owned(), format!("http://{}{account}", self.address))])
    }

    /// The environment variables with its credentials. They also rule out the identity of the machine.
    pub fn environment(&self) -> Vec<(String, String)> {
        let variables = [("AZURE_STORAGE_KEY", AZURE_KEY), ("NO_GCE_CHECK", "true")];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }
}

impl Drop for CloudEmulator {
    fn drop(&mut self) {
        // Waiting closes its input, which ends it.
        _ = self.child.wait();
    }
}

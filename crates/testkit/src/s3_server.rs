//! An S3 server for one test, with a temporary directory, on a free loopback port: versitygw, or for the long
//! tests MinIO. `scripts/services install s3` and `install minio` install them; tests fail without them.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use weir_connector_api::SystemClock;
use weir_core::Clock;

/// As in `scripts/services`.
const VERSITYGW_VERSION: &str = "1.8.0";
/// As in `scripts/services`.
const MINIO_VERSION: &str = "2025.01.20.14.49.07";
/// Credentials of every server of the tests.
pub const ACCESS_KEY: &str = "weir-test-key";
/// As [`ACCESS_KEY`].
pub const SECRET_KEY: &str = "weir-test-secret";
/// The bucket that every server has from the start.
pub const BUCKET: &str = "checkpoints";
/// The only key that MinIO has for SSE-KMS.
pub const KMS_KEY: &str = "weir-test-kms-key";

/// How often to try: another process may take the free port before the server does.
const STARTS_MAX: usize = 5;
const POLL: Duration = Duration::from_millis(20);
/// How often to poll a new server before giving up: half a minute in all.
const POLLS_MAX: usize = 1500;

/// The servers. They differ in what they refuse and in how they list open uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum S3Program {
    /// Keeps each object as a plain file.
    Versitygw,
    /// Only for the long tests.
    Minio,
}

/// A running server; dropping it kills the process and removes its directory.
#[derive(Debug)]
pub struct S3Server {
    program: S3Program,
    directory: TempDir,
    address: SocketAddr,
    child: Option<Child>,
}

impl S3Server {
    /// Starts a server with an empty bucket and waits until it answers.
    ///
    /// **Panics**: when the program is missing, with the command that installs it.
    pub async fn start() -> S3Server {
        S3Server::start_as(S3Program::Versitygw).await
    }

    /// As [`S3Server::start`], with this program.
    pub async fn start_as(program: S3Program) -> S3Server {
        let directory = TempDir::new().expect("a test may make a temporary directory");
        std::fs::create_dir(directory.path().join(BUCKET)).expect("the directory is new");
        let mut server = S3Server { program, directory, address: crate::reserved_address(), child: None };
        for _ in 0..STARTS_MAX {
            if server.try_start().await {
                return server;
            }
            server.address = crate::reserved_address();
        }
        panic!("{program:?} did not start {STARTS_MAX} times on a free port");
    }

    /// Which server it is.
    pub fn program(&self) -> S3Program {
        self.program
    }

    /// The address it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The environment variables with its credentials.
    pub fn environment(&self) -> Vec<(String, String)> {
        credentials(ACCESS_KEY, SECRET_KEY)
    }

    /// The file of an object, to damage it without the server's knowledge. Only versitygw has such files.
    pub fn file(&self, key: &str) -> PathBuf {
        assert_eq!(self.program, S3Program::Versitygw, "its objects are no plain files");
        self.directory.path().join(BUCKET).join(key)
    }

    /// How many uploads are open in MinIO, by its files: no request lists them all.
    pub fn open_uploads_of_minio(&self) -> usize {
        assert_eq!(self.program, S3Program::Minio);
        let keys =
            std::fs::read_dir(self.directory.path().join(".minio.sys/multipart")).expect("it has started");
        keys.flatten().filter_map(|key| std::fs::read_dir(key.path()).ok()).flatten().count()
    }

    /// Kills the process; the objects stay.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may have ended already; waiting reaps it either way.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Starts the process again on the same port and objects.
    ///
    /// **Panics**: when it does not start.
    pub async fn start_again(&mut self) {
        self.kill();
        assert!(self.try_start().await, "{:?} did not start again on {}", self.program, self.address);
    }

    /// The command that runs the server, and the name under which it is installed.
    fn command(&self) -> (Command, &'static str) {
        let (address, directory) = (self.address.to_string(), self.directory.path());
        match self.program {
            S3Program::Versitygw => {
                let mut command = Command::new(tools().join(format!("versitygw-{VERSITYGW_VERSION}")));
                command.args(["--port", &address, "--quiet", "--keep-alive", "posix"]).arg(directory);
                command.envs([("ROOT_ACCESS_KEY", ACCESS_KEY), ("ROOT_SECRET_KEY", SECRET_KEY)]);
                (command, "s3")
            }
            S3Program::Minio => {
                let mut command =
                    Command::new(tools().join(format!("minio-server-{MINIO_VERSION}/bin/minio")));
                command.args(["server", "--quiet", "--address", &address, "--certs-dir"]);
                command.arg(directory.join(".certs")).arg(directory);
                command.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)]);
                // It must not contact its makers.
                command.envs(
                    ["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"].map(|name| (name, "off")),
                );
                // 32 zero bytes in Base64.
                command.env("MINIO_KMS_SECRET_KEY", format!("{KMS_KEY}:{}=", "A".repeat(43)));
                (command, "minio")
            }
        }
    }

    /// Returns whether it started. It does not when the port is in use.
    async fn try_start(&mut self) -> bool {
        let (mut command, service) = self.command();
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let missing = |error| {
            let program = command.get_program().display();
            panic!("cannot run {program}: {error}. Run: scripts/services install {service}");
        };
        self.child = Some(child.unwrap_or_else(missing));
        let clock = SystemClock::default();
        for _ in 0..POLLS_MAX {
            let ended = self.child.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None)));
            if ended {
                self.kill();
                return false;
            }
            if answers(self.address, self.program).await {
                return true;
            }
            clock.sleep(POLL).await;
        }
        self.kill();
        false
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The environment variables with these credentials.
pub fn credentials(access_key: &str, secret_key: &str) -> Vec<(String, String)> {
    let pairs = [("AWS_ACCESS_KEY_ID", access_key), ("AWS_SECRET_ACCESS_KEY", secret_key)];
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

fn tools() -> PathBuf {
    let tools = std::env::var_os("WEIR_TOOLS").map(PathBuf::from);
    let home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache/weir-tools");
    tools.unwrap_or_else(home)
}

/// Whether the server is ready. MinIO says so; of the other any answer will do, also a refusal because the
/// request has no signature.
async fn answers(address: SocketAddr, program: S3Program) -> bool {
    let (path, expected) = match program {
        S3Program::Versitygw => ("/", "HTTP/"),
        S3Program::Minio => ("/minio/health/cluster", "HTTP/1.1 200"),
    };
    let Ok(mut stream) = TcpStream::connect(address).await else { return false };
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    let mut start = vec![0; expected.len()];
    stream.write_all(request.as_bytes()).await.is_ok()
        && stream.read_exact(&mut start).await.is_ok()
        && start == expected.as_bytes()
}

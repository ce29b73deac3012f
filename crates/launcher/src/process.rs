//! One process, and programs that are put around its command.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::Context;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Longest wait for a process; reached only when something hangs.
pub const TIMEOUT: Duration = Duration::from_secs(180);

/// A process that is killed when this is dropped.
pub struct Process {
    child: Child,
    /// First line it printed on standard output.
    pub first_line: String,
}

impl Process {
    /// Starts a process with the output that its command has set.
    ///
    /// **Errors**: the program cannot be run.
    pub fn launch(command: &mut Command) -> anyhow::Result<Process> {
        let child = command.spawn().with_context(|| format!("run {}", command.get_program().display()))?;
        Ok(Process { child, first_line: String::new() })
    }

    /// Starts a server and waits for its first line on standard output.
    ///
    /// **Errors**: it ends, or prints nothing in time.
    pub(crate) fn ready(command: &mut Command) -> anyhow::Result<Process> {
        let mut process = Process::launch(command.stdout(Stdio::piped()))?;
        let stdout = process.child.stdout.take().expect("output is piped");
        let (first, first_line) = mpsc::sync_channel(1);
        std::thread::spawn(move || {
            // Reads on, so that the server never blocks on its output.
            let mut printed = BufReader::new(stdout).lines().map_while(Result::ok);
            let _ = printed.next().map(|line| first.send(line));
            printed.for_each(drop);
        });
        process.first_line = first_line.recv_timeout(TIMEOUT).context("it does not say that it is ready")?;
        Ok(process)
    }

    /// Starts a server and waits for its first line on standard output. Panics if there is none.
    pub fn start(command: Command) -> Process {
        Process::logging(command, Stdio::null())
    }

    /// The same with its log here.
    pub fn logging(mut command: Command, log: Stdio) -> Process {
        Process::ready(command.stderr(log)).expect("a server starts")
    }

    /// Starts a process that says nothing.
    pub fn spawn(mut command: Command) -> Process {
        Process::launch(command.stdout(Stdio::null()).stderr(Stdio::null())).expect("a process starts")
    }

    /// Whether it is over.
    pub fn has_ended(&mut self) -> bool {
        self.child.try_wait().expect("weir can be waited for").is_some()
    }

    /// The most memory it has held, in MiB; 0 when it is over.
    pub fn peak_memory_mib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or_default();
        line.split_whitespace().next().and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) / 1024
    }

    /// The last word of the first line: the address it listens on.
    pub fn address(&self) -> String {
        self.first_line.rsplit(' ').next().expect("a line has words").to_owned()
    }

    /// The greatest value of the metrics that have this in their name; 0 if there is none.
    pub fn metric(&self, name: &str) -> f64 {
        let (_, url) = self.first_line.split_once("http://").expect("it says where its metrics are");
        let mut stream = TcpStream::connect(url.split('/').next().unwrap_or(url)).expect("it listens");
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").expect("it takes requests");
        let lines = BufReader::new(stream).lines().map_while(Result::ok).filter(|line| line.contains(name));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).fold(0.0, f64::max)
    }

    /// Its process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id() as i32), signal).expect("the process is there");
    }

    /// Kills it, also if it is frozen, and waits for its end.
    pub fn kill(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Waits for its end; whether it ended with success.
    pub fn wait(&mut self) -> bool {
        self.exit_status().success()
    }

    /// Waits for its end.
    pub fn exit_status(&mut self) -> ExitStatus {
        let started = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().expect("weir can be waited for") {
                return status;
            }
            assert!(started.elapsed() < TIMEOUT, "the process does not end");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A copy of a command with these words before it. It keeps the environment and the working directory.
pub fn wrapped(words: &[&str], command: &Command) -> Command {
    let mut words = words.iter().map(OsStr::new).chain([command.get_program()]).chain(command.get_args());
    let mut wrapped = Command::new(words.next().expect("a command has a program"));
    wrapped.args(words).stdin(Stdio::null());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    if let Some(directory) = command.get_current_dir() {
        wrapped.current_dir(directory);
    }
    wrapped
}

/// A command whose writes beyond the limit of a file's size fail, as on a full disk, and do not kill it.
pub fn outliving_full_disk(command: &Command) -> Command {
    // An ignored signal stays ignored in the program that the shell becomes.
    wrapped(&["bash", "-c", "trap '' XFSZ; exec \"$0\" \"$@\""], command)
}

/// Sets how large a file of a process may become. No file may grow: what a full disk does, to this process
/// alone, without the rights that a file system of one's own needs. The process sees EFBIG where a disk says
/// ENOSPC.
///
/// **Errors**: the process is gone, or `prlimit` (util-linux) is missing.
pub fn limit_files(process: &Process, bytes: &str) -> Result<(), String> {
    let limit = [format!("--pid={}", process.id()), format!("--fsize={bytes}:unlimited")];
    let ran =
        Command::new("prlimit").args(limit).output().map_err(|error| format!("run prlimit: {error}"))?;
    if ran.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&ran.stderr).trim().to_owned()) }
}

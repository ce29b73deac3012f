//! Where a run takes place, and what this machine has for it.
//!
//! With the rights for it (root, or a user who may make namespaces), a run has its own network and its own
//! table of processes: this program starts itself again inside them. Whatever happens, no process and no
//! network outlives the run. Without them the nodes are ordinary processes on loopback addresses, which call
//! each other through proxies.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;

/// Tells the inner process where it is.
const VARIABLE: &str = "WEIR_CHAOS_GROUND";
/// Names the ground on the command line of tests: `loopback` does without namespaces.
const INSIDE: &str = "namespaces";
/// What `unshare` makes new. The last process of the run takes all others with it.
const NEW: [&str; 5] = ["--net", "--pid", "--fork", "--kill-child", "--mount-proc"];
const CGROUPS: &str = "/sys/fs/cgroup";
/// How long a process that the kernel has killed may keep its control group in use.
const RELEASED_WITHIN: Duration = Duration::from_secs(20);

/// Where a run takes place.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ground {
    /// In namespaces of its own.
    Namespaces,
    /// On the machine's loopback addresses, for this reason.
    Loopback(String),
}

/// Starts this program again in new namespaces and waits for it, or says where it is to stay.
///
/// **Errors**: the program cannot be started again.
pub fn enter() -> anyhow::Result<Result<Ground, ExitCode>> {
    match std::env::var(VARIABLE).as_deref() {
        Ok(INSIDE) => return Ok(Ok(Ground::Namespaces)),
        Ok(_) => return Ok(Ok(Ground::Loopback(format!("{VARIABLE} says so")))),
        Err(_) => {}
    }
    let mut why = String::new();
    for rights in [&[][..], &["--user", "--map-root-user"]] {
        let mut probe = unshare(rights);
        probe.args(["sh", "-ec", "ip tuntap add dev probe mode tun && command -v nsenter >/dev/null"]);
        match probe.stdin(Stdio::null()).output() {
            Ok(output) if output.status.success() => {
                let own = std::env::current_exe().context("find this program")?;
                let mut again = unshare(rights);
                again.arg(own).args(std::env::args_os().skip(1)).env(VARIABLE, INSIDE);
                let status = again.status().context("start this program in new namespaces")?;
                return Ok(Err(ExitCode::from(status.code().map_or(2, |code| code.clamp(0, 255) as u8))));
            }
            Ok(output) => why = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; "),
            Err(error) => why = format!("unshare (util-linux): {error}"),
        }
    }
    Ok(Ok(Ground::Loopback(why)))
}

/// Whether this process descends from one that [`enter`] has put into namespaces.
pub fn is_inside() -> bool {
    std::env::var(VARIABLE).is_ok_and(|ground| ground == INSIDE)
}

/// It dies with this process, and everything in it.
fn unshare(rights: &[&str]) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare"]).args(rights).args(NEW).arg("--");
    command
}

/// What this machine has for faults.
#[derive(Clone, Debug)]
pub struct Machine {
    /// Where runs take place.
    pub ground: Ground,
    /// The library that gives a process another clock.
    pub faketime: Option<PathBuf>,
    /// How processes are given little memory.
    pub memory_group: Option<MemoryGroup>,
}

impl Machine {
    /// Looks around.
    pub fn look(ground: Ground) -> Machine {
        let directories =
            ["/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/lib64", "/usr/lib"];
        let libraries = directories.map(|directory| Path::new(directory).join("faketime/libfaketime.so.1"));
        let faketime = libraries.into_iter().find(|library| library.exists());
        Machine { ground, faketime, memory_group: MemoryGroup::find() }
    }
}

/// How processes are given little memory: by a control group of either version, which is there only as long
/// as the fault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemoryGroup {
    directory: PathBuf,
    limit: &'static str,
}

impl MemoryGroup {
    /// `None` where this process may not make such a group.
    fn find() -> Option<MemoryGroup> {
        // Process numbers are not unique here: each run has its own table of them.
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let name = format!("weir-chaos-{}", now.as_nanos());
        let versions = [("memory", "memory.limit_in_bytes"), ("", "memory.max")];
        versions.into_iter().find_map(|(below, limit)| {
            let group = MemoryGroup { directory: Path::new(CGROUPS).join(below).join(&name), limit };
            std::fs::create_dir(&group.directory).ok()?;
            let is_usable = group.directory.join(limit).exists();
            std::fs::remove_dir(&group.directory).ok()?;
            is_usable.then_some(group)
        })
    }

    /// Lets a process have only so much more memory than it has.
    ///
    /// **Errors**: the process is gone, or the kernel refuses.
    pub fn squeeze(&self, process: u32, bytes: u64) -> io::Result<()> {
        std::fs::create_dir(&self.directory)?;
        std::fs::write(self.directory.join(self.limit), bytes.to_string())?;
        std::fs::write(self.directory.join("cgroup.procs"), process.to_string())
    }

    /// Lifts the limit.
    ///
    /// **Errors**: the kernel refuses.
    pub fn release(&self) -> io::Result<()> {
        let begun = Instant::now();
        loop {
            let removed = self.remove();
            let is_busy = removed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy);
            if !is_busy || begun.elapsed() > RELEASED_WITHIN {
                return removed;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn remove(&self) -> io::Result<()> {
        let outside = self.directory.with_file_name("cgroup.procs");
        for process in std::fs::read_to_string(self.directory.join("cgroup.procs"))?.lines() {
            // One that has ended meanwhile is out already.
            let _ = std::fs::write(&outside, process);
        }
        std::fs::remove_dir(&self.directory)
    }
}

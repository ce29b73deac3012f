//! Divides the memory of a worker. It is one number, by default a share of the machine's memory. The binary
//! reads it, `agent` applies the parts.

use std::path::{Path, PathBuf};

/// Without a setting, a worker takes the machine's memory divided by this.
const SHARE_OF_MACHINE: u64 = 2;
/// Memory of a worker when that of the machine is unknown. **Units**: bytes.
const FALLBACK_BYTES: u64 = 1 << 30;
/// Least memory of a worker. **Units**: bytes.
pub const LEAST_BYTES: u64 = 128 << 20;
/// What a process needs whatever it runs: up to 70 MiB of code, and stacks and the heaps of its
/// threads. **Units**: bytes.
const PROCESS_BYTES: u64 = 112 << 20;
/// By so much a healthy process may exceed its memory. **Units**: bytes.
const EXCESS_BYTES: u64 = 64 << 20;

/// The parts of a worker's memory. **Units**: bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryDivision {
    /// State in tables. Above it, state is spilled to disk and sources slow down.
    pub tables: usize,
    /// Caches and write buffers of the store on disk.
    pub store: usize,
    /// State objects that are being filled or uploaded for a checkpoint.
    pub objects: usize,
}

/// The process itself comes first, as long as [`LEAST_BYTES`] are left: with less, jobs would do little but
/// spill. Of what is left, three fifths are for tables, an eighth for the store, an eighth for the objects of
/// checkpoints. The rest is for rows in flight, which credit bounds, and for results that are being emitted.
pub fn divide(bytes: u64) -> MemoryDivision {
    let bytes = bytes.saturating_sub(PROCESS_BYTES).max(bytes.min(LEAST_BYTES));
    let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    MemoryDivision { tables: bytes / 5 * 3, store: bytes / 8, objects: bytes / 8 }
}

/// The default memory of a worker: half of that of the machine, or of what its container or service may use.
pub fn default_bytes() -> u64 {
    system_limit_bytes().map_or(FALLBACK_BYTES, |bytes| bytes / SHARE_OF_MACHINE).max(LEAST_BYTES)
}

/// The size of the process from which a job fails for state that stays in memory: half way from the worker's
/// memory to the limit at which it would be killed. **Units**: bytes.
pub fn ceiling(memory_bytes: u64, limit_bytes: u64) -> u64 {
    memory_bytes.midpoint(limit_bytes).max(memory_bytes.max(2 * LEAST_BYTES).saturating_add(EXCESS_BYTES))
}

/// The memory of the machine, or what the container or service of this process may use.
pub fn system_limit_bytes() -> Option<u64> {
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| kibibytes(&text, "MemTotal:"));
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    // Where nothing limits a group, the file has a word, or a number that no machine has.
    let limits = limit_files(&groups).into_iter().filter_map(|file| read(&file)?.trim().parse().ok());
    machine.map(|kibibytes| kibibytes << 10).into_iter().chain(limits).min()
}

/// The memory that this process has now, as the system counts it, if it tells.
pub fn resident_bytes() -> Option<u64> {
    status_bytes("VmRSS:")
}

/// The most memory that this process has ever had, if the system tells.
pub fn peak_bytes() -> Option<u64> {
    status_bytes("VmHWM:")
}

fn status_bytes(name: &str) -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    kibibytes(&status, name).map(|kibibytes| kibibytes << 10)
}

/// The files with the limits of a process, from the text of its `/proc/self/cgroup`: those of its own control
/// group and of all above it. In a container, the own group is the root.
fn limit_files(groups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (root, names): (&str, &[&str]) = match parts.next() {
            // Above `memory.high` (systemd's `MemoryHigh=`) the process is throttled until it nearly stands.
            Some("") => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            Some(kinds) if kinds.split(',').any(|kind| kind == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        let group = Path::new(parts.next().unwrap_or_default().trim_start_matches('/'));
        for group in group.ancestors() {
            files.extend(names.iter().map(|name| Path::new(root).join(group).join(name)));
        }
    }
    files
}

/// A number in the text of one of Linux's files, by its name.
fn kibibytes(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix("kB")?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_the_system_are_read() {
        let text = "MemTotal:       24629660 kB\nMemFree: 1 kB\n";
        assert_eq!(kibibytes(text, "MemTotal:"), Some(24_629_660));
        assert_eq!(kibibytes("nothing\n", "MemTotal:"), None);
        assert!(default_bytes() >= LEAST_BYTES);
    }

    #[test]
    fn smallest_limit_of_all_groups_above_decides() {
        let names = |groups: &str| -> Vec<String> {
            limit_files(groups).iter().map(|file| file.display().to_string()).collect()
        };
        assert_eq!(names("0::/\n"), ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory.high"]);
        assert_eq!(
            names("0::/system.slice/weir.service\n"),
            [
                "/sys/fs/cgroup/system.slice/weir.service/memory.max",
                "/sys/fs/cgroup/system.slice/weir.service/memory.high",
                "/sys/fs/cgroup/system.slice/memory.max",
                "/sys/fs/cgroup/system.slice/memory.high",
                "/sys/fs/cgroup/memory.max",
                "/sys/fs/cgroup/memory.high",
            ]
        );
        assert_eq!(
            names("5:cpu,cpuacct:/a\n4:memory:/a\n"),
            ["/sys/fs/cgroup/memory/a/memory.limit_in_bytes", "/sys/fs/cgroup/memory/memory.limit_in_bytes"]
        );
    }

    #[test]
    fn process_comes_first_unless_too_little_is_left() {
        let divided_mib = [128, 160, 256, 1024].map(|mib| (divide(mib << 20).store * 8) >> 20);
        assert_eq!(divided_mib, [128, 128, 144, 912]);
    }

    #[test]
    fn parts_leave_room_for_the_rest() {
        let MemoryDivision { tables, store, objects } = divide(1 << 30);
        assert!(tables > store + objects && tables + store + objects < 7 << 27);
    }
}

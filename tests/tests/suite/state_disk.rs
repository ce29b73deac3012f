//! A worker's RocksDB under a running job: its options and metrics, a full disk, damaged files, and a long
//! run.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use weir_launcher::wrapped;
use weir_tests::large_state::{self, GROUPS, MEMORY, WINDOWS};
use weir_tests::{Cluster, ClusterOptions, TIMEOUT, command, crash, eventually, files_below, succeed};

/// A cluster without a worker, and where the first one will spill.
fn cluster() -> (Cluster, PathBuf) {
    let cluster = Cluster::with(0, 1, ClusterOptions { memory: Some(MEMORY), ..ClusterOptions::patient() });
    let state = cluster.layout.worker(0, &[], 1).data.join("state");
    (cluster, state)
}

/// Starts a worker and a job, and waits until that has spilled. Returns its id.
fn spill(cluster: &mut Cluster, step: &str, definitions: &[(&str, &str)]) -> String {
    cluster.add_worker(1);
    let file = cluster.layout.directory.join("job.yaml");
    std::fs::write(&file, large_state::job(step)).expect("the directory is ours");
    let id = cluster.submit(&[&file.display().to_string()], definitions);
    eventually("it spills", || cluster.workers[0].metric("rocksdb_live_sst_files_size") > 0.0);
    id
}

fn assert_right(cluster: &Cluster, id: &str, key_count: u64) {
    let deadline = Instant::now() + 3 * TIMEOUT;
    let info =
        cluster.user().until(id, deadline, |info| info.contains("State      FINISHED")).expect("it ends");
    assert_eq!(large_state::right_key_count(&info), key_count, "{info}");
}

/// Whether an event of the job names this cause and the place.
fn is_named(cluster: &Cluster, id: &str, cause: &str) -> bool {
    let events = succeed(cluster.client(&["events", id]));
    events.lines().any(|line| line.contains(cause) && line.contains("worker-1/state"))
}

/// Without counting a hard link again.
fn bytes_below(directory: &Path) -> u64 {
    let files = files_below(directory).into_iter().filter_map(|path| path.metadata().ok());
    BTreeMap::from_iter(files.map(|file| (file.ino(), file.len()))).values().sum()
}

#[test]
fn keys_of_a_job_reach_its_rocksdb_and_the_worker_has_metrics() {
    let cases = [
        ("block.blocksize", "32kb", " block_size=32768"),
        ("block.metadata-blocksize", "8 kb", "metadata_block_size=8192"),
        ("bloom-filter.bits-per-key", "7", "bloomfilter:7"),
        ("compaction.level.max-size-level-base", "8mb", "max_bytes_for_level_base=8388608"),
        ("compaction.level.target-file-size-base", "2mb", "target_file_size_base=2097152"),
        ("compaction.level.use-dynamic-size", "false", "level_compaction_dynamic_level_bytes=false"),
        ("compaction.style", "LEVEL", "compaction_style=kCompactionStyleLevel"),
        ("compression.per.level", "NO_COMPRESSION;SNAPPY_COMPRESSION", "kNoCompression:kLZ4Compression"),
        ("files.open", "77", "max_open_files=77"),
        ("thread.num", "3", "max_background_jobs=3"),
    ];
    let keys = cases.map(|(key, value, _)| (format!("state.backend.rocksdb.{key}"), value));
    let (mut cluster, state) = cluster();
    let id = spill(&mut cluster, GROUPS, &keys.each_ref().map(|(key, value)| (key.as_str(), *value)));
    let files = files_below(&state).into_iter().filter(|path| path.to_string_lossy().contains("OPTIONS-"));
    let options: String = files.filter_map(|path| std::fs::read_to_string(path).ok()).collect();
    for expected in cases.map(|case| case.2).into_iter().chain(["format_version=6", "FileChecksumGenCrc32c"])
    {
        assert!(options.contains(expected), "{expected}: {options}");
    }
    succeed(cluster.client(&["checkpoint", &id]));
    let metric = |name: &str| cluster.workers[0].metric(&format!("weir_worker_rocksdb_{name}"));
    eventually("keys are counted", || metric("estimate_num_keys") > 1000.0);
    assert!(metric("block_cache_usage") > 0.0);
    assert!((1e6..2e7).contains(&metric("block_cache_capacity")), "it is the worker's cache");
    eventually("the job has an account", || {
        ["operator_spilledBytes", "jobMemoryBytes"]
            .iter()
            .all(|name| cluster.workers[0].metric(name) > 1000.0)
    });
}

/// As [`cluster`], but the worker spills to a file system of this size, in a mount namespace of its own.
fn cluster_with_disk(size: &str) -> (Cluster, String) {
    let (mut cluster, state) = cluster();
    std::fs::create_dir_all(&state).expect("the directory is ours");
    let mount = format!(r#"mount -t tmpfs -o size={size} weir "$0" && exec "$@""#);
    let place = state.display().to_string();
    cluster.weir =
        wrapped(&["unshare", "--map-root-user", "--mount", "sh", "-c", &mount, &place], &cluster.weir);
    (cluster, place)
}

#[test]
#[ignore = "make test-long"]
fn job_that_fills_the_disk_fails_alone_and_ends_right_on_a_larger_one() {
    let (mut cluster, _) = cluster_with_disk("128m");
    cluster.add_worker(2);
    let [large_file, small_file] = [("large", WINDOWS), ("small", GROUPS)].map(|(name, step)| {
        let file = cluster.layout.directory.join(format!("{name}.yaml"));
        let text = large_state::job(step).replace("large state", name);
        std::fs::write(&file, text).expect("the directory is ours");
        file.display().to_string()
    });
    let large = cluster.submit(&[&large_file], &[]);
    cluster.wait_for(&large, "full disk, the largest part in `counts`");
    let small = cluster.submit(&[&small_file], &[("events", "2500000"), ("keys", "50000")]);
    cluster.wait_for(&small, "is slowed down by the job `large`");
    cluster.wait_for(&large, "gave up after state-disk in `counts`");
    assert_right(&cluster, &small, 50_000);
    let events = succeed(cluster.client(&["events", &small]));
    assert!(!events.contains("ran again"), "{events}");
    let checkpoint = cluster.checkpoint_of_ended(&large);
    cluster.weir = command(&[]);
    cluster.start_worker(0, 2).expect("it starts on the machine's disk");
    let again = cluster.submit(&[&large_file, "-s", &checkpoint], &[]);
    assert_right(&cluster, &again, large_state::KEY_COUNT);
}

/// The test fills the disk.
fn outlives_full_disk(step: &str) {
    let (mut cluster, place) = cluster_with_disk("2g");
    let id = spill(&mut cluster, step, &[("events", "7500000"), ("keys", "150000"), ("pace", "100000")]);
    let inside = PathBuf::from(format!("/proc/{}/root{place}", cluster.workers[0].id()));
    let (mut ballast, zeros) = (File::create(inside.join("ballast")).expect("it has room"), vec![0; 1 << 20]);
    eventually("the full disk is named", || {
        // Again and again, since the worker frees what it can.
        let full = (0..=2048).find_map(|_| ballast.write_all(&zeros).err());
        assert_eq!(full.map(|error| error.kind()), Some(ErrorKind::StorageFull));
        is_named(&cluster, &id, "No space left on device")
    });
    ballast.set_len(0).expect("it is ours");
    let files = files_below(&inside);
    let is_new = |path: &PathBuf| path.extension() == Some("sst".as_ref()) && !files.contains(path);
    eventually("it spills again", || files_below(&inside).iter().any(is_new));
    assert_right(&cluster, &id, 150_000);
    let events = succeed(cluster.client(&["events", &id]));
    assert!(!events.contains("ran again"), "{events}");
    eventually("the ended job's state is gone", || bytes_below(&inside) == 0);
}

#[test]
#[ignore = "make test-long"]
fn keyed_state_outlives_a_full_disk_without_a_restart() {
    outlives_full_disk(GROUPS);
}

#[test]
#[ignore = "make test-long"]
fn windows_outlive_a_full_disk_without_a_restart() {
    outlives_full_disk(WINDOWS);
}

fn outlives_harm_to_its_files(harm: impl Fn(&Path) -> std::io::Result<()>) {
    let (mut cluster, state) = cluster();
    let id = spill(&mut cluster, GROUPS, &[("events", "5000000"), ("keys", "100000"), ("pace", "100000")]);
    succeed(cluster.client(&["checkpoint", &id]));
    // Again and again, since a compaction may just have replaced the files.
    eventually("the damage is named", || {
        let is_named = is_named(&cluster, &id, "is damaged");
        let files = files_below(&state).into_iter().filter(|path| path.extension() == Some("sst".as_ref()));
        files.filter(|_| !is_named).for_each(|path| _ = harm(&path));
        is_named
    });
    assert_right(&cluster, &id, 100_000);
}

#[test]
#[ignore = "make test-long"]
fn damaged_sst_file_is_named_and_loses_nothing() {
    outlives_harm_to_its_files(|path| {
        let file = File::options().write(true).open(path)?;
        file.write_all_at(&[0xa5; 64], file.metadata()?.len() / 2)
    });
}

#[test]
#[ignore = "make test-long"]
fn deleted_sst_file_is_named_and_loses_nothing() {
    outlives_harm_to_its_files(|path| std::fs::remove_file(path));
}

/// Every key is new. The TTL covers 108,000 of them, and the run 17 TTLs.
#[test]
#[ignore = "make test-long"]
fn memory_disk_and_descriptors_stay_flat_under_a_ttl() {
    let (mut cluster, state) = cluster();
    let size = [("events", "30000000"), ("keys", "1000000007")];
    let id = spill(&mut cluster, &format!("{GROUPS}, state_ttl: 3 min"), &size);
    let (worker, begun, mut early, mut late) = (&cluster.workers[0], Instant::now(), Vec::new(), Vec::new());
    let count =
        |of: &str| std::fs::read_dir(format!("/proc/{}/{of}", worker.id())).map_or(0, Iterator::count);
    loop {
        let info = succeed(cluster.client(&["info", &id]));
        if info.contains("State      FINISHED") {
            break;
        }
        assert!(!info.contains("State      FAILED") && begun.elapsed() < 5 * TIMEOUT, "{info}");
        let stored = bytes_below(&cluster.layout.coordinator(0).data);
        // Two fifths of the input, not of the time: a slow start would hold no full compaction. What grows
        // with the input is two and a half times as large at the end.
        let samples = if crash::count(&info, "Records") < 720_000 { &mut early } else { &mut late };
        samples.push([worker.peak_memory_mib(), bytes_below(&state), stored, count("fd") as u64]);
        std::thread::sleep(Duration::from_millis(500));
    }
    let bounds = [("memory", 120), ("disk", 170), ("checkpoints", 170), ("descriptors", 150)];
    for (at, (what, percent)) in bounds.into_iter().enumerate() {
        let [early, late] = [&early, &late].map(|part| part.iter().map(|of| of[at]).max().unwrap_or(0));
        assert!(early > 0 && late > 0 && late * 100 <= early * percent, "{what}: {early}, then {late}");
    }
}

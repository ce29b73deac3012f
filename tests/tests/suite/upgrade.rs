//! A rolling upgrade with real processes: workers, then coordinators, one at a time, while jobs run. And
//! what each release in `testdata/upgrade` accepted and has written.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use tempfile::TempDir;
use weir_testkit::python::output_of;
use weir_tests::{
    Client, Cluster, DROP_BAD_RECORDS, Process, TIMEOUT, command, defining, difference, fail, files_below,
    golden_totals, query_delta, root, succeed,
};

/// The newest directory of `testdata/upgrade`.
const RELEASE_BEFORE: &str = "87fd1cb7";

const AT_BAD_RECORD: &str = "met a bad record";
const BUDGET_FLAG: &str = "-D dead-letters.budget.share=100%";

/// Runs for forty seconds. On a very busy machine a job may end before its turn comes.
const PACED: [(&str, &str); 4] = [
    ("events", "1000000"),
    ("rate", "1000"),
    ("pace", "25000"),
    ("execution.checkpointing.interval", "500 ms"),
];

/// A job, and the checkpoints that it was restored from.
struct Job {
    id: String,
    restored: BTreeSet<String>,
}

impl Job {
    fn submit(cluster: &Cluster) -> Job {
        let id = cluster.submit(&["examples/nexmark/q5.yaml", "-p", "1"], &PACED);
        Job { id, restored: BTreeSet::new() }
    }

    /// Waits until it runs or has ended, and remembers whether it was restored.
    fn until_running(&mut self, cluster: &Cluster) {
        let is_running =
            |info: &str| info.contains("State      RUNNING") || info.contains("State      FINISHED");
        let info = cluster.user().until(&self.id, Instant::now() + TIMEOUT, is_running).expect("it runs");
        self.restored.extend(info.lines().find(|line| line.starts_with("Restored")).map(str::to_owned));
    }
}

/// The id of a worker and whether it has jobs, from the line that `weir worker list` has for it.
fn has_jobs(cluster: &Cluster, worker: &str) -> bool {
    let list = cluster.user().run(&["worker", "list"]).expect("an answer");
    let line =
        list.lines().find(|line| line.starts_with(worker)).unwrap_or_else(|| panic!("{worker}:\n{list}"));
    line.split_whitespace().nth(6).expect("its jobs") != "-"
}

#[test]
#[ignore = "make test-long"]
fn each_job_moves_once_when_workers_and_coordinators_are_replaced() {
    let mut cluster = Cluster::replicated(3, 1);
    let mut jobs = [Job::submit(&cluster), Job::submit(&cluster)];
    jobs.iter_mut().for_each(|job| job.until_running(&cluster));
    let id = |cluster: &Cluster, index: usize| {
        cluster.workers[index].first_line.split(' ').nth(1).expect("its id").to_owned()
    };
    // The one that has no job is the first, so that the next job moves to a worker that has had its turn.
    let mut order = [0, 1, 2];
    order.sort_by_key(|index| has_jobs(&cluster, &id(&cluster, *index)));
    for (turn, index) in order.into_iter().enumerate() {
        if turn == 1 {
            let drained = cluster.user().run(&["worker", "drain", &id(&cluster, index)]);
            assert!(drained.as_ref().is_ok_and(|text| text.contains("no tasks are left")), "{drained:?}");
        }
        // The others drain themselves.
        cluster.restart_worker(index, 1);
        jobs.iter_mut().for_each(|job| job.until_running(&cluster));
    }
    let leader = cluster.leader();
    for index in [(leader + 1) % 3, (leader + 2) % 3, leader] {
        cluster.restart(index);
        cluster.until_up(3);
        jobs.iter_mut().for_each(|job| job.until_running(&cluster));
    }
    assert!(jobs.iter().any(|job| !job.restored.is_empty()), "a job has moved");
    for job in jobs {
        let is_over = |info: &str| info.contains("State      FINISHED");
        let info = cluster.user().until(&job.id, Instant::now() + TIMEOUT, is_over).expect("it ends");
        assert!(!info.contains("Restarts") && job.restored.len() <= 1, "{:?}:\n{info}", job.restored);
        for total in golden_totals("q5") {
            assert!(info.contains(&total), "{total}:\n{info}");
        }
    }
}

/// Unpacks an archive of `testdata/upgrade`.
pub fn unpacked(archive: &Path) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let mut unpack = Command::new("tar");
    unpack.arg("-xmf").arg(root().join("testdata/upgrade").join(archive)).arg("-C").arg(directory.path());
    assert!(unpack.status().expect("tar runs").success(), "{}", archive.display());
    directory
}

/// The recorded files of all releases whose names end like this.
pub fn recorded(endings: &[&str]) -> Vec<PathBuf> {
    let mut files = files_below(&root().join("testdata/upgrade"));
    files.retain(|path| endings.iter().any(|ending| path.to_string_lossy().ends_with(ending)));
    assert!(!files.is_empty(), "no release has {endings:?}");
    files.sort();
    files
}

fn command_in(directory: &Path, arguments: &[&str]) -> Command {
    let mut command = command(arguments);
    command.current_dir(directory);
    command
}

/// Starts a coordinator and a worker in `directory`, the former with these arguments.
fn cluster_in(directory: &Path, arguments: &[&str]) -> (Client, [Process; 2]) {
    cluster_with(coordinator_in(directory, arguments), directory)
}

fn coordinator_in(directory: &Path, arguments: &[&str]) -> Command {
    let coordinator = ["coordinator", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"];
    command_in(directory, &[&coordinator, arguments].concat())
}

fn cluster_with(coordinator: Command, directory: &Path) -> (Client, [Process; 2]) {
    let coordinator = Process::start(coordinator);
    let address = coordinator.address();
    let worker = ["worker", "--coordinator", &address, "--slots", "2", "--data-dir", "worker"];
    let worker = Process::start(command_in(directory, &worker));
    (Client::new(address), [worker, coordinator])
}

/// Whether a restored job has finished, or has failed at one of the bad records in the recorded inputs.
fn has_ended(info: &str) -> bool {
    info.contains("State      FINISHED") || info.contains("State      FAILED") && info.contains(AT_BAD_RECORD)
}

/// Returns `weir info` of the job that such a cluster finds, when it has ended.
fn goes_on(directory: &Path, arguments: &[&str]) -> String {
    let (user, _processes) = cluster_in(directory, arguments);
    let list = user.run(&["list"]).expect("an answer");
    let is_id = |word: &&str| word.len() == 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let job = list.split_whitespace().find(is_id).unwrap_or_else(|| panic!("no job:\n{list}"));
    let info = user.until(job, Instant::now() + TIMEOUT, has_ended).unwrap_or_else(|error| panic!("{error}"));
    assert!(info.contains("Restored   from"), "{info}");
    info
}

fn q5_goes_on(archive: &str, arguments: &[&str]) {
    let (data, directory) = (unpacked(Path::new(archive)), tempfile::tempdir().expect("a directory"));
    let data = data.path().display().to_string();
    let info = goes_on(directory.path(), &[&["--data-dir", &data], arguments].concat());
    for total in golden_totals("q5") {
        assert!(info.contains(&total), "{total}:\n{info}");
    }
}

/// Metadata, manifests and state of 0.1 are read as they were written.
#[test]
fn job_of_0_1_goes_on_from_its_files() {
    q5_goes_on("0.1.0/files.tar.gz", &[]);
}

/// The same with the log that several coordinators keep.
#[test]
fn job_of_0_1_goes_on_from_its_replicated_log() {
    q5_goes_on("0.1.0/log.tar.gz", &["--id", "1", "--peers", "1=127.0.0.1:1"]);
}

/// The sorted lines that each sink has published below `out`, by the name of its file or directory.
fn results(out: &Path) -> BTreeMap<String, Vec<String>> {
    let mut results = BTreeMap::<String, Vec<String>>::new();
    for file in files_below(out) {
        let name = file.strip_prefix(out).expect("it is below").to_string_lossy().into_owned();
        let sink = name.split('/').next().expect("a name").to_owned();
        let table = out.join(&sink);
        if table.join("_delta_log").exists() {
            let rows = || query_delta(&table, "SELECT * FROM t").lines().map(str::to_owned).collect();
            results.entry(sink).or_insert_with(rows);
        } else if !name.split('/').any(|part| part.starts_with('.')) {
            let text = std::fs::read_to_string(&file).expect("text");
            results.entry(sink).or_default().extend(text.lines().map(str::to_owned));
        }
    }
    results.values_mut().for_each(|lines| lines.sort());
    results
}

/// The archives of recorded runs that meet the condition.
fn jobs_where(is_wanted: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let mut archives = recorded(&[".yaml.tar.xz", ".sql.tar.xz"]);
    archives.retain(|archive| is_wanted(archive));
    assert!(!archives.is_empty(), "no recorded job meets the condition");
    archives
}

fn is_of_release_before(archive: &Path) -> bool {
    archive.parent().is_some_and(|release| release.ends_with(RELEASE_BEFORE))
}

/// Whether this job was recorded with more state than memory.
pub fn has_spilled(archive: &Path) -> bool {
    archive.ends_with("spilled.sql.tar.xz") || archive.ends_with("native.sql.tar.xz")
}

/// Lets `finish` continue a run of each of these jobs, given its directory and the job's file. The results
/// must be those that the release had without an interruption.
fn check_recorded_jobs(archives: Vec<PathBuf>, run: &str, finish: impl Fn(&Path, &str)) {
    let mut wrong = Vec::new();
    for archive in archives {
        let directory = unpacked(&archive);
        let name = archive.file_name().expect("a name").to_string_lossy();
        finish(&directory.path().join(run), &format!("../{}", name.trim_end_matches(".tar.xz")));
        let [found, expected] = [run, "straight"].map(|run| results(&directory.path().join(run).join("out")));
        assert!(!expected.is_empty() && found.keys().eq(expected.keys()), "{:?}", found.keys());
        for (sink, lines) in &found {
            let difference = difference(lines, &expected[sink]).err();
            wrong.extend(difference.map(|difference| format!("{archive:?}, {sink}: {difference}")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Runs a job to its end from the newest manifest in its directory.
fn start_from_manifest(directory: &Path, job: &str, parallelism: &str) {
    let manifests = files_below(directory).into_iter().filter(|path| path.ends_with("manifest"));
    let newest = manifests.max().expect("a manifest");
    start_from(directory, job, &newest.parent().expect("its directory").display().to_string(), parallelism);
}

fn start_from(directory: &Path, job: &str, from: &str, parallelism: &str) {
    let run: &[&str] = if job.ends_with(".sql") { &["sql", "-f", job] } else { &["local", "run", job] };
    let command = command_in(directory, &[run, &["-s", from, "-p", parallelism]].concat());
    // The output is named as in `scripts/record-release`. The recorded inputs have bad records.
    succeed(defining(command, &[("out", "/proc/self/cwd/out"), ("rate", "0"), DROP_BAD_RECORDS]));
}

fn go_on_from_coordinator_directory(archives: Vec<PathBuf>) {
    check_recorded_jobs(archives, "killed", |directory, job| {
        let info = goes_on(directory, &["--data-dir", "coordinator"]);
        if info.contains(AT_BAD_RECORD) {
            let from = info.lines().find_map(|line| line.strip_prefix("Resume     start the job with -s "));
            start_from(directory, job, from.unwrap_or_else(|| panic!("no checkpoint:\n{info}")), "2");
        }
    });
}

fn start_from_manifests(archives: Vec<PathBuf>, run: &str, parallelism: &str) {
    check_recorded_jobs(archives, run, |directory, job| start_from_manifest(directory, job, parallelism));
}

#[test]
fn killed_jobs_of_the_release_before_go_on_from_the_directory_of_their_coordinator() {
    go_on_from_coordinator_directory(jobs_where(|job| is_of_release_before(job) && !has_spilled(job)));
}

/// At their recorded rate, the jobs that have spilled would run for eight minutes.
#[test]
#[ignore = "make test-long"]
fn killed_jobs_of_earlier_releases_go_on_from_the_directory_of_their_coordinator() {
    go_on_from_coordinator_directory(jobs_where(|job| !is_of_release_before(job) && !has_spilled(job)));
}

#[test]
#[ignore = "make test-long"]
fn checkpoints_of_each_release_start_a_job_with_fewer_subtasks() {
    start_from_manifests(jobs_where(|_| true), "killed", "1");
}

#[test]
fn sst_files_and_layers_of_the_release_before_start_a_job() {
    start_from_manifests(jobs_where(|job| is_of_release_before(job) && has_spilled(job)), "killed", "2");
}

/// With as many subtasks each takes a whole generation, and with more a part of one.
#[test]
#[ignore = "make test-long"]
fn recorded_sst_files_and_layers_start_a_job_with_as_many_subtasks_and_with_more() {
    for parallelism in ["2", "3"] {
        start_from_manifests(recorded(&["native.sql.tar.xz"]), "killed", parallelism);
    }
}

#[test]
fn savepoints_of_each_release_start_a_job_with_more_subtasks() {
    start_from_manifests(jobs_where(|job| !has_spilled(job)), "stopped", "3");
}

#[test]
#[ignore = "make test-long"]
fn large_savepoints_of_each_release_start_a_job_with_more_subtasks() {
    start_from_manifests(jobs_where(has_spilled), "stopped", "3");
}

#[test]
fn tokens_and_catalog_of_each_release_still_hold() {
    for archive in recorded(&["cluster.tar.xz"]) {
        let directory = unpacked(&archive);
        let (user, _processes) = cluster_in(directory.path(), &["--data-dir", "coordinator"]);
        let holder = |name: &str, arguments: &[&str]| {
            let mut command = user.command(arguments);
            command.arg("--token-file").arg(directory.path().join(name));
            command
        };
        let query = ["sql", "-e", "SELECT * FROM cluster.default.last_order"];
        assert!(succeed(holder("admin", &query)).contains("twice is 20"));
        assert!(succeed(holder("admin", &["token", "list"])).contains("fraud-*"));
        assert!(succeed(holder("viewer", &["list"])).contains("FINISHED"));
        assert!(!succeed(holder("team", &["list"])).contains("FINISHED"), "the query is not one of its jobs");
        assert!(fail(holder("viewer", &query)).contains("operator"));
        for refused in [holder("revoked", &["list"]), holder("expired", &["list"]), user.command(&["list"])] {
            assert!(fail(refused).contains("token"));
        }
    }
}

/// A cluster on a directory of `named.tar.xz`.
struct NamedJobCluster {
    directory: PathBuf,
    user: Client,
    _processes: [Process; 2],
}

impl NamedJobCluster {
    /// With the name of a site, it has the recorded standby bucket.
    fn start(directory: PathBuf, site: Option<&str>) -> NamedJobCluster {
        let arguments = ["--data-dir", "coordinator", "--checkpoint-dir", "/proc/self/cwd/checkpoints"];
        let mut coordinator = coordinator_in(&directory, &arguments);
        coordinator.envs(site.map(|site| ("WEIR_STANDBY", format!("site={site};dir=/proc/self/cwd/bucket"))));
        let (user, _processes) = cluster_with(coordinator, &directory);
        NamedJobCluster { directory, user, _processes }
    }

    fn run(&self, line: &str) -> String {
        let mut command = self.user.command(&Vec::from_iter(line.split(' ')));
        command.current_dir(&self.directory);
        succeed(command)
    }

    /// Lets the three jobs of the site end. Each must have the rows of the uninterrupted run.
    fn finish_jobs(&self) {
        let apply = |name: &str, flags: &str| {
            let output = format!("/proc/self/cwd/out/{name}");
            self.run(&format!("apply -f ../totals.sql --name {name} -D out={output} {flags}"))
        };
        let revision = self.run("history running --revision 1");
        assert!(revision.contains("INSERT INTO `totals`"), "{revision}");
        // A script whose plan has changed would restart its job after the upgrade.
        assert!(apply("suspended", "-D rate=150 --dry-run").contains("'suspended' is unchanged"));
        self.run("resume suspended");
        let with_budget = format!("-D rate=0 {BUDGET_FLAG}");
        assert!(apply("deleted", &with_budget).contains("Revision 3 of 'deleted' is accepted"));
        for name in ["running", "suspended"] {
            let info = self.user.until(name, Instant::now() + TIMEOUT, has_ended).expect("it ends");
            assert!(info.contains("Restored   from") && info.contains(AT_BAD_RECORD), "{info}");
            apply(name, &with_budget);
        }
        for name in ["running", "suspended", "deleted"] {
            self.ends_as_if_uninterrupted(name);
        }
    }

    fn ends_as_if_uninterrupted(&self, name: &str) {
        let expected = results(&self.directory.join("../straight/out"));
        assert_eq!(expected.len(), 2);
        let is_over = |info: &str| info.contains("State      FINISHED");
        let info = self.user.until(name, Instant::now() + TIMEOUT, is_over).expect("it ends");
        assert!(info.contains("Restored   from"), "{info}");
        assert_eq!(results(&self.directory.join("out").join(name)), expected, "{name}");
    }
}

#[test]
fn named_jobs_of_each_release_go_on_whether_running_suspended_or_deleted() {
    for archive in recorded(&["named.tar.xz"]) {
        let directory = unpacked(&archive);
        NamedJobCluster::start(directory.path().join("site"), Some("east")).finish_jobs();
    }
}

#[test]
fn named_jobs_of_each_release_are_promoted_from_its_standby_bucket() {
    for archive in recorded(&["named.tar.xz"]) {
        let directory = unpacked(&archive);
        let site = directory.path().join("site");
        for lost in ["coordinator", "checkpoints"] {
            std::fs::remove_dir_all(site.join(lost)).expect("the directory is ours");
        }
        let standby = NamedJobCluster::start(site, Some("west"));
        // The recorded copy has all that was published, but a sink without any file cannot prove that.
        standby.run("standby promote --yes --allow-duplicates");
        standby.finish_jobs();
    }
}

/// The manual's advice for a job that is to get the corrections of this release.
#[test]
fn changed_timeout_makes_a_revision_that_keeps_the_state_of_each_release() {
    for archive in recorded(&["named.tar.xz"]) {
        let directory = unpacked(&archive);
        let script = std::fs::read_to_string(directory.path().join("totals.sql")).expect("it is recorded");
        let script = format!("SET 'execution.checkpointing.timeout' = '11 min';\n{script}");
        std::fs::write(directory.path().join("totals.sql"), script).expect("the directory is ours");
        let cluster = NamedJobCluster::start(directory.path().join("site"), Some("east"));
        let apply = "apply -f ../totals.sql --name suspended -D out=/proc/self/cwd/out/suspended -D rate=150";
        let said = cluster.run(&format!("{apply} {BUDGET_FLAG}"));
        assert!(said.contains("of 'suspended' is accepted"), "{said}");
        cluster.ends_as_if_uninterrupted("suspended");
    }
}

/// Only with its recorded key does the cluster seal the same secret to the same text, and open it.
#[test]
fn sealed_secret_of_each_release_is_recognised_and_opened() {
    for archive in recorded(&["named.tar.xz"]) {
        let directory = unpacked(&archive);
        let cluster = NamedJobCluster::start(directory.path().join("sealed"), None);
        for (secret, answer) in [("open-sesame", "is unchanged"), ("another", "would be revision 2")] {
            let said = cluster.run(&format!("apply -f ../sealed.sql -D secret={secret} --dry-run"));
            assert!(said.contains(answer), "{said}");
        }
        assert!(cluster.run("resume sealed").contains("Revision 1 runs"));
    }
}

/// Lets a script continue the runs in these archives, and compare their results.
fn check_by_script(script: &str, archive_name: &str) {
    let python = output_of(&mut Command::new(root().join("scripts/python-readers")));
    for archive in recorded(&[archive_name]) {
        let mut check = Command::new(python.trim_end());
        check.arg("-B").arg(root().join(script)).arg("check");
        output_of(check.arg(weir_tests::weir()).arg(archive));
    }
}

/// A recorded database needs PostgreSQL 18.
#[test]
#[ignore = "make test-long"]
fn jobs_of_each_release_go_on_in_their_database_and_lake() {
    check_by_script("scripts/release-tables", "tables.tar.xz");
}

#[test]
#[ignore = "make test-long"]
fn jobs_of_each_release_go_on_with_mysql_kinesis_dynamodb_opensearch_and_iceberg() {
    check_by_script("scripts/release-connectors", "connectors.tar.xz");
}

#[test]
fn pushed_rows_of_each_release_count_once_and_keep_their_replies() {
    check_by_script("scripts/release-push", "push.tar.xz");
}

/// The recorded job names the broker's port, so two runs of this test cannot overlap.
#[test]
#[ignore = "make test-long"]
fn messages_in_the_mqtt_sessions_of_each_release_count_once() {
    check_by_script("scripts/release-mqtt", "mqtt.tar.xz");
}

#[test]
#[ignore = "make test-long"]
fn job_of_each_release_is_rewound_to_the_cut_that_it_has_kept() {
    check_by_script("scripts/release-rewind", "rewind.tar.xz");
}

#[test]
#[ignore = "make test-long"]
fn pyflink_program_of_each_release_goes_on_with_its_pickles_and_with_new_ones() {
    check_by_script("scripts/release-pyflink", "pyflink.tar.xz");
}

/// With `--help` at its end, a command parses its flags and does nothing.
#[test]
fn commands_and_flags_of_each_release_are_accepted() {
    let texts = recorded(&["commands.txt"]).into_iter().map(std::fs::read_to_string);
    let text = texts.collect::<Result<String, _>>().expect("text");
    for line in BTreeSet::from_iter(text.lines()) {
        succeed(command(&line.split(' ').chain(["--help"]).collect::<Vec<_>>()));
    }
}

/// Values for the parameters that example jobs require. Planning opens none of them.
const PARAMETERS: [(&str, &str); 11] = [
    ("depots", "depots.jsonl"),
    ("input", "in.jsonl"),
    ("output", "out.csv"),
    ("late_output", "late.csv"),
    ("data", "/data"),
    ("brokers", "127.0.0.1:1"),
    ("redis", "redis://127.0.0.1:1/0"),
    ("archive", "s3://bucket/archive"),
    ("start", "2024-01-01T00:00:00Z"),
    ("trucks", "10"),
    ("speedup", "0"),
];

/// One of the examples sets every configuration key of its release.
#[test]
fn example_jobs_of_each_release_are_planned() {
    let catalog = weir::Engine::default().catalog();
    for archive in recorded(&["examples.tar.xz"]) {
        let directory = unpacked(&archive);
        let files = files_below(directory.path());
        assert!(files.len() > 1, "{archive:?}");
        for file in files {
            let text = std::fs::read_to_string(&file).expect("text");
            let is_sql = file.extension().is_some_and(|extension| extension == "sql");
            let is_required = |name: &str| is_sql || text.contains(&format!("  {name}: null"));
            let required = PARAMETERS.into_iter().filter(|(name, _)| is_required(name));
            let given = required.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
            let problems = if is_sql {
                weir_sql::Session::new().prepare(&text, &given, &catalog).err().map(|all| format!("{all:?}"))
            } else {
                let document = weir_graph::document::read(&text, &given, "example");
                let plan = document.and_then(|document| weir_graph::plan::plan(&document.job, &catalog));
                plan.err().map(|all| format!("{all:?}"))
            };
            assert_eq!(problems, None, "{archive:?}: {:?}", file.file_name());
        }
    }
}

//! Two clusters with a standby bucket, commanded as the run book says. The chaos scenario with two sites has
//! Kafka and a store for each.

#![allow(clippy::unwrap_used, reason = "the helpers of tests")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use weir_testkit::S3Server;
use weir_testkit::s3_server::{ACCESS_KEY, BUCKET, SECRET_KEY};
use weir_tests::{Cluster, ClusterOptions, eventually, files_below, run};

use crate::webhooks::Webhook;

/// Every second row repeats an early id, which only the state holds back.
const JOB: &str = "
name: orders
config: {execution.checkpointing.interval: 200 ms, execution.checkpointing.dir: HERE/own}
operators:
  - uid: gen
    kind: datagen
    parallelism: 1
    rate: 400
    schema: [n BIGINT]
    fields: {n: {kind: sequence, start: 0, end: 9999999}}
  - {uid: at, kind: watermark, input: gen, column: t, time: from_epoch_millis(n), max_out_of_orderness: 0s}
  - {uid: keys, kind: project, input: at, columns: [t, n / (2 + n % 2 * 6) AS id]}
  - {uid: firsts, kind: first_by_key, input: keys, key: [id], processing_time: true}
  - {uid: ids, kind: project, input: firsts, columns: [id]}
  - {uid: out, kind: file_sink, input: ids, path: HERE/out, format: csv, header: false}
";

/// One cluster. Its commands run in the directory that the sites share.
pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    here: PathBuf,
}

impl Site {
    /// With the directory `copies` as its standby bucket.
    pub(crate) fn new(name: &str, here: &Path) -> Site {
        let standby = format!("site={name};dir={}/copies;oldest-release=0.3", here.display());
        Site::with(&[("WEIR_STANDBY", &standby), ("WEIR_HTTP_SINK_NETWORKS", "127.0.0.1")], here)
    }

    fn with(environment: &[(&str, &str)], here: &Path) -> Site {
        fs::write(here.join("orders.yaml"), JOB.replace("HERE", here.to_str().unwrap())).unwrap();
        let environment = environment.iter().map(|(name, of)| (name.to_string(), of.to_string())).collect();
        let cluster = Cluster::with(1, 2, ClusterOptions { environment, ..ClusterOptions::patient() });
        Site { cluster, here: here.to_owned() }
    }

    /// Whether a command succeeds, and all that it prints.
    fn run(&self, line: &str) -> (bool, String) {
        let mut command = weir_tests::command(&Vec::from_iter(line.split(' ')));
        command.args(["-m", &self.cluster.layout.addresses[0]]).current_dir(&self.here);
        let output = run(command);
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[track_caller]
    pub(crate) fn says(&self, line: &str, wanted: &str) -> String {
        let (is_done, text) = self.run(line);
        assert!(is_done && text.contains(wanted), "weir {line}\n{text}");
        text
    }

    #[track_caller]
    pub(crate) fn refuses(&self, line: &str, wanted: &str) {
        let (is_done, text) = self.run(line);
        assert!(!is_done && text.contains(wanted), "weir {line}\n{text}");
    }

    pub(crate) fn until(&self, line: &str, wanted: &str) {
        eventually(wanted, || self.run(line).1.contains(wanted));
    }

    #[track_caller]
    pub(crate) fn suspend_and_copy(&self) {
        self.says("suspend orders", "suspended");
        self.says("standby status --wait 30s", "not running");
    }

    fn metric(&self, name: &str) -> f64 {
        self.cluster.coordinators[0].metric(name)
    }

    fn files(&self, directory: &str) -> Vec<PathBuf> {
        files_below(&self.here.join(directory))
    }

    /// How often each id is published.
    fn counts(&self) -> BTreeMap<usize, usize> {
        let (mut counts, mut files) = (BTreeMap::new(), [self.files("out"), self.files("mirror")].concat());
        files.retain(|path| !path.strip_prefix(&self.here).unwrap().to_str().unwrap().contains("/."));
        let text: String = files.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
        text.lines().for_each(|id| *counts.entry(id.parse().unwrap()).or_default() += 1);
        counts
    }

    fn publishes_more(&self) {
        let before = self.counts().len();
        eventually("more rows", || self.counts().len() > before + 150);
    }

    #[track_caller]
    fn has_each_row_once(&self) {
        let counts = self.counts();
        assert_eq!(counts, (0..counts.len()).map(|id| (id, 1)).collect());
    }
}

fn state_object(files: Vec<PathBuf>) -> PathBuf {
    files.into_iter().find(|path| path.to_str().unwrap().contains("/data/")).unwrap()
}

#[test]
fn job_moves_to_the_standby_and_back_with_each_row_once() {
    let here = TempDir::new().unwrap();
    let [east, west] = ["east", "west"].map(|name| Site::new(name, here.path()));
    east.says("apply -f orders.yaml", "Revision 1 runs");
    east.says("apply -f orders.yaml -D execution.checkpointing.timeout=5min", "Revision 2 runs");
    east.says("rescale orders -p 2", "");
    east.publishes_more();
    east.suspend_and_copy();
    eventually("old copies are deleted", || {
        ["copies/copies", "copies/runs"].map(|of| east.files(of).len()) == [1, 1]
    });
    west.refuses("apply -f orders.yaml", "site 'east' holds this job");
    west.says("standby promote --dry-run", "stays suspended");
    west.refuses("standby promote", "pass --yes");
    west.refuses("standby promote --yes --replace nowhere:1=west:1", "no job to promote has 'nowhere:1'");
    assert_eq!(east.files("copies/claims").len(), 1);

    let left = east.files("own").len();
    west.says("standby promote --yes", "2 of 'orders': suspended");
    west.says("standby promote --yes", "at this site already");
    west.says("audit", "promote");
    east.until("history orders", "site 'west' was promoted");
    east.refuses("resume orders", "site 'west' was promoted");
    east.refuses("apply -f orders.yaml --fresh", "site 'west' was promoted");
    west.says("resume orders", "Revision 2 runs");
    eventually("the rescale holds", || west.metric("taskSlotsAvailable") == 0.0);
    west.says("rollback orders", "Revision 3 runs");
    west.publishes_more();
    west.suspend_and_copy();
    assert_eq!(east.files("own").len(), left, "the standby has checkpoints of its own");

    east.says("standby promote --yes", "3 of 'orders': suspended");
    east.says("resume orders", "Revision 3 runs");
    east.publishes_more();
    east.says("delete --purge orders", "removed");
    east.has_each_row_once();
    assert_eq!((east.files("copies").len(), east.files("own").len()), (4, 0), "only the claims stay");
    west.refuses("standby promote --yes", "has no jobs");
    east.says("apply -f orders.yaml", "Revision 1 runs");
    east.says("standby status --wait 30s", "orders");
}

#[test]
fn feature_level_stays_until_all_sites_are_said_to_be_upgraded() {
    for (keys, shown) in
        [("", "Feature level 0.3 (a standby site"), (";oldest-release=0.4", "Feature level 0.4")]
    {
        let here = TempDir::new().unwrap();
        let standby = format!("site=east;dir={}/copies{keys}", here.path().display());
        Site::with(&[("WEIR_STANDBY", &standby)], here.path()).says("worker list", shown);
    }
}

#[test]
fn site_gives_way_when_it_comes_back_and_while_it_runs() {
    let here = TempDir::new().unwrap();
    let [mut east, west] = ["east", "west"].map(|name| Site::new(name, here.path()));
    east.says("apply -f orders.yaml", "Revision 1 runs");
    east.publishes_more();
    east.says("standby status --wait 30s", "orders");
    east.cluster.without_coordinator(|_| {
        west.says("standby promote --yes --allow-duplicates", "replays what was read");
    });
    east.until("info orders", "site-fenced");
    east.says("standby status", "orders     west");
    west.publishes_more();
    west.says("standby status --wait 30s", "orders");

    east.says("standby promote --yes --allow-duplicates", "from site 'west'");
    west.until("history orders", "'orders': suspended");
    west.says("info orders", "site 'east' was promoted");
    east.publishes_more();
    east.suspend_and_copy();
    west.says("delete --purge orders", "removed");
    west.says("standby promote --dry-run", "at which the job has stopped");
    let counts = east.counts();
    assert!(counts.keys().copied().eq(0..counts.len()) && (0..150).all(|id| counts[&id] == 1), "{counts:?}");
}

#[test]
fn damaged_state_is_refused_before_anything_changes() {
    let here = TempDir::new().unwrap();
    let [mut east, west] = ["east", "west"].map(|name| Site::new(name, here.path()));
    east.says("apply -f orders.yaml -D execution.checkpointing.data-inline-threshold=0", "Revision 1 runs");
    east.says("standby status --wait 30s", "orders");
    fs::rename(here.path().join("copies"), here.path().join("lost")).unwrap();
    west.until("standby status", "orders     east");
    east.says("savepoint orders saved", "");
    let saved = state_object(east.files("saved"));
    let directory = saved.ancestors().nth(2).unwrap().display();
    east.says(&format!("run --check --allow-duplicates -s {directory} orders.yaml"), "firsts");
    fs::remove_file(&saved).unwrap();
    east.refuses(
        &format!("run --check --allow-duplicates -s {directory} orders.yaml"),
        "checkpoint-not-found",
    );
    east.refuses(&format!("apply --dry-run -s {directory} -f orders.yaml"), "checkpoint-not-found");

    east.suspend_and_copy();
    let mut objects = east.files("copies/objects");
    objects.retain(|path| path.to_str().unwrap().contains("/data/"));
    east.cluster.without_coordinator(|_| {
        objects.retain(|path| path.exists());
        objects.iter().for_each(|path| fs::write(path, vec![0; fs::read(path).unwrap().len()]).unwrap());
        west.refuses("standby promote --yes", "checkpoint-checksum");
        west.refuses("standby promote --dry-run", "checkpoint-checksum");
        objects.iter().for_each(|path| fs::remove_file(path).unwrap());
        west.refuses("standby promote --dry-run", "its copy lacks");
    });
    assert_eq!(east.files("copies/claims").len(), 1);
    east.says("standby status --wait 30s", "not running");
    west.says("standby promote --dry-run", "stays suspended");
}

#[test]
fn sink_without_a_fence_needs_consent_unless_the_job_has_stopped() {
    let here = TempDir::new().unwrap();
    let [east, west] = ["east", "west"].map(|name| Site::new(name, here.path()));
    let file = here.path().join("orders.yaml");
    let hook = format!(
        "  - {{uid: none, kind: filter, input: ids, predicate: id < 0}}
  - {{uid: hook, kind: http_sink, input: none, url: 'http://{}/', body: {{text: x}}}}",
        weir_launcher::reserved_address()
    );
    fs::write(&file, fs::read_to_string(&file).unwrap() + &hook).unwrap();
    east.says("apply -f orders.yaml", "Revision 1 runs");
    east.says("standby status --wait 30s", "orders");
    west.refuses("standby promote --yes --allow-duplicates", "--allow-unfenced accepts");
    west.refuses("standby promote --yes --allow-unfenced", "--allow-duplicates accepts");
    east.suspend_and_copy();
    west.says("standby promote --yes", "hook (http_sink, not fenced)");
}

#[test]
fn sink_at_another_address_may_be_a_replica_that_lacks_rows() {
    let here = TempDir::new().unwrap();
    let [east, west] = ["east", "west"].map(|name| Site::new(name, here.path()));
    east.says("apply -f orders.yaml", "Revision 1 runs");
    east.publishes_more();
    east.suspend_and_copy();
    std::os::unix::fs::symlink("out", here.path().join("replica")).unwrap();
    let promote = format!("standby promote --yes --replace {0}/out={0}/replica", here.path().display());
    west.refuses(&promote, "--allow-missing accepts");
    west.says(&format!("{promote} --allow-missing"), "may be a replica that lags");
}

#[test]
#[ignore = "make test-long"]
fn job_without_a_checkpoint_starts_only_on_an_admins_word() {
    let here = TempDir::new().unwrap();
    let [mut east, west] = ["east", "west"].map(|name| Site::new(name, here.path()));
    east.cluster.workers[0].kill();
    east.says("apply -d -f orders.yaml", "accepted");
    east.says("standby status --wait 30s", "orders");
    drop(east);
    west.refuses("standby promote --yes", "--allow-empty");
    let moved = format!("--allow-unfenced --replace {0}/out={0}/mirror", here.path().display());
    west.says(&format!("standby promote --yes --allow-empty --suspended {moved}"), "Replaces  out.path: ");
    west.says("history orders", "1 of 'orders': suspended");
    west.says("resume orders", "Revision 1 runs");
    west.publishes_more();
    assert_eq!(west.files("out"), Vec::<PathBuf>::new());
    west.says("history orders --revision 1", "/mirror");

    for (role, by) in [("admin", ""), ("operator", " --token-file admin")] {
        let said = west.says(&format!("token create the-{role} --role {role}{by}"), "");
        fs::write(here.path().join(role), said.lines().next().unwrap()).unwrap();
    }
    west.refuses("standby promote --yes --token-file operator", "takes the role admin");
}

#[test]
#[ignore = "make test-long"]
fn job_runs_through_an_outage_of_the_bucket_and_a_new_leader_catches_up() {
    let (here, runtime) = (TempDir::new().unwrap(), tokio::runtime::Runtime::new().unwrap());
    let mut server = runtime.block_on(S3Server::start());
    let [mut east, west] = ["east", "west"].map(|name| {
        let store = format!("s3.endpoint=http://{};s3.path-style-access=true", server.address());
        let environment = [
            ("WEIR_STANDBY", &*format!("site={name};dir=s3://{BUCKET}/copies;oldest-release=0.3;{store}")),
            ("WEIR_STANDBY_AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("WEIR_STANDBY_AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_SECRET_ACCESS_KEY", "of-another-store"),
        ];
        Site::with(&environment, here.path())
    });
    east.says("apply -f orders.yaml", "Revision 1 runs");
    east.says("standby status --wait 30s", "orders");
    server.kill();
    eventually("the gauges show it", || {
        let at_least = [("failing", 1.0), ("checkpoints_behind", 15.0), ("age_seconds", 3.0)];
        at_least.iter().all(|(name, least)| east.metric(&format!("weir_standby_{name}")) >= *least)
    });
    let kept = east.files("own").iter().filter(|path| path.ends_with("manifest")).count();
    assert!(kept <= 6, "{kept} checkpoints");
    east.cluster.restart_coordinator();
    east.says("apply -d -f orders.yaml -p 2", "accepted");
    east.until("history orders", "cannot be announced");
    east.publishes_more();
    west.says("apply -d --fresh -f orders.yaml", "its first run waits");
    west.until("history orders", "has no claim");

    east.cluster.restart_coordinator_after(Duration::from_secs(31));
    let published = east.counts();
    east.until("history orders", "the cluster was down");
    east.refuses("standby status", "cannot be listed");
    assert_eq!(east.counts(), published);

    runtime.block_on(server.start_again());
    east.until("history orders", "2 of 'orders': probation");
    east.suspend_and_copy();
    drop(east);
    west.until("standby status", "orders     east");
    for file in files_below(&server.file("copies")) {
        assert!(!String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).contains(SECRET_KEY));
    }
    fs::remove_dir_all(here.path().join("own")).unwrap();
    west.says("standby promote --yes", "2 of 'orders': suspended");
    west.says("resume orders", "Revision 2 runs");
    west.publishes_more();
    west.suspend_and_copy();
    west.has_each_row_once();
}

#[test]
fn replica_behind_the_same_address_is_refused_although_the_copy_has_no_output() {
    let here = TempDir::new().unwrap();
    let [east, west] = ["east", "west"].map(|name| Site::new(name, here.path()));
    let job = format!(
        "SET 'pipeline.name' = 'orders'; SET 'execution.checkpointing.interval' = '200 ms';
        CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '50',
            'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '1000000');
        CREATE TABLE lake (n BIGINT) WITH ('connector' = 'delta', 'table-path' = '{}/lake');
        INSERT INTO lake SELECT n FROM numbers WHERE n = 1;",
        here.path().display()
    );
    fs::write(here.path().join("orders.sql"), job).unwrap();
    east.says("apply -f orders.sql", "Revision 1 runs");
    let version = |number: u32| here.path().join(format!("lake/_delta_log/{number:020}.json"));
    eventually("the row is published", || version(1).exists());
    east.suspend_and_copy();
    east.says("resume orders", "Revision 1 runs");
    east.suspend_and_copy();
    west.says("standby promote --dry-run", "has no output from after the copy");
    (1..).map(version).take_while(|path| path.exists()).for_each(|path| fs::remove_file(path).unwrap());
    west.refuses("standby promote --yes", "--allow-missing accepts");
}

#[test]
fn status_notices_an_emptied_bucket_and_a_dry_run_one_that_takes_no_writes() {
    let here = TempDir::new().unwrap();
    let [east, west] = ["east", "west"].map(|name| Site::new(name, here.path()));
    east.says("apply -f orders.yaml", "Revision 1 runs");
    east.suspend_and_copy();
    fs::rename(here.path().join("copies"), here.path().join("lost")).unwrap();
    east.says("standby status --wait 30s", "not running");
    west.says("standby promote --dry-run", "stays suspended");

    // Permissions would not stop root.
    let probes = here.path().join("copies/probe");
    drop(fs::remove_dir(&probes));
    fs::write(probes, "").unwrap();
    west.refuses("standby promote --dry-run", "cannot use the standby bucket");
}

#[test]
#[ignore = "make test-long"]
fn webhook_whose_path_is_refused_gets_its_rows_through_a_reference() {
    let (here, webhook) = (TempDir::new().unwrap(), Webhook::default());
    webhook.answers(200);
    let url = webhook.start() + "sesame";
    let standby = format!("site=east;dir={}/copies", here.path().display());
    let environment = [
        ("WEIR_STANDBY", standby.as_str()),
        ("WEIR_HTTP_SINK_NETWORKS", "127.0.0.1"),
        ("HOOK", url.as_str()),
    ];
    let east = Site::with(&environment, here.path());
    let orders = fs::read_to_string(here.path().join("orders.yaml")).unwrap();
    for (file, url) in [("written.yaml", url.as_str()), ("referred.yaml", "${env:HOOK}")] {
        let hook = format!("  - {{uid: hook, kind: http_sink, input: ids, url: '{url}'}}\n");
        fs::write(here.path().join(file), orders.clone() + &hook).unwrap();
    }
    east.refuses("apply -f written.yaml", "write references such as '${env:NAME}'");
    east.says("apply -f referred.yaml", "Revision 1 runs");
    let has_row = |id: u32| webhook.bodies().contains(&format!("{{\"id\":{id}}}"));
    eventually("the first rows", || (0..3).all(has_row));
}

//! `weir state` and the table `savepoint`: on a cluster, and on what each release has written.

use std::path::{Path, PathBuf};

use serde_json::Value;
use weir_tests::{Cluster, ClusterOptions, command, eventually, fail, files_below, succeed};

use crate::upgrade::{has_spilled, recorded, unpacked};

/// 4,000 groups that memory does not hold. The first get a second row after they were spilled.
const CARDS: &str = "
    SET 'execution.checkpointing.interval' = '1 h';
    SET 'execution.checkpointing.aligned-checkpoint-timeout' = '0';
    CREATE TABLE bulk (id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '2000',
      'fields.id.kind' = 'sequence', 'fields.id.start' = '0', 'fields.id.end' = '4499');
    CREATE TABLE slow (id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1',
      'fields.id.min' = '1', 'fields.id.max' = '2');
    CREATE TABLE cards (card BIGINT, n BIGINT, pad STRING) WITH ('connector' = 'blackhole');
    INSERT INTO cards SELECT 4711 + MOD(id, 4000), COUNT(*), MAX(REPEAT(CAST(id + 1000 AS STRING), 6000))
      FROM (SELECT * FROM bulk UNION ALL SELECT * FROM slow) GROUP BY 4711 + MOD(id, 4000);";

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}:\n{text}"))
}

fn items<'a>(of: &'a Value, name: &str) -> &'a [Value] {
    of[name].as_array().expect("a list")
}

/// The keys of an operator's first table.
fn keys(summary: &Value, uid: &str) -> Option<u64> {
    items(summary, "operators").iter().find(|operator| operator["uid"] == uid)?["tables"][0]["keys"].as_u64()
}

/// The newest checkpoint or savepoint below a directory.
fn manifest(directory: &Path) -> Option<String> {
    let found = files_below(directory).into_iter().filter(|file| file.ends_with("manifest"));
    found.map(|file| file.display().to_string()).max_by_key(|path| (path.len(), path.clone()))
}

#[test]
#[ignore = "make test-long"]
fn operator_asks_what_a_running_job_holds_for_a_card() {
    let cluster = Cluster::with(1, 4, ClusterOptions { memory: Some("128MiB"), ..ClusterOptions::patient() });
    succeed(cluster.client(&["sql", "-d", "-p", "1", "-e", CARDS]));
    let list = succeed(cluster.client(&["list"]));
    let job = list.split_whitespace().find(|word| word.len() == 32).expect("its id");
    cluster.wait_for_records(job, 4500);
    succeed(cluster.client(&["checkpoint", job]));
    let summary = json(&succeed(cluster.client(&["state", job, "--json"])));
    assert_eq!(keys(&summary, "cards-group_aggregate"), Some(4000), "{summary}");
    let path = summary["path"].as_str().expect("a path");
    let stored = std::fs::read(Path::new(path.trim_start_matches("file://")).join("manifest"));
    assert!(
        String::from_utf8_lossy(&stored.expect("it is there")).contains("groups~files"),
        "nothing was spilled"
    );

    let query = format!(
        "CREATE TABLE s (card BIGINT, n BIGINT, PRIMARY KEY (card) NOT ENFORCED) WITH (
           'connector' = 'savepoint', 'state.backend.type' = 'rocksdb', 'state.path' = '{path}',
           'operator.uid' = 'cards-group_aggregate', 'fields.n.state-name' = 'count');
         SELECT CONCAT('n=', CAST(n AS STRING)) FROM s WHERE card = 4711;"
    );
    let select = ["sql", "-p", "2", "-e", query.as_str()];
    let rows = succeed(cluster.client(&select));
    assert!(rows.contains("n=2") && rows.matches("n=").count() == 1, "{rows}");
    let mut confined = command(&select);
    confined.env("WEIR_JOB_FILES", "none");
    let refusal = fail(confined);
    assert!(refusal.contains("/chk-") && refusal.contains("outside the directories"), "{refusal}");

    let holding = |token: String| cluster.user().with(&[("WEIR_TOKEN".to_owned(), token.trim().to_owned())]);
    let admin = holding(succeed(cluster.client(&["token", "create", "root", "--role", "admin"])));
    let viewer = holding(succeed(admin.command(&["token", "create", "wall", "--role", "viewer"])));
    for asked in [&["state", job][..], &select[..]] {
        let refusal = fail(viewer.command(asked));
        assert!(refusal.contains("takes the role operator"), "{refusal}");
    }
}

#[test]
fn advice_on_a_checkpoint_that_its_job_has_deleted_leads_to_the_rows() {
    let script = "
        SET 'execution.checkpointing.interval' = '1 h';
        CREATE TABLE ids (id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '200',
          'fields.id.kind' = 'sequence', 'fields.id.start' = '0', 'fields.id.end' = '9999999');
        CREATE TABLE tops (k BIGINT, least_id BIGINT) WITH ('connector' = 'blackhole');
        INSERT INTO tops SELECT MOD(id, 7), MIN(id) FROM ids GROUP BY MOD(id, 7);";
    let cluster = Cluster::with(1, 2, ClusterOptions::patient());
    succeed(cluster.client(&["sql", "-d", "-p", "1", "-e", script]));
    let list = succeed(cluster.client(&["list"]));
    let job = list.split_whitespace().find(|word| word.len() == 32).expect("its id");
    cluster.wait_for_records(job, 400);
    succeed(cluster.client(&["checkpoint", job]));
    let select = "SELECT CONCAT('least=', CAST(min_id AS STRING)) FROM tops_group_aggregate_groups;";
    let stale = succeed(cluster.client(&["state", job, "--sql"])) + select;
    let path = stale.split_once("'state.path' = '").and_then(|(_, rest)| rest.split('\'').next());
    let path = Path::new(path.expect("a path").trim_start_matches("file://"));
    succeed(cluster.client(&["checkpoint", job]));
    eventually("the checkpoint is deleted", || !path.join("manifest").exists());
    let refusal = fail(cluster.client(&["sql", "-p", "1", "-e", &stale]));
    assert!(refusal.contains(&format!("`weir savepoint {job} DIRECTORY`")), "{refusal}");

    let directory = tempfile::tempdir().expect("a directory");
    let taken = succeed(cluster.client(&["savepoint", job, &directory.path().display().to_string()]));
    let savepoint = taken.lines().find_map(|line| Some(line.split_once("Path: ")?.1)).expect("a path");
    let query = succeed(command(&["state", savepoint, "--sql"])) + select;
    succeed(cluster.client(&["checkpoint", job]));
    let rows = succeed(cluster.client(&["sql", "-p", "1", "-e", &query]));
    let mut found = Vec::from_iter(rows.split("least=").skip(1).map(|rest| &rest[..1]));
    found.sort_unstable();
    assert_eq!(found.concat(), "0123456", "{rows}");
}

#[test]
fn spilled_state_of_a_release_has_each_key_once() {
    let record = unpacked(Path::new("d57dafc1/spilled.sql.tar.xz"));
    let path = manifest(&record.path().join("killed")).expect("a checkpoint");
    let summary = json(&succeed(command(&["state", &path, "--json"])));
    let found =
        ["cold-group_aggregate", "runs-group_aggregate", "unindexed-join"].map(|uid| keys(&summary, uid));
    assert_eq!(found, [120_000, 3000, 3000].map(Some));
    let script = succeed(command(&["state", &path, "--sql"]))
        + "SELECT CONCAT('cold=', SUBSTR(max_pad, 148)) FROM cold_group_aggregate_groups WHERE id = 47110
           UNION ALL SELECT CONCAT('join=', SUBSTR(pad, 17998)) FROM unindexed_join_left WHERE id = 120000;";
    let rows = succeed(command(&["sql", "-p", "1", "-e", &script]));
    assert!(rows.contains("cold=333 ") && rows.contains("join=999 "), "{rows}");
}

#[test]
fn recorded_sst_files_and_layers_have_each_row_once() {
    let record = unpacked(Path::new("2fb78d2a/native.sql.tar.xz"));
    let path = manifest(&record.path().join("killed")).expect("a checkpoint");
    let summary = json(&succeed(command(&["state", &path, "--json"])));
    let rows = |uid: &str| -> u64 {
        let own = items(&summary, "operators").iter().filter(|operator| operator["uid"] == uid);
        own.flat_map(|operator| items(operator, "tables")).filter_map(|table| table["rows"].as_u64()).sum()
    };
    let found = ["layers-group_aggregate", "timers-interval_join", "shelves-join", "tails-top_n"].map(rows);
    assert_eq!(found, [20_001, 1000, 1000, 1000]);
}

#[test]
#[ignore = "make test-long"]
fn every_table_of_every_release_is_read_as_it_is_declared() {
    let is_small = |archive: &PathBuf| !has_spilled(archive);
    for archive in recorded(&[".yaml.tar.xz", ".sql.tar.xz"]).into_iter().filter(is_small) {
        let record = unpacked(&archive);
        let [checkpoint, savepoint] =
            ["killed", "stopped"].map(|run| manifest(&record.path().join(run)).expect("a manifest"));
        assert!(succeed(command(&["state", &checkpoint])).contains("Largest keys"), "{checkpoint}");
        let summary = json(&succeed(command(&["state", &savepoint, "--json"])));
        let tables = items(&summary, "operators").iter().flat_map(|operator| items(operator, "tables"));
        let row_count: u64 = tables.filter_map(|table| table["rows"].as_u64()).sum();
        let (mut script, mut inserts) = (succeed(command(&["state", &savepoint, "--sql"])), String::new());
        let mut sinks = String::new();
        for name in script.lines().filter_map(|line| line.strip_prefix("CREATE TABLE `")?.strip_suffix("` ("))
        {
            sinks +=
                &format!("CREATE TABLE to_{name} WITH ('connector' = 'print') LIKE {name} (EXCLUDING ALL);");
            inserts += &format!("INSERT INTO to_{name} SELECT * FROM {name};");
        }
        script += &format!("{sinks} EXECUTE STATEMENT SET BEGIN {inserts} END;");
        let printed = succeed(command(&["sql", "-p", "1", "-e", &script]));
        assert!(row_count > 0 && printed.matches("+I[").count() as u64 == row_count, "{script}\n{summary}");
    }
}

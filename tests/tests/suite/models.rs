//! Models as a user runs them, in SQL and YAML. `crates/onnx` compares all of `testdata/models` with their
//! libraries.

use std::path::{Path, PathBuf};

use weir_testkit::S3Server;
use weir_testkit::s3_server::BUCKET;
use weir_tests::{
    Cluster, ClusterOptions, command, defining, eventually, fail, files_below, root, run, succeed,
};

const TABLES: &str = "
    CREATE TABLE trips (id INT, km DOUBLE, stops DOUBLE, `load` DOUBLE, rain DOUBLE, depot INT,
      carrier STRING, t AS TO_TIMESTAMP_LTZ(id, 0), WATERMARK FOR t AS t)
    WITH ('connector' = 'filesystem', 'path' = '${input}', 'format' = 'csv');
    CREATE TABLE scores (id INT, minutes DOUBLE)
    WITH ('connector' = 'filesystem', 'path' = '${output}/', 'format' = 'csv');
    CREATE MODEL delay INPUT (a FLOAT, b FLOAT, c FLOAT, d FLOAT) OUTPUT (minutes FLOAT)
    WITH ('provider' = 'onnx', 'path' = '${model}');";
const SCORED: &str = "ML_PREDICT(TABLE trips, MODEL delay, DESCRIPTOR(km, stops, `load`, rain))";
/// Of `rows.csv`.
const ROWS: usize = 40;

fn testdata(name: &str) -> PathBuf {
    root().join("testdata/models").join(name)
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

fn small(model: &str) -> Vec<u8> {
    std::fs::read(testdata(model)).expect("it exists")
}

/// A `doc_string` of 2 MiB of noise makes a model too large for the job graph.
fn large(model: &str) -> Vec<u8> {
    let mut state = 1_u64;
    let noise = (0..2 << 20).map(|_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        b'0' + (state >> 58) as u8
    });
    small(model).into_iter().chain([6 << 3 | 2, 0x80, 0x80, 0x80, 1]).chain(noise).collect()
}

fn predictions(model: &str) -> Vec<f64> {
    let lines = std::fs::read_to_string(testdata(&format!("{model}.csv"))).expect("it exists");
    lines.lines().map(|line| line.parse().expect("a number")).collect()
}

/// The published numbers in the second column, in the order of the first.
fn scores(output: &Path) -> Vec<f64> {
    let is_published =
        |file: &PathBuf| file.file_name().is_none_or(|name| name.as_encoded_bytes()[0] != b'.');
    let files = files_below(output).into_iter().filter(is_published);
    let all: String = files.map(|file| std::fs::read_to_string(file).expect("it is published")).collect();
    let row =
        |line: &str| line.split_once(',').and_then(|(id, score)| id.parse().ok().zip(score.parse().ok()));
    let mut rows: Vec<(usize, f64)> = all.lines().filter_map(row).collect();
    rows.sort_by_key(|(id, _)| *id);
    rows.into_iter().map(|(_, score)| score).collect()
}

fn assert_close(found: &[f64], expected: &[f64]) {
    let is_close = found.iter().zip(expected).all(|(found, expected)| (found - expected).abs() <= 1e-5);
    assert!(is_close && found.len() == expected.len(), "{found:?}\nand not {expected:?}");
}

#[test]
fn predictions_keep_their_time_and_wrong_models_are_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let (input, output) = (testdata("rows.csv"), directory.path().join("out"));
    let script = format!(
        "{TABLES} CREATE VIEW scored AS SELECT * FROM {SCORED};
         INSERT INTO scores SELECT MIN(id), MAX(minutes)
         FROM TUMBLE(TABLE scored, DESCRIPTOR(t), INTERVAL '10' SECONDS) GROUP BY window_start, window_end"
    );
    let sql = |model: &str| {
        let model = testdata(model);
        let definitions = [("input", text(&input)), ("output", text(&output)), ("model", text(&model))];
        defining(command(&["sql", "-e", &script]), &definitions)
    };
    succeed(sql("lightgbm_regressor.onnx"));
    let greatest = |window: &[f64]| window.iter().copied().fold(f64::MIN, f64::max);
    assert_close(
        &scores(&output),
        &Vec::from_iter(predictions("lightgbm_regressor").chunks(10).map(greatest)),
    );

    let refusal = fail(sql("xgboost_classifier.onnx"));
    assert!(
        refusal.contains("model 'delay'") && refusal.contains("output 'label' has integers"),
        "{refusal}"
    );
    for (variable, value, reason) in [
        ("ORT_DYLIB_PATH", text(&input), "run scripts/onnx-runtime"),
        ("WEIR_JOB_FILES", text(directory.path()), "lightgbm_regressor.onnx' is outside the directories"),
    ] {
        let mut sql = sql("lightgbm_regressor.onnx");
        sql.env(variable, value);
        let refusal = fail(sql);
        assert!(refusal.contains(reason), "{refusal}");
    }
}

#[test]
fn restores_score_with_the_submitted_model_until_the_script_names_another() {
    restores(small);
}

#[test]
fn restores_find_a_large_model_in_the_clusters_own_directory() {
    restores(large);
}

#[test]
fn standby_site_gets_a_large_model() {
    let directory = tempfile::tempdir().expect("a directory");
    let [input, output, model, file] =
        ["in", "out", "m.onnx", "orders.sql"].map(|name| directory.path().join(name));
    let [east, west] = ["east", "west"].map(|name| crate::standby::Site::new(name, directory.path()));
    let watched = SCORED.replace("trips", "trips /*+ OPTIONS('source.monitor-interval' = '100 ms') */");
    std::fs::write(file, format!("{TABLES} INSERT INTO scores SELECT id, minutes FROM {watched}"))
        .expect("writes");
    std::fs::write(&model, large("xgboost_regressor.onnx")).expect("writes");
    std::fs::create_dir(&input).expect("creates");
    let places = format!("-D input={} -D output={} -D model={}", text(&input), text(&output), text(&model));
    east.says(&format!("apply -f orders.sql -D execution.checkpointing.interval=200ms {places}"), "runs");
    east.suspend_and_copy();
    drop(east);
    std::fs::remove_file(model).expect("removes");
    std::fs::copy(testdata("rows.csv"), input.join("rows.csv")).expect("copies");
    west.says("standby promote --yes", "suspended");
    west.says("resume orders", "runs");
    eventually("the rows are scored", || scores(&output).len() >= ROWS);
    assert_close(&scores(&output), &predictions("xgboost_regressor"));
}

/// As in the packages, jobs may not use the directory of the cluster's checkpoints.
fn restores(bytes_of: fn(&str) -> Vec<u8>) {
    let directory = tempfile::tempdir().expect("a directory");
    let environment = vec![("WEIR_JOB_FILES".to_owned(), text(directory.path()).to_owned())];
    let mut cluster = Cluster::with(1, 2, ClusterOptions { environment, ..ClusterOptions::patient() });
    let [input, output, model, savepoints] =
        ["in", "out", "m.onnx", "sp"].map(|name| directory.path().join(name));
    let watched = SCORED.replace("trips", "trips /*+ OPTIONS('source.monitor-interval' = '100 ms') */");
    let script = format!("{TABLES} INSERT INTO scores SELECT id, minutes FROM {watched}");
    // The id of the job, and all that was said.
    let submit = |cluster: &Cluster, model: &Path, more: &[&str]| {
        let definitions = [("input", text(&input)), ("output", text(&output)), ("model", text(model))];
        let mut sql = defining(cluster.client(&[&["sql", "-d", "-e", &script], more].concat()), &definitions);
        sql.args(["-D", "execution.checkpointing.interval=100 ms"]);
        let said = run(sql);
        let [id, errors] =
            [&said.stdout, &said.stderr].map(|said| String::from_utf8_lossy(said).into_owned());
        assert!(said.status.success(), "{errors}");
        (id.split_whitespace().last().expect("the job's id").to_owned(), errors + &id)
    };
    let stop = |cluster: &Cluster, job: &str| {
        let said = succeed(cluster.client(&["stop", "--savepointPath", text(&savepoints), job]));
        cluster.wait_for(job, "FINISHED");
        said.split_whitespace().rfind(|word| word.contains("/sp/")).expect("its path").to_owned()
    };
    let expect_round = |round: usize, model: &str| {
        let rows = std::fs::read_to_string(testdata("rows.csv")).expect("it exists");
        let renumbered = rows.lines().enumerate().map(|(row, line)| {
            format!("{},{}\n", round * ROWS + row, line.split_once(',').expect("it has an id").1)
        });
        let written = directory.path().join("next.csv");
        std::fs::write(&written, renumbered.collect::<String>()).expect("writes");
        std::fs::rename(written, input.join(format!("{round}.csv"))).expect("moves");
        eventually("the rows are scored", || scores(&output).len() >= (round + 1) * ROWS);
        assert_close(&scores(&output)[round * ROWS..], &predictions(model));
    };
    std::fs::create_dir(&input).expect("creates");
    std::fs::write(&model, bytes_of("xgboost_regressor.onnx")).expect("writes");
    let (job, _) = submit(&cluster, &model, &[]);
    expect_round(0, "xgboost_regressor");

    std::fs::remove_file(&model).expect("removes");
    cluster.workers[0].kill();
    cluster.revive_workers(2);
    expect_round(1, "xgboost_regressor");

    std::fs::write(&model, bytes_of("lightgbm_regressor.onnx")).expect("writes");
    let (job, said) = submit(&cluster, &model, &["-s", &stop(&cluster, &job)]);
    assert!(said.contains("has changed since the savepoint"), "the user is warned: {said}");
    expect_round(2, "xgboost_regressor");

    let renamed = model.with_file_name("new.onnx");
    std::fs::rename(&model, &renamed).expect("moves");
    submit(&cluster, &renamed, &["-s", &stop(&cluster, &job)]);
    expect_round(3, "lightgbm_regressor");
}

const JOB: &str = r#"
name: score
parameters: {input: null, output: null, model: null}
operators:
  - uid: trips
    kind: file_source
    path: "${input}"
    format: csv
    header: false
    schema: [id INT, km DOUBLE, stops DOUBLE, weight DOUBLE, rain DOUBLE, depot INT, carrier STRING]
  - uid: delay
    kind: call
    input: trips
    function:
      kind: onnx
      path: "${model}"
      inputs: [a FLOAT, b FLOAT, c FLOAT, d FLOAT]
      outputs: [minutes DOUBLE]
    arguments: [km, stops, weight, rain]
  - {uid: scores, kind: project, input: delay, columns: [id, minutes]}
  - {uid: out, kind: file_sink, input: scores, path: "${output}/", format: csv}
"#;

#[test]
fn large_model_in_a_bucket_is_copied_to_the_checkpoints() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (server, directory) =
        (runtime.block_on(S3Server::start()), tempfile::tempdir().expect("a directory"));
    let bytes = large("sklearn_boosting.onnx");
    std::fs::write(server.file("delay.onnx"), &bytes).expect("writes");
    let (file, output) = (directory.path().join("job.yaml"), directory.path().join("out"));
    std::fs::write(&file, JOB).expect("writes");
    let job = |object: &str| {
        defining(
            command(&["local", "run", text(&file)]),
            &[
                ("input", text(&testdata("rows.csv"))),
                ("output", text(&output)),
                ("model", &format!("s3://{BUCKET}/{object}")),
                ("s3.endpoint", &format!("http://{}", server.address())),
                ("s3.path-style-access", "true"),
                ("execution.checkpointing.dir", &format!("s3://{BUCKET}/state")),
            ],
        )
    };
    let refusal = fail(job("missing.onnx"));
    assert!(refusal.contains("missing.onnx': there is no such object"), "{refusal}");
    succeed(job("delay.onnx"));
    assert_close(&scores(&output), &predictions("sklearn_boosting"));
    let copies = files_below(&server.file("state/models"));
    assert!(
        matches!(&copies[..], [copy] if std::fs::read(copy).is_ok_and(|copy| copy == bytes)),
        "{copies:?}"
    );
}

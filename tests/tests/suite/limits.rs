//! Jobs at the limits that the docs give run, and take no worker with them.

use std::fmt::Write;

use weir_tests::{command, defining, sorted_lines, succeed};

/// A chain of a thousand operators is one task, in which each calls the next.
#[test]
#[ignore = "make test-long"]
fn job_of_a_thousand_chained_operators_runs() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    let mut job = "name: long\nparameters: {input: null, output: null}\noperators:\n".to_owned();
    job.push_str("  - {uid: s0, kind: file_source, path: '${input}', format: json, schema: [id INT]}\n");
    for place in 1..999 {
        let before = place - 1;
        writeln!(job, "  - {{uid: s{place}, kind: filter, input: s{before}, predicate: id <> {place}}}")
            .expect("a line");
    }
    job.push_str("  - {uid: out, kind: file_sink, input: s998, path: '${output}', format: csv}\n");
    std::fs::write(path("job.yaml"), job).expect("write the job");
    std::fs::write(path("input.json"), "{\"id\":0}\n{\"id\":500}\n{\"id\":1000}\n").expect("write the input");
    let run = command(&["local", "run", &path("job.yaml"), "-p", "1"]);
    succeed(defining(run, &[("input", &path("input.json")), ("output", &path("out.csv"))]));
    assert_eq!(sorted_lines(path("out.csv").as_ref()), ["id", "0", "1000"]);
}

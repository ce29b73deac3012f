//! Functions in Python, with a provider that knows a few by their names.

use weir_connector_spec::call::Signature;
use weir_graph::plan::{JobPlan, plan};
use weir_graph::state_change::{keeping_defaults, verdicts};

use super::*;
use crate::sql_type::SqlType;

/// Declares all that the provider knows.
pub(crate) const FUNCTIONS: &str = "
    CREATE FUNCTION twice AS 'm.twice' LANGUAGE PYTHON;
    CREATE TEMPORARY FUNCTION shout AS 'm.shout' LANGUAGE PYTHON;
    CREATE TEMPORARY SYSTEM FUNCTION anything AS 'm.anything' LANGUAGE PYTHON;
    CREATE FUNCTION IF NOT EXISTS dice AS 'm.dice' LANGUAGE PYTHON;
    CREATE FUNCTION split AS 'm.split' LANGUAGE PYTHON;
    CREATE FUNCTION words AS 'm.split' LANGUAGE PYTHON;";

fn signature(name: &str) -> Option<Signature> {
    use SqlType::{BigInt, Int, String};
    let (parameters, required, results) = match name {
        "m.twice" => (vec![Some(BigInt)], 1, vec![("result", BigInt)]),
        "m.shout" => (vec![Some(String)], 1, vec![("result", String)]),
        "m.anything" | "pyflink_udf_hour.function" => (vec![None], 0, vec![("result", Int)]),
        "m.dice" => (Vec::new(), 0, vec![("result", Int)]),
        "m.split" => (vec![Some(String), Some(String)], 1, vec![("word", String), ("size", Int)]),
        _ => return None,
    };
    let column =
        |(name, sql_type): (&str, SqlType)| Column { name: name.to_owned(), sql_type, is_nullable: true };
    Some(Signature {
        parameters,
        required,
        is_variadic: name == "m.anything",
        results: results.into_iter().map(column).collect(),
        is_table: name == "m.split",
        is_deterministic: name != "m.dice",
    })
}

pub(super) fn complete(function: &BTreeMap<String, Value>) -> Result<Completion, String> {
    let name = function["name"].as_text().unwrap_or_default();
    let is_lost = function.get("files") == Some(&Value::List(vec!["empty".into()]));
    let signature = signature(name).filter(|_| !is_lost).ok_or(format!("no module has '{name}'"))?;
    let mut settings = function.clone();
    settings.insert("code".to_owned(), "a lot of text".into());
    Ok(Completion { settings, signature: Some(signature) })
}

pub(super) fn describe(settings: &Settings<'_>, given: &Schema) -> Option<CalleeDescription> {
    ["code", "sha256", "installed_sha256", "job_parameters", "files", "client.executable"]
        .into_iter()
        .for_each(|name| settings.allow(name));
    settings.allow("argument_types");
    settings.allow("time_zone");
    let Signature { results, is_table, is_deterministic, .. } = signature(&settings.required_text("name"))?;
    let results = Vec::from_iter(results.iter().map(|of| Field::new(&of.name, of.sql_type.arrow(), true)));
    let (arguments, results) = (Arc::new(given.clone()), Arc::new(Schema::new(results)));
    Some(CalleeDescription { arguments, results, is_table, is_deterministic })
}

#[test]
fn functions_are_created_shown_and_dropped() {
    check(
        &format!(
            "{FUNCTIONS} CREATE FUNCTION IF NOT EXISTS Twice AS 'm.other' LANGUAGE PYTHON;
             CREATE FUNCTION upper AS 'm.shout' LANGUAGE PYTHON; DROP FUNCTION upper;
             DROP TEMPORARY FUNCTION SHOUT; DROP TEMPORARY SYSTEM FUNCTION IF EXISTS shout;
             SHOW USER FUNCTIONS; SHOW FUNCTIONS LIKE 'tw%'"
        ),
        expect![[r#"
            warning: line 8, column 30: 'upper' is the function that is built in: no code is loaded; give yours another name
            function name
            anything
            dice
            split
            twice
            words
            function name
            twice
        "#]],
    );
    check(
        "CREATE FUNCTION f AS 'm.twice' LANGUAGE PYTHON; CREATE FUNCTION F AS 'm.shout' LANGUAGE PYTHON;
         CREATE FUNCTION g AS 'm.lost' LANGUAGE PYTHON; SELECT g(1);
         CREATE TEMPORARY SYSTEM FUNCTION upper AS 'm.shout' LANGUAGE PYTHON;
         DROP FUNCTION f; DROP FUNCTION f; SELECT f(1)",
        expect![[r#"
            line 1, column 65: there is a function 'F' already; DROP it before
            line 2, column 31: function 'g': no module has 'm.lost'
            line 3, column 43: the built-in function 'upper' cannot be replaced: choose another name
            line 4, column 41: there is no function 'f' to drop
            line 4, column 51: there is no function F (did you mean 'E'?)
        "#]],
    );
}

#[test]
fn calls_have_the_settings_of_their_statement() {
    let mut session = Session::new();
    let mut function = |script: &str| match prepare(&mut session, script).map(|mut steps| steps.pop()) {
        Ok(Some(Step::Select(PreparedJob { job, .. }, _))) => {
            assert!(job.config.keys().all(|key| !key.starts_with("python.")));
            job.operators.iter().find(|of| of.kind == "call").expect("a call").settings["function"]
                .to_string()
        }
        Ok(Some(Step::Text(text))) => {
            text.lines().find(|of| of.contains(": call")).expect("a call").to_owned()
        }
        other => format!("{}", other.expect_err("it is no query")[0]),
    };
    let found = [
        function(&format!("{FUNCTIONS} CREATE VIEW v AS SELECT twice(1) AS x; TABLE v")),
        function("SET 'python.files' = 'a.py, b'; SET 'python.client.executable' = 'py'; TABLE v"),
        function("EXPLAIN TABLE v"),
        function("SET 'python.files' = 'empty'; SELECT 1; SELECT shout('')"),
    ];
    expect![[r#"
        {"code": "a lot of text", "kind": "python", "name": "m.twice"}
        {"client.executable": "py", "code": "a lot of text", "files": ["a.py", "b"], "kind": "python", "name": "m.twice"}
          v-call: call {arguments: [1], function: python m.twice, results: [twice]}
        line 1, column 48: function 'shout': no module has 'm.shout'"#]].assert_eq(&found.join("\n"));
    let hidden = function("RESET; SET 'pipeline.global-job-parameters' = 'a:1,db.password:planted'; TABLE v");
    assert!(hidden.contains("job_parameters") && !hidden.contains("planted"), "{hidden}");
}

#[test]
fn function_of_pyflink_learns_which_of_its_arguments_are_instants() {
    let function = |call: &str| {
        let script = format!(
            "{FUNCTIONS} CREATE FUNCTION hour_of AS 'pyflink_udf_hour.function' LANGUAGE PYTHON;
             SET 'table.local-time-zone' = 'Asia/Tokyo'; SELECT {call}"
        );
        let Ok(Some(Step::Select(PreparedJob { job, .. }, _))) =
            prepare(&mut Session::new(), &script).map(|mut steps| steps.pop())
        else {
            panic!("{call} is not planned");
        };
        let call = job.operators.iter().find(|of| of.kind == "call").expect("a call");
        let function = call.settings["function"].as_map().expect("a map");
        (function.get("argument_types").cloned(), function.get("time_zone").cloned())
    };
    let types = Value::List(vec!["TIMESTAMP_LTZ(3)".into()]);
    assert_eq!(function("hour_of(TO_TIMESTAMP_LTZ(1, 3))"), (Some(types), Some(Value::from("Asia/Tokyo"))));
    assert_eq!(function("hour_of(TIMESTAMP '2025-01-01 00:00:00')"), (None, None));
    assert_eq!(function("anything(TO_TIMESTAMP_LTZ(1, 3))"), (None, None));
}

/// The job of a query, in which each function has one setting changed.
fn job_with(query: &str, (setting, value): (&str, &str)) -> SubmittedJob {
    let steps = prepare(&mut Session::new(), &format!("{TABLES}{FUNCTIONS}{query}"));
    let Some(Step::Select(mut prepared, result)) = steps.expect("it is right").pop() else {
        panic!("a query")
    };
    prepared.send_result(&result, "blackhole");
    for settings in prepared.job.operators.iter_mut().map(|operator| &mut operator.settings) {
        if let Some(Value::Map(function)) = settings.get_mut("function") {
            function.insert(setting.to_owned(), value.into());
        }
    }
    prepared.job
}

const OF_NEW_ROWS: &str = "SELECT page, SUM(twice(id)) FROM clicks GROUP BY page";
const OF_UPDATES: &str = "SELECT MAX(twice(n)) FROM (SELECT COUNT(*) AS n FROM clicks GROUP BY page)";

#[test]
fn job_is_refused_if_retractions_could_get_other_results() {
    let planned = |query| plan(&job_with(query, ("name", "m.dice")), &FakeConnectors);
    assert!(planned(OF_NEW_ROWS).is_ok());
    let problems = planned(OF_UPDATES).expect_err("it sees retractions");
    assert!(problems[0].reason.contains("is not deterministic"), "{problems:?}");
}

#[test]
fn new_code_keeps_state_unless_its_rows_are_taken_back() {
    let is_restored = |query, change| {
        let [old, new] = [("sha256", "old"), change].map(|of| plan(&job_with(query, of), &FakeConnectors));
        let found = verdicts(&old.expect("it is right"), &new.expect("it is right"), &FakeConnectors);
        found.iter().all(|verdict| verdict.problems.is_empty())
    };
    assert!(is_restored(OF_NEW_ROWS, ("sha256", "new")));
    assert!(!is_restored(OF_NEW_ROWS, ("name", "m.anything")));
    assert!(is_restored(OF_UPDATES, ("sha256", "old")));
    assert!(!is_restored(OF_UPDATES, ("sha256", "new")));
}

/// The plan of a job with the defaults that a coordinator gives it.
fn submitted(mut job: SubmittedJob, before: Option<&JobPlan>) -> JobPlan {
    let bare = plan(&job, &FakeConnectors).expect("it is right");
    for defaults in keeping_defaults(&bare, before, &FakeConnectors) {
        let operator = job.operators.iter_mut().find(|of| of.uid == defaults.uid).expect("it is in the job");
        operator.settings.extend(defaults.settings);
        operator.parallelism = defaults.parallelism;
    }
    plan(&job, &FakeConnectors).expect("it is still right")
}

/// The plan of a job that starts from another, or the first reason against it.
fn restored(before: &JobPlan, query: &str, setting: (&str, &str)) -> Result<JobPlan, String> {
    let now = submitted(job_with(query, setting), Some(before));
    let problem = verdicts(before, &now, &FakeConnectors).into_iter().flat_map(|of| of.problems).next();
    problem.map_or(Ok(now), |problem| Err(problem.reason))
}

#[test]
fn code_may_change_where_all_results_are_kept_or_are_stated_to_stay() {
    for hash in ["sha256", "installed_sha256"] {
        let (old, new) = ((hash, "1"), (hash, "2"));
        let complete = submitted(job_with(OF_UPDATES, old), None);
        let recoded = restored(&complete, OF_UPDATES, new).expect("it has all results");
        restored(&recoded, OF_UPDATES, old).expect("it still has them");
        let off = format!("SET 'table.exec.keep-results' = 'false'; {OF_UPDATES}");
        assert!(restored(&complete, &off, old).expect_err("they are lost").contains("would no longer"));

        let stateless = plan(&job_with(OF_UPDATES, old), &FakeConnectors).expect("it is right");
        let partial = restored(&stateless, OF_UPDATES, old).expect("it begins to keep them");
        for before in [stateless, partial] {
            let reason = restored(&before, OF_UPDATES, new).expect_err("some are missing");
            assert!(
                reason.starts_with("the code of python m.twice") && reason.contains("= 'v1'"),
                "{reason}"
            );
            restored(&before, &format!("SET 'python.same-results-as' = 'v1'; {OF_UPDATES}"), new)
                .expect("stated");
        }
    }
}

#[test]
fn rows_without_a_key_are_spread_only_where_their_order_does_not_count() {
    let subtasks = |query: &str| {
        let plan =
            submitted(job_with(&format!("SET 'parallelism.default' = '3'; {query}"), ("sha256", "")), None);
        plan.vertices
            .iter()
            .find(|of| of.operators.iter().any(|of| of.kind == "call"))
            .map(|of| of.parallelism)
    };
    let keyed = "SELECT page, twice(COUNT(*)) FROM clicks GROUP BY page";
    let queries = [keyed, OF_UPDATES, &OF_UPDATES.replace("MAX", "LAST_VALUE")];
    assert_eq!(queries.map(subtasks), [Some(3), Some(3), Some(1)]);
}

#[test]
fn other_job_parameters_are_new_code() {
    let before = plan(&job_with(OF_UPDATES, ("job_parameters", "a:1")), &FakeConnectors).unwrap();
    assert!(restored(&before, OF_UPDATES, ("job_parameters", "a:1")).is_ok());
    assert!(restored(&before, OF_UPDATES, ("job_parameters", "a:2")).unwrap_err().contains("has changed"));
}

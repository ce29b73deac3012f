//! Refuses a seed of dbt that would repeat or round rows. The adapter for Flink never empties the table, and
//! declares all numbers as `DECIMAL`. Ordinary SQL must append and round, and dbt's comment is optional, so
//! seeds are known by the exact blanks that the adapter's templates leave.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_client::jobs::is_terminal;
use weir_core::Settings;
use weir_graph::{SubmittedJob, SubmittedOperator};
use weir_proto::v1::ListJobsResponse;
use weir_sql::{Session, SqlProblem, Step};

use super::Run;
use super::catalog::declare;
use super::dbt::may_be_forgotten;
use crate::error::{ApiError, Result};
use crate::route::Call;

/// A query waits for slots, for a server that is away, and for open transactions.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How sources refuse a table that nothing has written yet.
const MISSING: [&str; 2] = ["[file-not-found]", "does not exist"];
/// The `query-comment` by which a user says that no forgotten job has written the seed.
const FIRST_SEED: &str = "first seed";

/// The table, if a statement declares that of a seed. A comment of dbt is before or after it.
fn seeded_table(statement: &str) -> Option<&str> {
    let sql = if statement.starts_with("/* ") { statement.split_once("*/")?.1 } else { statement };
    let (table, rest) = sql.trim_start().strip_prefix("create table if not exists ")?.split_once(" (")?;
    let has_layout = rest.contains(") with (\n       '") && rest.contains("'\n      \n    )");
    // For a project with a template of its own.
    let has_comment =
        statement.contains(r#"/* {"app": "dbt","#) && statement.contains(r#""node_id": "seed."#);
    (has_layout || has_comment).then_some(table)
}

/// The table, the columns and the rows, if a statement inserts those of a seed.
fn seeded_rows(statement: &str) -> Option<(&str, &str, &str)> {
    let (target, rows) =
        statement.strip_prefix("\n          insert into ")?.split_once(") values\n          (")?;
    let (table, columns) = target.split_once(" (")?;
    Some((table, columns, rows.strip_suffix(")\n      ")?))
}

/// Whether the type is a `DECIMAL` that has too few digits for a number, and would store `NULL`.
fn overflows(text: &str, number: f64, declared: &str) -> Option<bool> {
    let (precision, scale) = declared.strip_prefix("DECIMAL(")?.split_once(')')?.0.split_once(", ")?;
    // Written digits are counted, since a float rounds a long row of nines up.
    let plain = if text.contains(['e', 'E']) { number.to_string() } else { text.to_owned() };
    let whole = plain.trim_start_matches(['+', '-', '0']).split('.').next()?;
    Some(whole.len() + scale.parse::<usize>().ok()? > precision.parse::<usize>().ok()?)
}

/// The rows without the quotes that dbt gives to the numbers of a column with `column_types`.
///
/// **Errors**: a bare `DECIMAL` would round a value, or any `DECIMAL` would lose it.
fn exact_rows(rows: &str, columns: &str, types: &BTreeMap<&str, &str>) -> Result<String, String> {
    const NUMERIC: [&str; 5] = ["DECIMAL", "DOUBLE", "FLOAT", "BIGINT", "INT"];
    let (mut is_quoted, mut exact) = (false, Vec::new());
    let values = rows.split(|mark: char| {
        is_quoted ^= mark == '\'';
        mark == ',' && !is_quoted
    });
    for (value, column) in values.zip(columns.split(", ").cycle()) {
        let declared = types.get(column.trim_matches('`')).copied().unwrap_or_default();
        let text = value.trim_matches(['(', ')']).trim_matches('\'');
        let small = ["SMALLINT", "TINYINT"].into_iter().find(|name| declared.starts_with(name));
        exact.push(match (text.parse::<f64>().ok().filter(|number| number.is_finite()), small) {
            (Some(number), _) if declared == "DECIMAL(10, 0)" && number.fract().abs() > 0.0 => {
                return Err(format!("DECIMAL would round {text} in '{column}'"));
            }
            (Some(number), _) if overflows(text, number, declared) == Some(true) => {
                return Err(format!("{declared} cannot hold {text} in '{column}'"));
            }
            // These have no literals. The cast of a string refuses what is out of range.
            (_, Some(name)) if text.parse::<i64>().is_ok() => {
                value.replace(&format!("'{text}'"), &format!("CAST('{text}' AS {name})"))
            }
            (Some(_), _) if NUMERIC.iter().any(|name| declared.starts_with(name)) => {
                value.replace(&format!("'{text}'"), text)
            }
            _ => value.to_owned(),
        });
    }
    Ok(exact.join(","))
}

/// The last step of a script, which is only planned.
async fn plan(call: &Call, session: &Session, script: &str) -> Result<Result<Option<Step>, Vec<SqlProblem>>> {
    let planned = declare(call, &mut session.clone(), (script, &BTreeMap::new()), |_| Ok(())).await?;
    Ok(planned.map(|(mut steps, _)| steps.pop()))
}

/// The statement to plan in the place of this one. Only the insert of a seed is changed, or refused.
pub(super) async fn with_exact_numbers(call: &Call, session: &Session, statement: String) -> Result<String> {
    let seeded = seeded_rows(&statement).filter(|_| session.settings().is_batch());
    let Some((table, columns, values)) = seeded else { return Ok(statement) };
    let Ok(Some(Step::Rows { rows, .. })) = plan(call, session, &format!("DESCRIBE {table}")).await? else {
        return Ok(statement);
    };
    let types = rows.iter().filter_map(|row| Some((row.first()?.as_str(), row.get(1)?.as_str()))).collect();
    match exact_rows(values, columns, &types) {
        Ok(values) => Ok(format!("insert into {table} ({columns}) values ({values})")),
        Err(why) => Err(ApiError::conflict(format!(
            "{why} of the seed '{table}': set its column_types, such as DECIMAL(30, 10), and delete \
             ~/.dbt/flink-session.yml or drop the table, so that dbt declares it anew. dbt sends 10,000 rows \
             at a time: if the seed has more, also remove those that it has written"
        ))),
    }
}

/// Makes a source read what is there and end, without moving the offsets of a group.
fn read_once(source: &mut SubmittedOperator) {
    let left_out: &[&str] = match source.kind.as_str() {
        "kafka_source" | "kinesis_source" => {
            source.settings.insert("end".to_owned(), "latest".into());
            &["start", "group", "offset_reset", "discovery_interval"]
        }
        "file_source" => &["watch"],
        _ => &[],
    };
    source.settings.retain(|name, _| !left_out.contains(&name.as_str()));
}

/// Whether an operator is a sink that holds more after it got the same rows again.
fn repeats_rows(sink: &SubmittedOperator) -> bool {
    match sink.kind.as_str() {
        "dynamodb_sink" => false,
        "elasticsearch_sink" => !sink.settings.contains_key("key"),
        "redis_sink" => {
            let commands = Settings::new("", &sink.settings).texts("commands").unwrap_or_default();
            let verbs = commands.iter().filter_map(|command| command.split_whitespace().next());
            verbs.map(str::to_uppercase).any(|verb| verb.contains("INCRBY") || verb.contains("PUBLISH"))
        }
        kind => kind.ends_with("_sink"),
    }
}

/// A job with the name and the sink that those of the seed get; `None` if they cannot repeat rows.
async fn appending_job(call: &Call, session: &Session, table: &str) -> Result<Option<SubmittedJob>> {
    let insert = format!(
        "CREATE TEMPORARY TABLE weir_seed WITH ('connector' = 'datagen', 'number-of-rows' = '1') \
         LIKE {table} (EXCLUDING ALL); INSERT INTO {table} SELECT * FROM weir_seed"
    );
    match plan(call, session, &insert).await? {
        Ok(Some(Step::Insert(job))) if job.job.operators.iter().any(repeats_rows) => Ok(Some(job.job)),
        Ok(_) => Ok(None),
        Err(problems) => {
            Err(ApiError::conflict(Vec::from_iter(problems.into_iter().map(|of| of.reason)).join("; ")))
        }
    }
}

/// Judges a table that cannot be read by the cluster's jobs of this name, so that its first seed passes.
fn check_unwritten(listed: &ListJobsResponse, name: &str, table: &str, statement: &str) -> Result<()> {
    let why = match listed.jobs.iter().find(|of| of.name == name) {
        Some(of) => format!("job {} has inserted into it: give the seed a new alias", of.job_id),
        None if may_be_forgotten(listed, name) && !statement.contains(&format!("/* {FIRST_SEED} */")) => {
            format!("the cluster has forgotten its oldest jobs: run once with query-comment '{FIRST_SEED}'")
        }
        None => return Ok(()),
    };
    Err(ApiError::conflict(format!(
        "the table of the seed '{table}' may have rows already, so leave it out with --exclude. Weir cannot \
         read it, and {why} to write the rows all the same"
    )))
}

/// `None` if the table cannot be read.
async fn has_rows(call: &Call, session: &Session, table: &str) -> Result<Option<bool>> {
    let planned = plan(call, session, &format!("SELECT 1 FROM {table}")).await?;
    let Ok(Some(Step::Select(mut job, result))) = planned else { return Ok(None) };
    let declared = job.job.operators.clone();
    job.job.operators.iter_mut().for_each(read_once);
    if !job.is_bounded && job.job.operators == declared {
        return Err(ApiError::conflict("a query of it never ends: declare the seed without streaming reads"));
    }
    let mut run = Run::default();
    let Some(mut query) = run.query(call, job, result).await? else {
        let is_missing = run.problems.iter().all(|of| MISSING.iter().any(|text| of.reason.contains(text)));
        return Ok(is_missing.then_some(false));
    };
    let read = async {
        while let Some(rows) = query.next().await? {
            if !rows.is_empty() {
                return Ok(Some(true));
            }
        }
        Ok(Some(false))
    };
    let late = "a query of it did not end within a minute: it needs a free slot and the table's server";
    call.gateway().within(QUERY_TIMEOUT, read).await.unwrap_or_else(|| Err(ApiError::conflict(late)))
}

/// Checks a statement that the session has carried out.
pub(super) async fn check(call: &Call, session: &Session, statement: &str) -> Result<()> {
    let Some(table) = seeded_table(statement) else { return Ok(()) };
    // Before the query: a job that ends during it may publish rows that it does not see.
    let listed = call.cluster.listing().await?;
    let job = appending_job(call, session, table).await;
    let why = match has_rows(call, session, table).await {
        Ok(None) => return job?.map_or(Ok(()), |job| check_unwritten(&listed, &job.name, table, statement)),
        Ok(Some(false)) => {
            // If no insert can be planned, that of the seed says why.
            let Ok(Some(job)) = job else { return Ok(()) };
            match listed.jobs.iter().find(|of| of.name == job.name && !is_terminal(of.state())) {
                Some(of) => format!("may get rows from job {}, which must end first", of.job_id),
                None => return Ok(()),
            }
        }
        Ok(Some(true)) => "has rows already".to_owned(),
        Err(error) => format!("may have rows already ({})", error.message()),
    };
    Err(ApiError::conflict(format!(
        "the table of the seed '{table}' {why}, and dbt would add to them: empty it first, or leave the \
         seed out with --exclude"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_declaration_of_a_seed_is_checked() {
        let comment = r#"/* {"app": "dbt", "target_name": "a", "node_id": "seed.shop.known"} */"#;
        let create = "\n    create table if not exists known (n DECIMAL) with ('connector' = 'print')\n";
        let laid_out =
            create.replace("('connector' = 'print')", "(\n       'connector' = 'print'\n      \n    )");
        for (parts, table) in [
            (["", laid_out.as_str()], Some("known")),
            (["/* ours */\n", &laid_out], Some("known")),
            ([&laid_out, "/* ours */"], Some("known")),
            ([comment, create], Some("known")),
            ([create, comment], Some("known")),
            (["", create], None),
            ([comment, "drop table known"], None),
            ([&comment.replace("seed.", "model."), create], None),
        ] {
            assert_eq!(seeded_table(&parts.concat()), table);
        }
    }

    #[test]
    fn numbers_of_a_seed_are_exact_or_refused() {
        let insert = "\n          insert into t (a, b) values\n          (1,2),(3,4)\n      ";
        assert_eq!(seeded_rows(insert), Some(("t", "a, b", "1,2),(3,4")));
        assert_eq!(seeded_rows(insert.trim()), None);
        let types = BTreeMap::from([("a", "STRING"), ("b", "DECIMAL(10, 0)"), ("c", "DECIMAL(18, 6)")]);
        for (rows, exact) in [
            ("'x'',1.5',1.0,'-2.5'),('2.5',1.5E+3,'(1)'", Ok("'x'',1.5',1.0,-2.5),('2.5',1.5E+3,'(1)'")),
            ("'x',1,1),('y',-2.50,1", Err("DECIMAL would round -2.50 in 'b'")),
            ("'x',1E-7,1", Err("DECIMAL would round 1E-7 in 'b'")),
            ("'x',12345678901,1", Err("DECIMAL(10, 0) cannot hold 12345678901 in 'b'")),
            ("'x',-1E+10,1", Err("DECIMAL(10, 0) cannot hold -1E+10 in 'b'")),
            ("'007',-9999999999,'999999999999.999999'", Ok("'007',-9999999999,999999999999.999999")),
            ("'),(',1,'NaN'),('',1,'1 + 1'", Ok("'),(',1,'NaN'),('',1,'1 + 1'")),
        ] {
            assert_eq!(exact_rows(rows, "a, b, `c`", &types).as_deref().map_err(String::as_str), exact);
        }
    }

    #[test]
    fn small_integers_are_cast() {
        let exact = exact_rows("'-1'),('2.5'", "a", &BTreeMap::from([("a", "TINYINT")]));
        assert_eq!(exact.unwrap(), "CAST('-1' AS TINYINT)),('2.5'");
    }

    #[test]
    fn comment_vouches_only_for_forgotten_jobs() {
        let jobs = vec![weir_proto::v1::JobSummary { name: "known".into(), ..Default::default() }];
        let listed = ListJobsResponse { jobs, is_archive_full: true };
        let passes = |name, statement| check_unwritten(&listed, name, "t", statement).is_ok();
        assert!(passes("new", "/* first seed */"));
        assert!(!passes("new", "") && !passes("known", "/* first seed */"));
    }

    #[test]
    fn only_sinks_that_replace_rows_take_a_seed_again() {
        for (kind, setting, value, absorbs) in [
            ("http_sink", "key", "n", false),
            ("elasticsearch_sink", "index", "n", false),
            ("elasticsearch_sink", "key", "n", true),
            ("redis_sink", "commands", "SET {n} {v}", true),
            ("redis_sink", "commands", "SET last_publish {v}", true),
            ("redis_sink", "commands", "publish news {v}", false),
            ("redis_sink", "commands", "hincrby a {n} {v}", false),
        ] {
            let settings = BTreeMap::from([(setting.to_owned(), value.into())]);
            let sink = SubmittedOperator { kind: kind.to_owned(), settings, ..Default::default() };
            assert_eq!(!repeats_rows(&sink), absorbs, "{kind} {value}");
        }
    }
}

//! Refuses a seed of dbt that would repeat or round rows. The adapter for Flink never empties the table, and
//! declares all numbers as `DECIMAL`. Ordinary SQL must append and round, and dbt's comment is optional, so
//! seeds are known by the exact blanks that the adapter's templates leave.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_graph::SubmittedOperator;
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

/// The rows without the quotes that dbt gives to the numbers of a column with `column_types`.
///
/// **Errors**: a value that a bare `DECIMAL` would round, with its column.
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
        exact.push(match text.parse::<f64>() {
            Ok(number) if declared == "DECIMAL(10, 0)" && number.fract().abs() > 0.0 => {
                return Err(format!("{text} in '{column}'"));
            }
            Ok(_) if NUMERIC.iter().any(|name| declared.starts_with(name)) => value.replace('\'', ""),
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
        Err(rounded) => Err(ApiError::conflict(format!(
            "DECIMAL would round {rounded} of the seed '{table}': set its column_types, such as \
             DECIMAL(18, 6), and delete ~/.dbt/flink-session.yml or drop the table, so that dbt declares it \
             anew"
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
            let commands = format!("{:?}", sink.settings.get("commands")).to_uppercase();
            commands.contains("INCRBY") || commands.contains("PUBLISH ")
        }
        kind => kind.ends_with("_sink"),
    }
}

/// Judges a table that cannot be read by the cluster's jobs, so that its first seed passes.
async fn check_unwritten(call: &Call, session: &Session, table: &str) -> Result<()> {
    // Its job has the name and the sink that those of the seed get.
    let insert = format!(
        "CREATE TEMPORARY TABLE weir_seed WITH ('connector' = 'datagen', 'number-of-rows' = '1') \
         LIKE {table} (EXCLUDING ALL); INSERT INTO {table} SELECT * FROM weir_seed"
    );
    let why = match plan(call, session, &insert).await? {
        Ok(Some(Step::Insert(job))) if job.job.operators.iter().any(repeats_rows) => {
            let listed = call.cluster.listing().await?;
            match listed.jobs.iter().find(|of| of.name == job.job.name) {
                Some(of) => format!("job {} has inserted into it: give the seed a new alias", of.job_id),
                None if may_be_forgotten(&listed, &job.job.name) => {
                    "the cluster has forgotten its oldest jobs: use a plain INSERT".to_owned()
                }
                None => return Ok(()),
            }
        }
        Ok(_) => return Ok(()),
        Err(problems) => {
            return Err(ApiError::conflict(
                Vec::from_iter(problems.into_iter().map(|of| of.reason)).join("; "),
            ));
        }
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
    let why = match has_rows(call, session, table).await {
        Ok(None) => return check_unwritten(call, session, table).await,
        Ok(Some(false)) => return Ok(()),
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
            ("'x',1,1),('y',-2.50,1", Err("-2.50 in 'b'")),
            ("'x',1E-7,1", Err("1E-7 in 'b'")),
        ] {
            assert_eq!(exact_rows(rows, "a, b, `c`", &types).as_deref().map_err(String::as_str), exact);
        }
    }

    #[test]
    fn only_sinks_that_replace_rows_take_a_seed_again() {
        for (kind, setting, value, absorbs) in [
            ("http_sink", "key", "n", false),
            ("elasticsearch_sink", "index", "n", false),
            ("elasticsearch_sink", "key", "n", true),
            ("redis_sink", "commands", "SET {n} {v}", true),
            ("redis_sink", "commands", "hincrby a {n} {v}", false),
        ] {
            let settings = BTreeMap::from([(setting.to_owned(), value.into())]);
            let sink = SubmittedOperator { kind: kind.to_owned(), settings, ..Default::default() };
            assert_eq!(!repeats_rows(&sink), absorbs, "{kind} {value}");
        }
    }
}

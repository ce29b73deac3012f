//! Gives an Iceberg script for the release before the settings that it had there, while the cluster has a
//! process of that release. Planning adds new ones to it, for which [`super::upgrade`] would refuse it.

use std::collections::{BTreeMap, BTreeSet};

use arrow_schema::Schema;
use weir_connector_spec::texts;
use weir_core::{Changes, Problem, Value};
use weir_graph::plan::PlannedRole;
use weir_proto::{convert, v1};

use super::upgrade::older_process;
use crate::job::master::CoordinatorContext;
use crate::job::submit::{PreparedJob, plan};

const SINK: &str = "iceberg_sink";
const OLD_TYPES: &str = "until the cluster is upgraded, new columns get the types of Weir 0.1: a map whose \
                         keys are no texts is a list, and a row with a TIMESTAMP has no times with a zone";

/// A new job without the namespaces that no option has named. A restored one stays at the tables it had.
pub(super) async fn with_old_namespaces(graph: v1::JobGraph, context: &CoordinatorContext) -> v1::JobGraph {
    let mut plain = graph.clone();
    use_default_database(&mut plain);
    if plain != graph && older_process(context).await.is_some() { plain } else { graph }
}

fn use_default_database(graph: &mut v1::JobGraph) {
    let tables = graph.operators.iter_mut().filter(|of| [SINK, "iceberg_source"].contains(&of.kind.as_str()));
    for operator in tables {
        let Ok(mut settings) = convert::struct_to_map(operator.settings.clone()) else { continue };
        if settings.remove("database_is_implied") == Some(Value::Bool(true)) {
            // Named, so that a table which a new worker creates still stands in after the upgrade.
            settings.insert("database".to_owned(), "default_database".into());
            operator.settings = Some(convert::map_to_struct(&settings));
        }
    }
}

/// The job with the earlier settings for its sinks that append. Only its plan shows which those are.
pub(super) async fn with_plain_appends(
    job: PreparedJob,
    context: &CoordinatorContext,
) -> Result<PreparedJob, Vec<Problem>> {
    let (mut graph, mut risks) = (job.graph.clone(), job.risks.clone());
    for operator in graph.operators.iter_mut().filter(|of| of.kind == SINK) {
        let sink = job.plan.operators_in(PlannedRole::Sink).find(|of| of.uid.0 == operator.uid);
        let (Some(sink), Ok(given)) = (sink, convert::struct_to_map(operator.settings.clone())) else {
            continue;
        };
        let plain = plain_append(given.clone(), &sink.output);
        if ["map_columns", "zoneless_columns"].iter().any(|name| plain.get(*name) != given.get(*name)) {
            let (operator, reason) = (operator.uid.clone(), OLD_TYPES.to_owned());
            risks.push(Problem { operator, field: String::new(), reason, nearest: None });
        }
        operator.settings = Some(convert::map_to_struct(&plain));
    }
    if graph == job.graph || older_process(context).await.is_none() {
        return Ok(job);
    }
    let planned = plan(graph, context).await?;
    Ok(PreparedJob { splits: job.splits, risks, ..planned })
}

/// Leaves the settings of upserts as they are.
fn plain_append(mut settings: BTreeMap<String, Value>, input: &Schema) -> BTreeMap<String, Value> {
    let is_off = |is: &Value| {
        *is == Value::Bool(false) || is.as_text().is_some_and(|is| is.eq_ignore_ascii_case("false"))
    };
    // A property can turn upserts on too.
    let appends =
        settings.get("upsert_enabled").is_none_or(is_off) && !settings.contains_key("table_properties");
    if !appends || !matches!(Changes::of(input), Changes::Append) {
        return settings;
    }
    settings.retain(|name, _| !["primary_key", "upsert_enabled", "map_columns"].contains(&name.as_str()));
    // The release before knows only whole columns.
    let is_column = |name: &&str| input.fields().find(name).is_some();
    if let Some(Value::List(paths)) = settings.get("zoneless_columns")
        && !paths.iter().filter_map(Value::as_text).all(|path| is_column(&path))
    {
        let columns = paths.iter().filter_map(|path| {
            std::iter::successors(path.as_text(), |path| Some(path.rsplit_once('.')?.0)).find(is_column)
        });
        let columns = texts(BTreeSet::from_iter(columns));
        settings.insert("zoneless_columns".to_owned(), columns);
    }
    settings
}

#[cfg(test)]
mod tests {
    use weir_testkit::rules::updating;
    use weir_testkit::schema;

    use super::*;

    fn settings<const N: usize>(all: [(&str, Value); N]) -> BTreeMap<String, Value> {
        all.map(|(name, value)| (name.to_owned(), value)).into()
    }

    #[test]
    fn only_appends_lose_their_new_settings() {
        let given = |upserts: Value| {
            settings([
                ("primary_key", texts(["k"])),
                ("upsert_enabled", upserts),
                ("map_columns", texts(["r.m"])),
                ("zoneless_columns", texts(["r.a", "r.b.c", "t"])),
            ])
        };
        let (columns, plain) = ("k INT, r INT, t INT", settings([("zoneless_columns", texts(["r", "t"]))]));
        for off in [Value::Bool(false), Value::from("false")] {
            assert_eq!(plain_append(given(off.clone()), &schema(columns)), plain);
            assert_eq!(plain_append(given(off.clone()), &updating(columns)), given(off));
        }
        assert_eq!(plain_append(given(true.into()), &schema(columns)), given(true.into()));
    }

    #[test]
    fn only_an_implied_namespace_is_taken_away() {
        for (is_implied, count) in [(true, 1), (false, 2)] {
            let given = settings([("database", "north".into()), ("database_is_implied", is_implied.into())]);
            let settings = Some(convert::map_to_struct(&given));
            let operators = vec![v1::Operator { kind: SINK.to_owned(), settings, ..Default::default() }];
            let mut graph = v1::JobGraph { operators, ..Default::default() };
            use_default_database(&mut graph);
            assert_eq!(graph.operators[0].settings.as_ref().unwrap().fields.len(), count);
        }
    }
}

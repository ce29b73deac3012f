//! Lets a restored job, its sources and its sinks keep the defaults that they had in the checkpoint (pure).

use prost::Message;
use weir_checkpoint::Manifest;
use weir_connector_api::Registry;
use weir_connector_spec::Connectors;
use weir_connector_spec::time_zone::{LOCAL_COLUMNS, TIME_ZONE, ZONE_IS_IMPLIED};
use weir_core::{Problem, Value};
use weir_proto::{convert, v1};

/// The graph with those defaults. Judging the state reports a checkpoint whose graph cannot be read.
pub(super) fn with_earlier_defaults(
    mut graph: v1::JobGraph,
    manifest: &Manifest,
    registry: &Registry,
    risks: &mut Vec<Problem>,
) -> v1::JobGraph {
    let Ok(earlier) = v1::JobGraph::decode(manifest.graph.clone()) else { return graph };
    for operator in &mut graph.operators {
        if let Some(before) =
            earlier.operators.iter().find(|of| of.uid == operator.uid && of.kind == operator.kind)
            && let Ok(before) = convert::struct_to_map(before.settings.clone())
            && let Ok(given) = convert::struct_to_map(operator.settings.clone())
        {
            let mut settings = given.clone();
            registry.connectors().rules_of_kind(&operator.kind).carry_over(&before, &mut settings);
            if settings != given {
                operator.settings = Some(convert::map_to_struct(&settings));
            }
        }
    }
    super::value_forms::keep_marks(&mut graph, &earlier, registry.connectors());
    risks.extend(keep_utc(&mut graph, &earlier, registry.connectors()));
    graph
}

/// A job that has converted the times of its databases in UTC goes on so, whatever the session's zone: in
/// another, a retraction would not equal its row. That holds for its new tables too, or a copy would be
/// shifted. A table that names its own zone gets it. Returns the warnings.
fn keep_utc(graph: &mut v1::JobGraph, earlier: &v1::JobGraph, connectors: &Connectors) -> Vec<Problem> {
    let is_implied = |of: &v1::Operator| Zone::of(of, connectors).is_some_and(|zone| zone.is_implied);
    let zone_before = |of: &v1::Operator| {
        let before = earlier.operators.iter().find(|before| before.uid == of.uid)?;
        Some(Zone::of(before, connectors)?.name)
    };
    let keeps_utc = !earlier.operators.iter().any(is_implied)
        && graph.operators.iter().any(|of| is_implied(of) && zone_before(of).as_deref() == Some(UTC));
    let keep = |operator: &mut v1::Operator| {
        let (zone, before) = (Zone::of(operator, connectors)?, zone_before(operator));
        let reason = if keeps_utc && zone.is_implied && before.as_deref().is_none_or(|name| name == UTC) {
            *operator = zone.in_utc;
            "it converts between local times and instants in UTC, as the job in the checkpoint did; for \
             another zone, set 'time-zone' on the table"
                .to_owned()
        } else {
            format!(
                "it converts between local times and instants in {}, and did so in {}: earlier rows keep \
                 their times, so an update may not find its row. Start without state to convert all rows",
                zone.name,
                before.filter(|name| *name != zone.name)?
            )
        };
        let (operator, field) = (operator.uid.clone(), TIME_ZONE.name.to_owned());
        Some(Problem { operator, field, reason, nearest: None })
    };
    graph.operators.iter_mut().filter_map(keep).collect()
}

const UTC: &str = "UTC";

/// The zone of an operator that reads, writes or looks up a database.
struct Zone {
    name: String,
    /// Whether it comes from the SQL session.
    is_implied: bool,
    /// The operator without it.
    in_utc: v1::Operator,
}

impl Zone {
    fn of(operator: &v1::Operator, connectors: &Connectors) -> Option<Zone> {
        let mut settings = convert::struct_to_map(operator.settings.clone()).ok()?;
        let (name, table) = if operator.kind == "lookup" {
            let Value::Map(table) = settings.get_mut("table")? else { return None };
            (table.get("kind")?.as_text()?.to_owned(), table)
        } else {
            (operator.kind.clone(), &mut settings)
        };
        let mut kinds = connectors.iter().flat_map(|connector| connector.kinds());
        kinds.find(|(_, kind)| kind.name == name && kind.has(LOCAL_COLUMNS.name))?;
        let [zone, implied, _] = [TIME_ZONE, ZONE_IS_IMPLIED, LOCAL_COLUMNS].map(|of| table.remove(of.name));
        Some(Zone {
            name: zone.as_ref().and_then(Value::as_text).unwrap_or(UTC).to_owned(),
            is_implied: implied == Some(Value::Bool(true)),
            in_utc: v1::Operator { settings: Some(convert::map_to_struct(&settings)), ..operator.clone() },
        })
    }
}

#[cfg(test)]
mod tests {
    use weir_connector_spec::{Connector, Draft, Kind, Position, SqlTable};

    use super::*;

    const KIND: Kind = Kind::new("db", &[&[TIME_ZONE, ZONE_IS_IMPLIED, LOCAL_COLUMNS]]);
    const DATABASE: Connector = Connector { source: Some(&KIND), ..Connector::new("db", "") };
    const TOKYO: &str = "Asia/Tokyo";

    fn connectors() -> Connectors {
        let mut connectors = Connectors::default();
        connectors.add(&DATABASE);
        connectors
    }

    /// Tables with their option `time-zone`, as a session in this zone plans them.
    fn job(session: &str, tables: &[(&str, Option<&str>)]) -> v1::JobGraph {
        let operator = |&(name, zone): &(&str, Option<&str>)| {
            let position = Position::default();
            let options = zone.map(|zone| ("time-zone".to_owned(), (zone.to_owned(), position)));
            let table = SqlTable {
                name,
                own_name: name,
                position,
                columns: Vec::new(),
                metadata: Vec::new(),
                primary_key: &[],
                partitioned_by: &[],
                options: &options.into_iter().collect(),
                connectors: &connectors(),
                read_yaml: |text| Ok(Value::from(text)),
            };
            let mut draft = Draft::new(&table, KIND).unwrap();
            draft.set_time_zone(session);
            let settings = Some(convert::map_to_struct(&draft.settings));
            v1::Operator { uid: name.to_owned(), kind: "db".to_owned(), settings, ..Default::default() }
        };
        v1::JobGraph { operators: tables.iter().map(operator).collect(), ..Default::default() }
    }

    #[test]
    fn job_that_had_no_zone_keeps_utc_for_all_its_tables() {
        let tables = [("a", None), ("b", None)];
        for (uid, was, is, warning_count) in
            [("a", UTC, UTC, 2), ("a", TOKYO, TOKYO, 0), ("c", UTC, TOKYO, 0)]
        {
            let mut graph = job(TOKYO, &tables);
            assert_eq!(keep_utc(&mut graph, &job(was, &[(uid, None)]), &connectors()).len(), warning_count);
            assert_eq!(graph, job(is, &tables));
        }
    }

    #[test]
    fn table_gets_its_own_zone_and_the_others_keep_utc_at_each_restore() {
        let tables = [("a", Some(TOKYO)), ("b", None)];
        let mut earlier = job(UTC, &[("a", None), ("b", None)]);
        for warned in [vec!["a", "b"], vec!["b"]] {
            let mut graph = job(TOKYO, &tables);
            let warnings = keep_utc(&mut graph, &earlier, &connectors());
            assert_eq!(warnings.iter().map(|of| of.operator.as_str()).collect::<Vec<_>>(), warned);
            assert_eq!(graph, job(UTC, &tables));
            earlier = graph;
        }
    }
}

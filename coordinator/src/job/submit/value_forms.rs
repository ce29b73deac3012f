//! Tells the tables of databases whether the job's state may hold their values in a form that Weir 0.3 read:
//! a `char(n)` with its padding, or a geometry in hexadecimal (pure). Only the database knows whether a table
//! has such a column, so its connector stops the job.
//!
//! A submission gives each table the setting with which a worker of 0.3 reads today's form too. So a stored
//! table without that setting is from 0.3, and gets a mark that changes nothing for such a worker.

use std::collections::BTreeMap;

use weir_connector_spec::Connectors;
use weir_core::Value;
use weir_proto::{convert, v1};

use super::migrate::KEYS_OF_SINKS;

/// The kinds of steps whose state has no values.
const PASSING_KINDS: [&str; 5] = ["filter", "lookup", "project", "union", "watermark"];

type Table = BTreeMap<String, Value>;

/// The settings for one kind of value, each with its name.
struct Form {
    present: (&'static str, Value),
    earlier: (&'static str, Value),
}

impl Form {
    fn is_present(&self, table: &Table) -> bool {
        table.get(self.present.0) == Some(&self.present.1)
    }
}

fn add((name, value): &(&str, Value), table: &mut Table) {
    table.entry((*name).to_owned()).or_insert_with(|| value.clone());
}

/// The settings of the table that an operator reads or looks up, if those have a form.
fn table_of(operator: &v1::Operator, connectors: &Connectors) -> Option<(Table, Form)> {
    let mut table = convert::struct_to_map(operator.settings.clone()).ok()?;
    let mut name = operator.kind.clone();
    if name == "lookup" {
        table = table.get("table")?.as_map()?.clone();
        name = table.get("kind")?.as_text()?.to_owned();
    }
    let mut kinds = connectors.iter().flat_map(|connector| connector.kinds());
    let (_, kind) = kinds.find(|(_, kind)| kind.name == name)?;
    let forms = [
        Form {
            present: ("char_padding", "trim".into()),
            earlier: ("compared_columns", Value::List(Vec::new())),
        },
        Form { present: ("json_geometries", true.into()), earlier: ("json_geometries", false.into()) },
    ];
    Some((table, forms.into_iter().find(|form| kind.has(form.present.0))?))
}

/// Calls `change` with each such table and the uid of its operator.
fn change_tables(
    graph: &mut v1::JobGraph,
    connectors: &Connectors,
    change: impl Fn(&str, &Form, &mut Table),
) {
    for operator in &mut graph.operators {
        let Some((mut table, form)) = table_of(operator, connectors) else { continue };
        change(&operator.uid, &form, &mut table);
        if operator.kind == "lookup" {
            let Ok(mut settings) = convert::struct_to_map(operator.settings.clone()) else { continue };
            settings.insert("table".to_owned(), Value::Map(table));
            table = settings;
        }
        operator.settings = Some(convert::map_to_struct(&table));
    }
}

/// Whether later rows may have to equal what an operator has kept, emitted or written as a key.
fn remembers_values(operator: &v1::Operator, connectors: &Connectors) -> bool {
    let mut kinds = connectors.iter().flat_map(|connector| connector.kinds());
    match kinds.find(|(role, kind)| *role != "lookup" && kind.name == operator.kind) {
        Some(("sink", _)) => {
            let has = |key: &&str| operator.settings.as_ref().is_some_and(|of| of.fields.contains_key(*key));
            KEYS_OF_SINKS.iter().any(has)
        }
        Some(_) => operator.kind.ends_with("_cdc_source"),
        None => !PASSING_KINDS.contains(&operator.kind.as_str()),
    }
}

/// A submitted graph whose tables read the present forms.
pub(super) fn submitted(mut graph: v1::JobGraph, connectors: &Connectors) -> v1::JobGraph {
    change_tables(&mut graph, connectors, |_, form, table| add(&form.present, table));
    graph
}

/// A stored graph with the marks. A job that remembers no values needs none.
pub(super) fn stored(mut graph: v1::JobGraph, connectors: &Connectors) -> v1::JobGraph {
    let remembers = graph.operators.iter().any(|operator| remembers_values(operator, connectors));
    change_tables(&mut graph, connectors, |_, form, table| {
        if !table.contains_key(form.present.0) {
            add(if remembers { &form.earlier } else { &form.present }, table);
        }
    });
    graph
}

/// Gives a graph the marks of the one whose state it restores. A finished scan does not look at its table
/// again, so a new table, whose values may meet those of the scan, gets a mark too.
pub(super) fn keep_marks(graph: &mut v1::JobGraph, earlier: &v1::JobGraph, connectors: &Connectors) {
    if !earlier.operators.iter().any(|operator| remembers_values(operator, connectors)) {
        // It passes on no `keep` either, which its user could not remove then.
        return;
    }
    let earlier = stored(earlier.clone(), connectors);
    let has_marked_scan = earlier.operators.iter().any(|operator| {
        operator.kind == "jdbc_source"
            && table_of(operator, connectors).is_some_and(|(table, form)| !form.is_present(&table))
    });
    change_tables(graph, connectors, |uid, form, table| {
        let namesake = earlier.operators.iter().find(|before| before.uid == uid);
        let before = namesake.and_then(|before| table_of(before, connectors));
        let marks = match before.filter(|(_, of)| of.present == form.present) {
            Some((before, _)) if !form.is_present(&before) => before,
            None if has_marked_scan && form.present.0 == "char_padding" => Table::new(),
            _ => return,
        };
        for name in [form.present.0, form.earlier.0] {
            table.remove(name);
            table.extend(marks.get(name).map(|value| (name.to_owned(), value.clone())));
        }
        add(&form.earlier, table);
    });
}

#[cfg(test)]
mod tests {
    use weir_connector_spec::{Connector, Kind, Takes, setting};

    use super::*;

    const SCAN: Kind = Kind::new("jdbc_source", &[&[setting("char_padding", Takes::Ignored, "")]]);
    const LOOKUP: Kind = Kind::new("jdbc", &[&[setting("char_padding", Takes::Ignored, "")]]);
    const DATABASE: Connector =
        Connector { source: Some(&SCAN), lookup: Some(&LOOKUP), ..Connector::new("jdbc", "") };

    fn connectors() -> Connectors {
        let mut connectors = Connectors::default();
        connectors.add(&DATABASE);
        connectors
    }

    /// Operators whose uid is their kind.
    fn job(kinds: &[&str]) -> v1::JobGraph {
        let settings = Table::from([("table".to_owned(), Value::from([("kind", "jdbc".into())]))]);
        let operator = |kind: &&str| v1::Operator {
            uid: (*kind).to_owned(),
            kind: (*kind).to_owned(),
            settings: Some(convert::map_to_struct(&settings)),
            ..Default::default()
        };
        v1::JobGraph { operators: kinds.iter().map(operator).collect(), ..Default::default() }
    }

    /// Whether each table has the mark.
    fn marks(graph: &v1::JobGraph) -> Vec<bool> {
        let tables = graph.operators.iter().filter_map(|operator| table_of(operator, &connectors()));
        let is_marked = |(table, form): (Table, Form)| {
            assert_ne!(form.is_present(&table), table.contains_key(form.earlier.0));
            !form.is_present(&table)
        };
        tables.map(is_marked).collect()
    }

    #[test]
    fn only_a_job_of_an_earlier_release_that_remembers_values_is_marked() {
        let (connectors, counting) = (connectors(), job(&["jdbc_source", "lookup", "aggregate"]));
        assert_eq!(marks(&stored(counting.clone(), &connectors)), [true, true]);
        assert_eq!(marks(&stored(submitted(counting, &connectors), &connectors)), [false, false]);
        let passing = job(&["jdbc_source", "watermark", "lookup", "filter"]);
        assert_eq!(marks(&stored(passing, &connectors)), [false, false]);
    }

    #[test]
    fn job_that_remembers_no_values_can_give_up_its_padding() {
        let (connectors, mut earlier) = (connectors(), job(&["lookup", "filter"]));
        let new = submitted(earlier.clone(), &connectors);
        change_tables(&mut earlier, &connectors, |_, _, table| add(&("char_padding", "keep".into()), table));
        let mut graph = new.clone();
        keep_marks(&mut graph, &earlier, &connectors);
        assert_eq!(graph, new);
    }

    #[test]
    fn marks_last_for_as_long_as_the_state() {
        let connectors = connectors();
        let new = submitted(job(&["jdbc_source", "lookup", "aggregate"]), &connectors);
        for (mut earlier, expected) in [
            (job(&["lookup", "aggregate"]), [false, true]),
            (job(&["jdbc_source", "aggregate"]), [true, true]),
            (new.clone(), [false, false]),
        ] {
            for _restore in 0..2 {
                let mut graph = new.clone();
                keep_marks(&mut graph, &earlier, &connectors);
                assert_eq!(marks(&graph), expected);
                earlier = graph;
            }
        }
    }
}

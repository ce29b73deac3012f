//! `DESCRIBE`, `SHOW` and a bare `SET`: what a session has, as rows or as text. The session calls it. It
//! changes nothing, and must never show a secret.

use std::collections::BTreeSet;

use weir_connector_spec::PartitionTransform;
use weir_core::wildcard::SQL_LIKE;

use super::{Session, Step};
use crate::catalog::namespace::Database;
use crate::catalog::{Origin, Table, TableColumn};
use crate::problem::{Position, Result};
use crate::settings::SessionSettings;
use crate::sql_type::Column;
use crate::syntax::script::spelled;
use crate::syntax::statement::{NamePattern, Shown};
use crate::syntax::table::{ColumnDeclaration, Definition, TableDeclaration};
use crate::syntax::{Name, Path};
use crate::{scalar, tables};

/// What stands in the place of a secret.
pub(super) const HIDDEN: &str = "******";

impl Session {
    /// The columns of a table or a view, as Flink describes them.
    pub(super) fn describe(&self, path: &Path) -> Result<Step> {
        let first = |column: &Column| {
            vec![
                column.name.clone(),
                column.sql_type.to_string(),
                column.is_nullable.to_string().to_uppercase(),
            ]
        };
        let mut rows = Vec::new();
        if let Some(view) = self.catalog.views.get(&self.address(path)?.key()) {
            rows.extend(view.columns.iter().map(first));
        } else {
            let (table, declaration) = self.declared("table or view", path)?;
            for (TableColumn { column, origin }, declared) in table.columns.iter().zip(&declaration.columns) {
                let watermark = declaration.watermark.as_ref().filter(|(of, _)| of.text == column.name);
                let mut row = first(column);
                row[1] += match origin {
                    Origin::ProcessingTime => " *PROCTIME*",
                    _ => watermark.map_or("", |_| " *ROWTIME*"),
                };
                let key = format!("PRI({})", table.primary_key.join(", "));
                row.push(if table.primary_key.contains(&column.name) { key } else { String::new() });
                row.push(extras(declared));
                row.push(watermark.map(|(_, expr)| expr.to_string()).unwrap_or_default());
                row.extend(declared.comment.clone());
                rows.push(row);
            }
        }
        let width = rows.iter().map(Vec::len).max().unwrap_or(0).max(6);
        rows.iter_mut().for_each(|row| row.resize(width, String::new()));
        let columns = ["name", "type", "null", "key", "extras", "watermark", "comment"];
        Ok(Step::Rows { columns: columns.iter().take(width).map(|name| (*name).to_owned()).collect(), rows })
    }

    pub(super) fn show(&self, shown: &Shown, pattern: Option<&NamePattern>) -> Result<Step> {
        let list = |column: &str, names: BTreeSet<&str>| Step::Rows {
            columns: vec![column.to_owned()],
            rows: names.into_iter().map(|name| vec![name.to_owned()]).collect(),
        };
        let namespace = &self.catalog.namespace;
        let current = &namespace.current;
        let within = |names: &[Name]| -> Result<Vec<(&str, &str)>> {
            let database = namespace.database(names, current);
            namespace.check_cluster(&database.catalog, Position::default())?;
            let found = namespace.names_in(&database);
            // Temporary names need no database.
            if found.is_empty() && !names.is_empty() {
                namespace.existing_database(names, current)?;
            }
            Ok(found)
        };
        let in_python = || self.catalog.external.keys().map(String::as_str);
        let mut step = match shown {
            Shown::Tables(names) => {
                let (database, mut own) = (namespace.database(names, current), within(names)?);
                own.retain(|(key, _)| !self.is_outside(&database) || self.temporary.contains_key(*key));
                let own = own.into_iter().map(|(_, name)| name);
                list("table name", own.chain(namespace.listed_in(&database)).collect())
            }
            Shown::Views(names) => {
                let views =
                    within(names)?.into_iter().filter(|(key, _)| self.catalog.views.contains_key(*key));
                list("view name", views.map(|(_, name)| name).collect())
            }
            Shown::Functions(names) => {
                within(names)?;
                let built_in = scalar::function_names_with(&self.catalog.functions);
                list("function name", built_in.into_iter().chain(in_python()).collect())
            }
            Shown::UserFunctions(names) => {
                within(names).map(|_| list("function name", in_python().collect()))?
            }
            Shown::Catalogs => list("catalog name", namespace.catalogs.keys().map(String::as_str).collect()),
            Shown::Databases(catalog) => {
                catalog.iter().try_for_each(|name| namespace.catalog(name).map(drop))?;
                let catalog = catalog.as_ref().map_or(&current.catalog, |name| &name.text);
                namespace.check_cluster(catalog, Position::default())?;
                list("database name", namespace.databases_of(catalog).collect())
            }
            Shown::CurrentCatalog => list("current catalog name", [current.catalog.as_str()].into()),
            Shown::CurrentDatabase => list("current database name", [current.name.as_str()].into()),
            Shown::Fixed(columns, row) => {
                let owned = |texts: &[&str]| Vec::from_iter(texts.iter().map(|text| (*text).to_owned()));
                Step::Rows { columns: owned(columns), rows: Vec::from_iter(row.map(owned)) }
            }
            Shown::Columns(path) => self.describe(path)?,
            Shown::Create(path) => Step::Text(self.creation(path)?),
        };
        if let (Step::Rows { rows, .. }, Some(NamePattern { pattern, is_negated })) = (&mut step, pattern) {
            rows.retain(|row| row.first().is_some_and(|name| is_like(name, pattern) != *is_negated));
        }
        Ok(step)
    }

    pub(super) fn show_settings(&self) -> Step {
        let row = |(key, value): (&str, &str)| {
            let is_secret = ["secret", "password", "token", "env."].iter().any(|sign| key.contains(sign))
                || tables::has_secret_parameter(key, value)
                || !SessionSettings::is_key(key)
                    && (key.contains("key") || tables::is_secret_option(key, value, false));
            vec![key.to_owned(), if is_secret { HIDDEN } else { value }.to_owned()]
        };
        Step::Rows {
            columns: vec!["key".to_owned(), "value".to_owned()],
            rows: self.settings.all().map(row).collect(),
        }
    }

    /// The statement that creates a table or a view.
    fn creation(&self, path: &Path) -> Result<String> {
        let address = self.address(path)?;
        let (key, current) = (address.key(), &self.catalog.namespace.current);
        let is_plain = |database: &&Database| *database == current && *current == Database::default();
        let within = address.database.iter().filter(|database| !is_plain(database));
        let within: String =
            within.map(|of| format!("{}.{}.", name_of(&of.catalog), name_of(&of.name))).collect();
        let name = within + &name_of(&address.name);
        let create = if self.temporary.contains_key(&key) { "CREATE TEMPORARY" } else { "CREATE" };
        if let Some(view) = self.catalog.views.get(&key) {
            let columns = listed(view.columns.iter().map(|column| &column.name));
            return Ok(format!("{create} VIEW {name} {columns} AS\n{}", spelled(&view.tokens)));
        }
        let (table, declaration) = self.declared("table or view", path)?;
        Ok(create_table(&format!("{create} TABLE {name}"), table, declaration, |key| {
            tables::is_secret(table, key)
        }))
    }
}

/// SQL's `LIKE`, in any case.
pub(super) fn is_like(name: &str, pattern: &str) -> bool {
    SQL_LIKE.matches(&pattern.to_lowercase(), &name.to_lowercase())
}

pub(super) fn name_of(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

pub(super) fn text_of(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

pub(super) fn listed<'a>(names: impl Iterator<Item = &'a String>) -> String {
    format!("({})", names.map(|name| name_of(name)).collect::<Vec<_>>().join(", "))
}

/// Where the values of a column come from, if not from the record.
fn extras(column: &ColumnDeclaration) -> String {
    match &column.definition {
        Definition::Computed(expr) => format!("AS {expr}"),
        Definition::Typed { metadata: Some((key, is_virtual)), .. } => {
            format!("METADATA FROM {}{}", text_of(key), if *is_virtual { " VIRTUAL" } else { "" })
        }
        Definition::Typed { .. } => String::new(),
    }
}

/// The statement that creates a table, without the values of the options that are hidden.
pub(super) fn create_table(
    head: &str,
    table: &Table,
    declaration: &TableDeclaration,
    is_hidden: impl Fn(&str) -> bool,
) -> String {
    let comment = |text: &Option<String>| text.as_ref().map(|text| format!("COMMENT {}", text_of(text)));
    let column = |column: &ColumnDeclaration| {
        let mut words = vec![name_of(&column.name.text)];
        if let Definition::Typed { sql_type, length, is_nullable, .. } = &column.definition {
            words.push(format!(
                "{}{}",
                length.type_name(sql_type),
                if *is_nullable { "" } else { " NOT NULL" }
            ));
        }
        words.extend(Some(extras(column)).filter(|extras| !extras.is_empty()));
        words.extend(comment(&column.comment));
        words.join(" ")
    };
    let mut elements: Vec<String> = declaration.columns.iter().map(column).collect();
    if let Some((name, expr)) = &declaration.watermark {
        elements.push(format!("WATERMARK FOR {} AS {expr}", name_of(&name.text)));
    }
    if !table.primary_key.is_empty() {
        let name: String =
            declaration.constraint.iter().map(|of| format!("CONSTRAINT {} ", name_of(of))).collect();
        elements.push(format!("{name}PRIMARY KEY {} NOT ENFORCED", listed(table.primary_key.iter())));
    }
    let mut lines = vec![format!("{head} (\n  {}\n)", elements.join(",\n  "))];
    lines.extend(comment(&declaration.comment));
    if !declaration.partitioned_by.is_empty() {
        let items = declaration.partitioned_by.iter().map(|item| match declaration.transform(item) {
            Some(of) => PartitionTransform { column: &name_of(of.column), ..of }.to_string(),
            None => name_of(&item.text),
        });
        lines.push(format!("PARTITIONED BY ({})", Vec::from_iter(items).join(", ")));
    }
    let options = table.options.iter().map(|(key, (value, _))| {
        format!("{} = {}", text_of(key), text_of(if is_hidden(key) { HIDDEN } else { value }))
    });
    lines.push(format!("WITH (\n  {}\n)", options.collect::<Vec<_>>().join(",\n  ")));
    lines.join("\n")
}

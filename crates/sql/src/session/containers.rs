//! Carries out the statements about catalogs and databases. They only group names. It must not know what a
//! table is.

use super::show::{name_of, text_of};
use super::{Session, Step, done};
use crate::catalog::namespace::{CATALOG_TYPE, Database, Properties};
use crate::problem::{Position, Result, SqlProblem};
use crate::syntax::Name;
use crate::syntax::alter::OptionChanges;
use crate::syntax::container::{Action, Container};
use crate::tables;

impl Session {
    pub(super) fn act_on(&mut self, container: &Container, action: Action) -> Result<Step> {
        if let Some(step) = self.guard_cluster(container, &action)? {
            return Ok(step);
        }
        match container {
            Container::Catalog(name) => self.act_on_catalog(name, action),
            Container::Database(names) => self.act_on_database(names, action),
        }
    }

    pub(super) fn act_on_catalog(&mut self, name: &Name, action: Action) -> Result<Step> {
        let (namespace, text) = (&mut self.catalog.namespace, &name.text);
        let said = |what: &str| Ok(Step::done(format!("catalog '{text}' {what}")));
        let mut properties = match (namespace.catalog(name).cloned(), &action) {
            (Ok(_), Action::Create { may_exist: true, .. }) => return said("exists already"),
            (Ok(_), Action::Create { .. }) => return Err(exists("catalog", text, name.position)),
            (Err(_), Action::Create { .. }) => Properties::default(),
            (Err(_), Action::Drop { may_be_missing: true, .. }) => return said("was not there"),
            (found, _) => found?,
        };
        let what = match action {
            Action::Drop { .. } if namespace.current.catalog == *text => {
                let reason = format!("the catalog '{text}' is in use: USE CATALOG another one first");
                return Err(SqlProblem::new(name.position, reason));
            }
            Action::Drop { .. } => {
                namespace.catalogs.remove(text);
                namespace.listed = None;
                self.outside.catalogs.remove(text);
                self.drop_databases(|database| database.catalog == *text);
                return said("is dropped");
            }
            Action::Use => {
                self.catalog.namespace.current = self.first_database(text);
                return said("is in use");
            }
            Action::Describe { has_options } => {
                let kind = properties.options.get(CATALOG_TYPE.0).map_or("", String::as_str);
                return Ok(described([("name", text), ("type", kind)], &properties, has_options));
            }
            Action::ShowCreate => return Ok(created(&format!("CATALOG {}", name_of(text)), &properties)),
            change => changed(&mut properties, change),
        };
        let warnings = self.open_catalog(name, &mut properties.options)?;
        self.catalog.namespace.catalogs.insert(text.clone(), properties);
        let first = self.first_database(text);
        self.catalog.namespace.databases.entry(first).or_default();
        Ok(done(format!("catalog '{text}' {what}"), warnings))
    }

    fn act_on_database(&mut self, names: &[Name], action: Action) -> Result<Step> {
        let namespace = &mut self.catalog.namespace;
        let database = namespace.database(names, &namespace.current);
        let position = names.last().map(|name| name.position).unwrap_or_default();
        let said = |what: &str| Ok(Step::done(format!("database '{database}' {what}")));
        match (namespace.existing_database(names, &namespace.current), &action) {
            (Ok(_), Action::Create { may_exist: true, .. }) => return said("exists already"),
            (Ok(_), Action::Create { .. }) => {
                return Err(exists("database", &database.to_string(), position));
            }
            (Err(_), Action::Create { .. }) if namespace.catalogs.contains_key(&database.catalog) => {}
            (Err(_), Action::Drop { may_be_missing: true, .. }) => return said("was not there"),
            (found, _) => _ = found?,
        }
        let properties = namespace.databases.entry(database.clone()).or_default();
        match action {
            Action::Drop { cascades, .. } => {
                let checked = self.check_drop(&database, self.any_name_in(&database), cascades);
                checked.map_err(|reason| SqlProblem::new(position, reason))?;
                self.drop_databases(|other| *other == database);
                said("is dropped")
            }
            Action::Use => {
                namespace.current = database.clone();
                said("is in use")
            }
            Action::Describe { has_options } => Ok(described(
                [("name", &database.name), ("catalog", &database.catalog)],
                properties,
                has_options,
            )),
            Action::ShowCreate => {
                let name = format!("DATABASE {}.{}", name_of(&database.catalog), name_of(&database.name));
                Ok(created(&name, properties))
            }
            change => said(changed(properties, change)),
        }
    }

    /// A permanent table, view or model of a database.
    fn any_name_in<'a>(&'a self, database: &'a Database) -> Option<&'a str> {
        let namespace = &self.catalog.namespace;
        let relation = namespace.names_in(database).into_iter().find(|(key, _)| self.has_permanent(key));
        let model = self.catalog.models.names_in(database).find(|of| !of.is_temporary);
        relation.map(|(_, name)| name).or(model.map(|of| of.name.as_str()))
    }

    /// `content` is one of the names in it.
    pub(super) fn check_drop(
        &self,
        database: &Database,
        content: Option<&str>,
        cascades: bool,
    ) -> Result<(), String> {
        if self.catalog.namespace.current == *database {
            return Err(format!("the database '{database}' is in use: USE another one first"));
        }
        match content {
            Some(name) if !cascades => Err(format!(
                "the database '{database}' still has '{name}': drop that first, or write CASCADE"
            )),
            _ => Ok(()),
        }
    }

    /// Temporary tables, views and models belong to the session, and stay.
    pub(super) fn drop_databases(&mut self, is_dropped: impl Fn(&Database) -> bool) {
        let namespace = &mut self.catalog.namespace;
        namespace.databases.retain(|database, _| !is_dropped(database));
        self.catalog.models.0.retain(|of, _| of.is_temporary || !is_dropped(&of.database));
        let within =
            namespace.addresses.iter().filter(|(_, of)| of.database.as_ref().is_some_and(&is_dropped));
        for key in within.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.forget_permanent(&key);
        }
    }
}

pub(super) fn exists(what: &str, name: &str, position: Position) -> SqlProblem {
    let reason = format!("the {what} '{name}' exists already: DROP it first, or write IF NOT EXISTS");
    SqlProblem::new(position, reason)
}

/// Applies `CREATE` or `ALTER`, and says which it was.
pub(super) fn changed(properties: &mut Properties, action: Action) -> &'static str {
    let (options, what): (OptionChanges, _) = match action {
        Action::Create { comment, options, .. } => {
            properties.comment = comment;
            (options.into_iter().map(|(key, value)| (key, Some(value))).collect(), "is created")
        }
        Action::Comment(comment) => {
            properties.comment = Some(comment);
            (Vec::new(), "is changed")
        }
        Action::Options(options) => (options, "is changed"),
        Action::Drop { .. } | Action::Use | Action::Describe { .. } | Action::ShowCreate => {
            return "is as it was";
        }
    };
    for (key, value) in options {
        match value {
            Some(value) => properties.options.insert(key.text, value),
            None => properties.options.remove(&key.text),
        };
    }
    what
}

fn shown_options(properties: &Properties) -> impl Iterator<Item = (&str, &str)> {
    properties.options.iter().map(|(key, value)| {
        let is_secret = tables::is_secret_option(key, value, false);
        (key.as_str(), if is_secret { super::show::HIDDEN } else { value.as_str() })
    })
}

fn described(names: [(&str, &str); 2], properties: &Properties, has_options: bool) -> Step {
    let comment = ("comment", properties.comment.as_deref().unwrap_or_default());
    let own = names.into_iter().chain([comment]).map(|(name, value)| vec![name.to_owned(), value.to_owned()]);
    let options = shown_options(properties).filter(|_| has_options);
    let options = options.map(|(key, value)| vec![format!("option:{key}"), value.to_owned()]);
    Step::Rows {
        columns: vec!["info name".to_owned(), "info value".to_owned()],
        rows: own.chain(options).collect(),
    }
}

fn created(what: &str, properties: &Properties) -> Step {
    Step::Text(creation(what, properties, shown_options(properties)))
}

/// The statement that creates a catalog or a database with these values of its options.
pub(super) fn creation<'a>(
    what: &str,
    properties: &Properties,
    options: impl Iterator<Item = (&'a str, &'a str)>,
) -> String {
    let mut lines = vec![format!("CREATE {what}")];
    lines.extend(properties.comment.iter().map(|comment| format!("COMMENT {}", text_of(comment))));
    let options = options.map(|(key, value)| format!("{} = {}", text_of(key), text_of(value)));
    if !properties.options.is_empty() {
        lines.push(format!("WITH (\n  {}\n)", options.collect::<Vec<_>>().join(",\n  ")));
    }
    lines.join("\n")
}

//! Carries out the statements about models. It reads no file itself: the provider of a model does, when it is
//! created.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weir_core::Value;
use weir_graph::Catalog;

use super::show::{HIDDEN, is_like, name_of, text_of};
use super::{Session, Step};
use crate::catalog::models::{Model, ModelName};
use crate::catalog::namespace::Database;
use crate::job::text;
use crate::problem::{Result, SqlProblem};
use crate::syntax::model::{ModelColumn, ModelDeclaration, ModelStatement};
use crate::syntax::statement::{Creation, NamePattern, Removal};
use crate::syntax::{Name, Path};
use crate::tables;

/// The option that names the provider, and the only one that there is.
const PROVIDER: (&str, &str) = ("provider", "onnx");
/// The settings of a provider that come from the statement itself.
const DERIVED: [&str; 4] = ["kind", "name", "inputs", "outputs"];
/// Most models of a session. Each may hold a file of 1 MiB, also in a gateway or a coordinator.
const MODELS_MAX: usize = 100;

impl Session {
    pub(super) fn act_on_model(
        &mut self,
        statement: ModelStatement,
        providers: &dyn Catalog,
    ) -> Result<Step> {
        match statement {
            ModelStatement::Create(creation, declaration) => {
                self.create_model(&creation, declaration, providers)
            }
            ModelStatement::Drop(removal) => self.drop_model(&removal),
            ModelStatement::Describe(path) => Ok(described(&self.model(&path)?.1.declaration)),
            ModelStatement::ShowCreate(path) => {
                let (name, model) = self.model(&path)?;
                Ok(Step::Text(created(name, &self.catalog.namespace.current, &model.declaration)))
            }
            ModelStatement::Show(within, pattern) => self.show_models(&within, pattern.as_ref()),
        }
    }

    fn model(&self, path: &Path) -> Result<(&ModelName, &Model)> {
        let namespace = &self.catalog.namespace;
        self.catalog.models.find(path, namespace, &namespace.current)
    }

    fn create_model(
        &mut self,
        Creation { path, is_temporary, may_exist }: &Creation,
        declaration: ModelDeclaration,
        providers: &dyn Catalog,
    ) -> Result<Step> {
        let (namespace, position) = (&self.catalog.namespace, path.name.position);
        if !is_temporary {
            namespace.existing_database(&path.within, &namespace.current)?;
        }
        let name = ModelName::of(path, *is_temporary, namespace, &namespace.current);
        if !is_temporary && self.is_in_cluster(Some(&name.database)) {
            return Err(SqlProblem::new(
                position,
                "the cluster's catalog keeps no models: write CREATE TEMPORARY MODEL",
            ));
        }
        let key = name.key();
        match self.catalog.models.0.contains_key(&name) {
            true if *may_exist => return Ok(Step::done(format!("model '{key}' exists already"))),
            true => {
                let reason =
                    format!("the model '{key}' exists already: DROP it first, or write IF NOT EXISTS");
                return Err(SqlProblem::new(position, reason));
            }
            false if self.catalog.models.0.len() >= MODELS_MAX => {
                let reason = format!("a session has at most {MODELS_MAX} models: DROP one first");
                return Err(SqlProblem::new(position, reason));
            }
            false => {}
        }
        let function = function(&key, &declaration).map_err(|problem| problem.or_at(position))?;
        let completion = providers.complete_callee(&function, &self.settings.job_config());
        let function =
            completion.map_err(|why| SqlProblem::new(position, format!("model '{key}': {why}")))?;
        self.catalog.models.0.insert(name, Model { declaration, function: Arc::new(function.settings) });
        Ok(Step::done(format!("model '{key}' is created")))
    }

    /// As with tables, `TEMPORARY` need not be right where only one has the name.
    fn drop_model(&mut self, Removal { path, is_temporary, may_be_missing, .. }: &Removal) -> Result<Step> {
        let (namespace, models) = (&self.catalog.namespace, &self.catalog.models.0);
        let [temporary, permanent] =
            [true, false].map(|is| ModelName::of(path, is, namespace, &namespace.current));
        let (has_temporary, has_permanent) =
            (models.contains_key(&temporary), models.contains_key(&permanent));
        let key = permanent.key();
        if *may_be_missing && !has_temporary && (*is_temporary || !has_permanent) {
            return Ok(Step::done(format!("there was no '{key}'")));
        }
        if !is_temporary && has_temporary && has_permanent {
            let reason =
                format!("a temporary '{key}' hides the other one: drop it first, with DROP TEMPORARY");
            return Err(SqlProblem::new(path.name.position, reason));
        }
        let name = self.model(path)?.0.clone();
        self.catalog.models.0.remove(&name);
        Ok(Step::done(format!("model '{key}' is dropped")))
    }

    fn show_models(&self, within: &[Name], pattern: Option<&NamePattern>) -> Result<Step> {
        let namespace = &self.catalog.namespace;
        let database = namespace.database(within, &namespace.current);
        let mut names: BTreeSet<&String> =
            self.catalog.models.names_in(&database).map(|of| &of.name).collect();
        // Temporary names need no database.
        if names.is_empty() && !within.is_empty() {
            namespace.existing_database(within, &namespace.current)?;
        }
        names.retain(|name| pattern.is_none_or(|of| is_like(name, &of.pattern) != of.is_negated));
        let rows = names.into_iter().map(|name| vec![name.clone()]).collect();
        Ok(Step::Rows { columns: vec!["model name".to_owned()], rows })
    }
}

/// The settings of a model for its provider.
fn function(key: &str, declaration: &ModelDeclaration) -> Result<BTreeMap<String, Value>> {
    let ModelDeclaration { inputs, outputs, options, .. } = declaration;
    if let Some((key, _)) = options.iter().find(|(key, _)| DERIVED.contains(&key.text.as_str())) {
        return Err(SqlProblem::new(key.position, format!("a model has no option '{}'", key.text)));
    }
    let provider = options.iter().rfind(|(key, _)| key.text == PROVIDER.0);
    if provider.is_none_or(|(_, name)| name != PROVIDER.1) {
        let reason = format!("a model needs '{}' = '{}', the only provider", PROVIDER.0, PROVIDER.1);
        return Err(SqlProblem::new(provider.map(|(key, _)| key.position).unwrap_or_default(), reason));
    }
    let column = |ModelColumn { column, .. }: &ModelColumn| {
        Value::from([("name", text(&column.name)), ("type", text(column.sql_type.graph_name()))])
    };
    let columns = |columns: &[ModelColumn]| Value::List(columns.iter().map(column).collect());
    let derived = DERIVED.into_iter().zip([text(PROVIDER.1), text(key), columns(inputs), columns(outputs)]);
    let given = options.iter().map(|(key, value)| (key.text.as_str(), text(value)));
    let all = given.filter(|(key, _)| *key != PROVIDER.0).chain(derived);
    Ok(all.map(|(name, value)| (name.to_owned(), value)).collect())
}

fn described(declaration: &ModelDeclaration) -> Step {
    let inputs = declaration.inputs.iter().map(|column| (column, true));
    let all: Vec<_> = inputs.chain(declaration.outputs.iter().map(|column| (column, false))).collect();
    let width = if all.iter().any(|(column, _)| column.comment.is_some()) { 5 } else { 4 };
    let row = |(ModelColumn { column, comment }, is_input): (&ModelColumn, bool)| {
        let [is_nullable, is_input] = [column.is_nullable, is_input].map(|is| is.to_string().to_uppercase());
        let comment = comment.clone().unwrap_or_default();
        [column.name.clone(), column.sql_type.to_string(), is_nullable, is_input, comment][..width].to_vec()
    };
    let columns = ["name", "type", "null", "is input", "comment"].map(str::to_owned)[..width].to_vec();
    Step::Rows { columns, rows: all.into_iter().map(row).collect() }
}

fn created(name: &ModelName, current: &Database, declaration: &ModelDeclaration) -> String {
    let comment = |text: &Option<String>, before: &str| {
        text.as_ref().map_or_else(String::new, |text| format!("{before}COMMENT {}", text_of(text)))
    };
    let column = |ModelColumn { column, comment: said }: &ModelColumn| {
        let constraint = if column.is_nullable { "" } else { " NOT NULL" };
        format!("{} {}{constraint}{}", name_of(&column.name), column.sql_type, comment(said, " "))
    };
    let columns = |columns: &[ModelColumn]| columns.iter().map(column).collect::<Vec<_>>().join(", ");
    let option = |(key, value): &(Name, String)| {
        let shown = if tables::is_secret_option(&key.text, value, false) { HIDDEN } else { value };
        format!("{} = {}", text_of(&key.text), text_of(shown))
    };
    let ModelName { database, name, is_temporary } = name;
    let within = match database == current && *current == Database::default() {
        true => String::new(),
        false => format!("{}.{}.", name_of(&database.catalog), name_of(&database.name)),
    };
    format!(
        "CREATE {}MODEL {within}{}\nINPUT ({})\nOUTPUT ({}){}\nWITH (\n  {}\n)",
        if *is_temporary { "TEMPORARY " } else { "" },
        name_of(name),
        columns(&declaration.inputs),
        columns(&declaration.outputs),
        comment(&declaration.comment, "\n"),
        declaration.options.iter().map(option).collect::<Vec<_>>().join(",\n  "),
    )
}

//! `CREATE FUNCTION` and `DROP FUNCTION`. The session loads no code itself: it asks its [`Catalog`], which a
//! server's refuses.
//!
//! [`Catalog`]: weir_graph::Catalog

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_core::Value;

use super::{Preparation, Session, Step, done};
use crate::catalog::external::{External, IN_JAVA, Loaded};
use crate::job::{text, texts};
use crate::problem::{Result, SqlProblem};
use crate::query::BoundViews;
use crate::scalar;
use crate::syntax::Name;
use crate::syntax::function::FunctionDeclaration;
use crate::syntax::statement::Statement;
use crate::tables::{JOB_PARAMETERS, has_secret_parameter};
use crate::unknown_name;

impl Session {
    fn is_built_in(&self, name: &str) -> bool {
        scalar::function_names_with(&self.catalog.functions).contains(&name.to_uppercase().as_str())
    }

    /// What the keys `python.*` give each function: `python.files` is its setting `files`.
    fn python_settings(&self) -> BTreeMap<String, Value> {
        let setting = |(key, value): (&str, &str)| {
            if key == JOB_PARAMETERS {
                // Plans and checkpoints would show it. A function that asks for a parameter then fails.
                let has_secret = has_secret_parameter(key, value);
                return Some(("job_parameters".to_owned(), text(if has_secret { "******" } else { value })));
            }
            let name = key.strip_prefix("python.").filter(|_| crate::settings::PYTHON.contains(&key))?;
            let files = || texts(value.split(',').map(str::trim).filter(|path| !path.is_empty()));
            Some((name.to_owned(), if name == "files" { files() } else { text(value) }))
        };
        self.settings.all().filter_map(setting).chain([("kind".to_owned(), text("python"))]).collect()
    }

    pub(super) fn drop_function(&mut self, name: &Name, may_be_missing: bool) -> Result<Step> {
        let (text, key) = (&name.text, name.text.to_lowercase());
        // One that is built in may have been declared.
        if self.catalog.external.remove(&key).is_some() || may_be_missing || self.is_built_in(text) {
            return Ok(Step::done(format!("function '{text}' is no longer declared")));
        }
        let problem = SqlProblem::new(name.position, format!("there is no function '{text}' to drop"));
        Err(problem.near(&key, self.catalog.external.keys().map(String::as_str)))
    }

    /// Where expressions know only the built-in functions, one in Python seems not to exist.
    pub(super) fn with_misplaced_calls(&self, mut problems: Vec<SqlProblem>) -> Vec<SqlProblem> {
        for problem in &mut problems {
            let name = unknown_name::function_in(problem).map(str::to_lowercase);
            if let Some(external) = name.and_then(|name| self.catalog.external.get(&name)) {
                *problem = external.misplaced(problem.position);
            }
        }
        problems
    }
}

impl Preparation<'_> {
    pub(super) fn create_function(&mut self, declaration: FunctionDeclaration) -> Result<Step> {
        let FunctionDeclaration { name: Name { text, position }, python, is_system, may_exist } = declaration;
        let (name, has_built_in_name) = (text.to_lowercase(), self.session.is_built_in(&text));
        let refused = |reason: String| Err(SqlProblem::new(position, reason));
        let built_in = |advice: &str| {
            let warning = format!("'{text}' is the function that is built in: no code is loaded{advice}");
            Ok(done(format!("function '{text}' is there"), [SqlProblem::new(position, warning)]))
        };
        match (self.session.catalog.external.contains_key(&name), may_exist) {
            (true, true) => return Ok(Step::done(format!("function '{text}' is there"))),
            (true, false) => return refused(format!("there is a function '{text}' already; DROP it before")),
            (false, _) => {}
        }
        let Some(identifier) = python else {
            if has_built_in_name {
                return built_in("");
            }
            self.session.catalog.external.insert(name.clone(), External::in_java(name));
            let warning = SqlProblem::new(position, format!("function '{text}': {IN_JAVA}"));
            return Ok(done(format!("function '{text}' is declared"), [warning]));
        };
        let found = self.load(&identifier.text);
        match (&found, has_built_in_name) {
            // As in Flink, a built-in function hides that of a catalog. None of them is a table function.
            (Ok(loaded), true) if loaded.signature.is_table => {}
            (Ok(_), true) if is_system => {
                return refused(format!(
                    "the built-in function '{text}' cannot be replaced: choose another name"
                ));
            }
            (_, true) => return built_in("; give yours another name"),
            (Ok(_), false) => {}
            (Err(reason), false) => {
                self.failed.insert(text.clone());
                return Err(SqlProblem::new(identifier.position, format!("function '{text}': {reason}")));
            }
        }
        let external = External { name: name.clone(), identifier: identifier.text, has_built_in_name, found };
        self.session.catalog.external.insert(name, external);
        Ok(Step::done(format!("function '{text}' is created")))
    }

    /// Reads the functions anew before the first query of a script, and after their settings have changed: a
    /// job has the code as it is then. One that fails is a problem only where it is called.
    pub(super) fn reload_functions(&mut self, statement: &Statement) {
        if self.session.catalog.external.is_empty() || statement.queries().is_empty() {
            return;
        }
        let settings = Some(self.session.python_settings());
        if settings != self.loaded_with {
            let mut all = std::mem::take(&mut self.session.catalog.external);
            let in_python = all.values_mut().filter(|external| !external.is_in_java());
            in_python.for_each(|external| external.found = self.load(&external.identifier));
            (self.session.catalog.external, self.loaded_with) = (all, settings);
            self.bound_views = BoundViews::default();
        }
    }

    fn load(&self, identifier: &str) -> std::result::Result<Loaded, String> {
        let mut function = self.session.python_settings();
        function.insert("name".to_owned(), text(identifier));
        let completion = self.connectors.complete_callee(&function, &self.session.settings.job_config())?;
        let signature = completion.signature.ok_or("its provider does not know its types")?;
        Ok(Loaded { settings: Arc::new(completion.settings), signature })
    }
}

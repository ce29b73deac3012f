//! The functions in Python that a session has declared. They belong to no database, and end with the session.

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_connector_spec::call::Signature;
use weir_core::Value;
use weir_graph::call::aggregate::Abilities;

use crate::problem::{Position, Result, SqlProblem};

/// A function that a provider computes outside of expressions.
#[derive(Clone, Debug, PartialEq)]
pub struct External {
    /// Its name in scripts, in lower case.
    pub name: String,
    /// Its name in Python: `module.name`. Empty for a function in Java.
    pub identifier: String,
    /// Whether expressions mean a built-in function by its name.
    pub has_built_in_name: bool,
    /// What its provider has last found, or why nothing.
    pub found: std::result::Result<Loaded, String>,
}

/// A function that its provider has read.
#[derive(Clone, Debug, PartialEq)]
pub struct Loaded {
    /// The setting `function` of its calls.
    pub settings: Arc<BTreeMap<String, Value>>,
    /// Its types.
    pub signature: Signature,
}

/// Why a function in Java or Scala cannot be called.
pub(crate) const IN_JAVA: &str = "Java and Scala cannot be called; use a built-in function, or write it in \
                                  Python and declare it with LANGUAGE PYTHON (docs/sql/python.md)";

/// Begins the modules in which `pyflink.table` carries the functions of a program.
const PYFLINK_MODULE_PREFIX: &str = "pyflink_udf_";

impl External {
    /// A function in Java or Scala: it can be declared, listed and dropped.
    pub(crate) fn in_java(name: String) -> External {
        External { name, identifier: String::new(), has_built_in_name: false, found: Err(IN_JAVA.to_owned()) }
    }

    pub(crate) fn is_in_java(&self) -> bool {
        self.identifier.is_empty()
    }

    pub(crate) fn is_aggregate(&self) -> bool {
        self.found.as_ref().is_ok_and(|loaded| Abilities::of(&loaded.settings).is_some())
    }

    /// Whether it takes instants in the session's zone, as in PyFlink. An aggregate does not, since its
    /// stored accumulators may hold times without a zone.
    pub(crate) fn takes_zoned_instants(&self) -> bool {
        self.identifier.starts_with(PYFLINK_MODULE_PREFIX) && !self.is_aggregate()
    }

    /// The function, for a call at this place.
    pub(crate) fn loaded(&self, at: Position) -> Result<&Loaded> {
        self.found
            .as_ref()
            .map_err(|reason| SqlProblem::new(at, format!("function '{}': {reason}", self.name)))
    }

    /// The problem of a call at a place that has no step for it.
    pub(crate) fn misplaced(&self, at: Position) -> SqlProblem {
        if let (true, Err(problem)) = (self.is_in_java(), self.loaded(at)) {
            return problem;
        }
        let reason = format!(
            "'{}' is a function in Python, which cannot be called here: call it in the SELECT of a subquery \
             or a view, and use that column",
            self.name
        );
        SqlProblem::new(at, reason)
    }
}

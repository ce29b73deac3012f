//! The models that a session has declared (pure). Their names are apart from those of tables, as in Flink. It
//! must not know what a provider does with a model.

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_core::Value;

use super::namespace::{Address, Database, Namespace};
use crate::problem::Result;
use crate::syntax::Path;
use crate::syntax::model::ModelDeclaration;
use crate::unknown_name;

/// The models of all databases.
#[derive(Clone, Debug, Default)]
pub struct Models(pub BTreeMap<ModelName, Model>);

/// What tells models apart. A temporary one hides the permanent one of its name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ModelName {
    /// Its database.
    pub database: Database,
    /// Its name there.
    pub name: String,
    /// `TEMPORARY`.
    pub is_temporary: bool,
}

/// A model.
#[derive(Clone, Debug)]
pub struct Model {
    /// As it was written.
    pub declaration: ModelDeclaration,
    /// The `function` of the operator `call`, completed by its provider.
    pub function: Arc<BTreeMap<String, Value>>,
}

impl ModelName {
    /// What a path means in the database `from`. It need not exist.
    pub fn of(path: &Path, is_temporary: bool, namespace: &Namespace, from: &Database) -> ModelName {
        ModelName {
            database: namespace.database(&path.within, from),
            name: path.name.text.clone(),
            is_temporary,
        }
    }

    /// Its shortest name as seen from the default database.
    pub fn key(&self) -> String {
        Address { database: Some(self.database.clone()), name: self.name.clone() }.key()
    }
}

impl Models {
    /// The model that a path means in the database `from`.
    ///
    /// **Errors**: there is none.
    pub fn find(&self, path: &Path, namespace: &Namespace, from: &Database) -> Result<(&ModelName, &Model)> {
        let [temporary, permanent] = [true, false].map(|is| ModelName::of(path, is, namespace, from));
        self.0.get_key_value(&temporary).or_else(|| self.0.get_key_value(&permanent)).ok_or_else(|| {
            unknown_name::problem(path.name.position, format!("model '{}'", permanent.key()))
                .near(&permanent.name, self.names_in(&permanent.database).map(|of| of.name.as_str()))
        })
    }

    /// The names of the models of a database.
    pub fn names_in<'a>(&'a self, database: &'a Database) -> impl Iterator<Item = &'a ModelName> {
        self.0.keys().filter(move |of| of.database == *database)
    }
}

//! Reads the columns of a table that a query names by its directory. Blocks its thread.

use std::collections::BTreeMap;

use arrow_schema::Schema;
use weir_connector_api::Result;
use weir_core::{Settings, Value};

use crate::settings::Location;
use crate::store::Store;
use crate::version::Version;

/// The columns of the newest version. `config` is that of a job, which says how to reach buckets.
///
/// **Errors**: the table cannot be read.
pub fn table_schema(path: &str, config: &BTreeMap<String, Value>) -> Result<Schema> {
    let mut settings = config.clone();
    settings.insert("table_path".to_owned(), path.into());
    let location = Location::read(&Settings::new("", &settings));
    Version::required(&Store::open(&location, None)?)?.schema()
}

//! A table in its catalog, which is a REST service or a directory. Both take the JSON of the REST protocol.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use iceberg::spec::{SnapshotRef, TableMetadata};
use serde::Deserialize;
use serde_json::Value as Json;
use weir_connector_api::catalog::Properties;
use weir_connector_api::{OperatorError, Result, SystemClock, job_files};
use weir_s3::address::Cloud;

use crate::access::Access;
use crate::directory::Directory;
use crate::error::{CATALOG, TableName};
use crate::rest::Rest;
use crate::store::local_path;
use crate::vended::Grant;

/// The property with the directory of manifests.
pub const METADATA_PATH_KEY: &str = "write.metadata.path";
/// The warning for that property in a directory catalog.
pub const UNUSED_METADATA_PATH: &str =
    "it has no effect. A 'hadoop' catalog keeps all metadata in the table's location";
/// Most commits in a row that other writers may win. The engine tries again after a pause.
pub const TRIES_MAX: usize = 32;

/// A table as the catalog has it at one moment.
#[derive(Debug)]
pub struct Table {
    pub name: TableName,
    pub metadata: TableMetadata,
    /// Its branches and tags, as the catalog writes them.
    pub references: BTreeMap<String, Json>,
    /// Whether only the catalog may say which files a reader gets.
    pub is_planned_by_server: bool,
    /// The secrets that a REST catalog has sent with it.
    pub grant: Option<Grant>,
}

/// The part of the metadata that the library does not show.
#[derive(Deserialize)]
pub struct References {
    refs: Option<BTreeMap<String, Json>>,
}

impl Table {
    /// Takes two decodings of one text. A tree of its JSON would be one more copy of all snapshots.
    pub fn decoded(name: TableName, parts: serde_json::Result<(TableMetadata, References)>) -> Result<Table> {
        let reason = "has metadata that Weir cannot read, such as a later format version or a new type";
        let (metadata, References { refs }) = parts.map_err(|error| name.refused(reason).because(error))?;
        if metadata.properties().contains_key("encryption.key-id") {
            return Err(name.refused("is encrypted, which Weir does not support"));
        }
        Ok(Table {
            name,
            metadata,
            references: refs.unwrap_or_default(),
            is_planned_by_server: false,
            grant: None,
        })
    }

    /// The current snapshot and its ancestors, newest first, as far as they have not expired.
    pub fn lineage(&self) -> impl Iterator<Item = &SnapshotRef> {
        self.lineage_of(self.metadata.current_snapshot_id())
    }

    /// The same for any snapshot.
    pub fn lineage_of(&self, id: Option<i64>) -> impl Iterator<Item = &SnapshotRef> {
        let find = move |id: Option<i64>| self.metadata.snapshot_by_id(id?);
        let all = std::iter::successors(find(id), move |of| find(of.parent_snapshot_id()));
        all.take(self.metadata.snapshots().len())
    }

    /// Whether S3 Tables keeps its files and expires its snapshots.
    pub fn is_in_table_bucket(&self) -> bool {
        crate::aws::is_in_table_bucket(self.metadata.location())
    }

    /// The value of a table property.
    pub fn property(&self, key: &str) -> Option<&str> {
        self.metadata.properties().get(key).map(String::as_str)
    }

    /// The directory that the table wants for data and delete files, with a slash at its end. One that Weir
    /// cannot reach is ignored. [`crate::file_directories`] decides whether a job uses it.
    pub fn data_directory(&self) -> String {
        let cloud = Cloud::of(self.metadata.location());
        let named = DATA_PATH_KEYS.into_iter().find_map(|key| self.property(key));
        match named.filter(|path| !path.is_empty() && is_writable(path, cloud)) {
            Some(path) => format!("{}/", path.trim_end_matches('/')),
            None => self.path("data", ""),
        }
    }

    /// The same for the path of a manifest or manifest list.
    pub fn metadata_path(&self, file: &str) -> String {
        let cloud = Cloud::of(self.metadata.location());
        match self.property(METADATA_PATH_KEY).filter(|path| is_writable(path, cloud)) {
            Some(path) => format!("{}/{file}", path.trim_end_matches('/')),
            None => self.path("metadata", file),
        }
    }

    /// The path of a file in one of the table's directories.
    pub fn path(&self, directory: &str, file: &str) -> String {
        format!("{}/{directory}/{file}", self.metadata.location().trim_end_matches('/'))
    }
}

/// Whether Weir can write to such a path. A table in a bucket has no files on the workers. Only a table in
/// Google or Azure has files there: the jobs of other tables have run without such credentials.
fn is_writable(path: &str, of_table: Option<Cloud>) -> bool {
    let is_allowed = |file: &str| job_files::check_path(file).is_ok();
    match Cloud::of(path) {
        Some(cloud) => cloud == Cloud::S3 || of_table == Some(cloud),
        None => of_table.is_none() && local_path(path).is_some_and(is_allowed),
    }
}

/// The properties that name the directory of data files.
///
/// **Source**: `LocationProviders` of Apache Iceberg, which also has the older name.
const DATA_PATH_KEYS: [&str; 2] = ["write.data.path", "write.folder-storage.path"];

/// The properties that name directories of a table's files.
pub const DIRECTORY_KEYS: [&str; 3] = [DATA_PATH_KEYS[0], DATA_PATH_KEYS[1], METADATA_PATH_KEY];

/// The warning for a value of one of [`DIRECTORY_KEYS`] that is ignored.
pub fn directory_risk(
    name: &TableName,
    key: &str,
    path: Option<&str>,
    of_table: Option<Cloud>,
) -> Option<String> {
    let path = path.filter(|path| !path.is_empty() && !is_writable(path, of_table))?;
    let advice = match local_path(path).filter(|_| of_table.is_none()) {
        Some(_) => {
            "; add it to WEIR_JOB_FILES if it has files already, since upserts and maintenance read them"
        }
        None => "",
    };
    Some(format!(
        "{name} has the {key} '{path}', which Weir cannot write to, so those files go to the table's \
         location{advice}"
    ))
}

/// A kind of catalog. Creating what exists, and dropping what does not, gives `false`.
#[async_trait]
pub trait Backend: Send + Sync {
    /// Tells a table from those of all catalogs. Checkpoints contain it.
    fn table_url(&self, name: &TableName) -> String;
    async fn load(&self, name: &TableName) -> Result<Option<Table>>;
    /// The same, once no commit that is under way can replace that version. It may write.
    async fn load_final(&self, name: &TableName) -> Result<Option<Table>> {
        self.load(name).await
    }
    async fn create(&self, name: &TableName, definition: &Json) -> Result<bool>;
    async fn commit(&self, table: &Table, requirements: Vec<Json>, updates: Vec<Json>) -> Result<()>;
    /// Leaves its data files, except in a table bucket.
    async fn drop_table(&self, name: &TableName) -> Result<bool>;
    async fn tables(&self, namespace: &[String]) -> Result<Vec<String>>;
    /// The last levels of the namespaces directly in this one.
    async fn namespaces(&self, parent: &[String]) -> Result<Vec<String>>;
    async fn namespace(&self, namespace: &[String]) -> Result<Option<Properties>>;
    /// Also creates those above it.
    async fn create_namespace(&self, namespace: &[String], properties: &Properties) -> Result<bool>;
    /// **Errors**: it is not empty.
    async fn drop_namespace(&self, namespace: &[String]) -> Result<bool>;
}

/// A session with a catalog, for one table. It renews its login, so it can be kept.
#[derive(Clone)]
pub struct Catalog {
    pub backend: Arc<dyn Backend>,
    name: TableName,
}

impl Catalog {
    pub async fn connect(access: &Access) -> Result<Catalog> {
        let backend: Arc<dyn Backend> = match access.is_directory {
            true => Arc::new(Directory::open(access)?),
            false => Arc::new(Rest::connect(access, Arc::new(SystemClock::default())).await?),
        };
        Ok(Catalog { backend, name: access.name.clone() })
    }

    /// The table as it is now; `None` if there is none.
    pub async fn load(&self) -> Result<Option<Table>> {
        self.backend.load(&self.name).await
    }

    /// Creates the table, and its namespace if that is missing. Another client may come first.
    pub async fn create(&self, definition: &Json) -> Result<()> {
        self.backend.create(&self.name, definition).await.map(drop)
    }

    /// Changes this very table, if it meets the requirements. Whether it did shows when it is loaded again,
    /// and after an error it may have changed too.
    pub async fn commit(&self, table: &Table, requirements: Vec<Json>, updates: Vec<Json>) -> Result<()> {
        self.backend.commit(table, requirements, updates).await
    }

    pub fn contended(&self) -> OperatorError {
        contended(&self.name)
    }

    pub fn table_url(&self) -> String {
        self.backend.table_url(&self.name)
    }
}

/// The error of a writer that never got its turn.
pub fn contended(name: &TableName) -> OperatorError {
    let message = format!("cannot commit to {name}: other writers came first {TRIES_MAX} times");
    OperatorError::external(CATALOG, message)
}

#[cfg(test)]
mod tests {
    use super::is_writable;

    #[test]
    fn only_buckets_and_the_disk_of_a_local_table_take_manifests() {
        for (path, of_local_table, of_table_in_s3) in [
            ("s3://bucket/manifests", true, true),
            ("file:///manifests", true, false),
            ("hdfs://namenode/manifests", false, false),
            ("", false, false),
        ] {
            assert_eq!(is_writable(path, None), of_local_table, "{path}");
            assert_eq!(is_writable(path, Some(weir_s3::address::Cloud::S3)), of_table_in_s3, "{path}");
        }
    }
}

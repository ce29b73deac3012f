//! The catalog `hadoop`: namespaces and tables are directories, on a disk or in S3.
//!
//! A commit creates `metadata/v<N>.metadata.json` unless that exists. Old versions may be deleted, so a
//! writer that was frozen can create one of them again. Such a version lacks its predecessor: its writer
//! removes it, and a reader that meets it lists the directory.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use iceberg::TableUpdate;
use iceberg::spec::{FormatVersion, SortOrder, TableMetadata, TableMetadataBuilder, UnboundPartitionSpec};
use serde_json::{Value as Json, from_slice, from_value, json};
use uuid::Uuid;
use weir_connector_api::catalog::Properties;
use weir_connector_api::{OperatorError, Result, SystemClock};
use weir_core::Clock;
use weir_core::error::report;
use weir_s3::address::is_bucket;

use crate::access::Access;
use crate::catalog::{Backend, TRIES_MAX, Table, contended};
use crate::error::{CATALOG, TableName, blocking};
use crate::store::Store;

/// Has the number of a recent version.
const HINT: &str = "version-hint.text";
/// Hadoop would compare a new hint with this checksum of its own.
const HINT_CHECKSUM: &str = ".version-hint.text.crc";
/// An empty object, by which a bucket shows that it refuses to replace one.
const PROBE: &str = "_weir_probe";
/// Has the properties of a namespace, and keeps an empty one in a bucket.
const CREATED: &str = "_weir_namespace";
/// Hides a dropped namespace that still has files of dropped tables.
const DROPPED: &str = "_weir_dropped";
const DELETES_OLD_KEY: &str = "write.metadata.delete-after-commit.enabled";
/// Between looks at the draft of another engine in a bucket.
const DRAFT_PAUSE: Duration = Duration::from_millis(100);

pub struct Directory {
    root: String,
    store: Store,
    /// Whether the store is known to refuse the second writer of a file.
    is_atomic: AtomicBool,
}

/// The directory `metadata` of one table.
struct Versions {
    directory: String,
    store: Store,
}

fn number_of(file: &str) -> Option<u64> {
    let (number, ending) = file.strip_prefix('v')?.split_once('.')?;
    number
        .parse()
        .ok()
        .filter(|_| matches!(ending, "metadata.json" | "gz.metadata.json" | "metadata.json.gz"))
}

/// The version that a draft is to become. The writer of an unfinished one has its check still ahead.
fn drafted_number(text: &[u8]) -> Option<u64> {
    let draft: Json = from_slice(text).ok()?;
    let Some(last) = draft["metadata-log"].as_array().and_then(|log| log.last()) else { return Some(1) };
    number_of(last["metadata-file"].as_str()?.rsplit('/').next()?)?.checked_add(1)
}

impl Versions {
    fn file(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }

    fn path(&self, number: u64) -> String {
        self.file(&format!("v{number}.metadata.json"))
    }

    async fn has(&self, number: u64) -> Result<bool> {
        let compressed = self.file(&format!("v{number}.gz.metadata.json"));
        Ok(self.store.size(&self.path(number)).await?.is_some()
            || self.store.size(&compressed).await?.is_some())
    }

    /// Oldest first, with the names of their files.
    async fn listed(&self) -> Result<Vec<(u64, String)>> {
        let files = self.store.list(&self.directory).await?.files.into_iter();
        let mut all = Vec::from_iter(files.filter_map(|file| Some((number_of(&file)?, file))));
        all.sort_unstable();
        Ok(all)
    }

    async fn hint(&self) -> Result<u64> {
        let text = self.store.read(&self.file(HINT)).await?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&text).trim().parse::<u32>().unwrap_or(0).into())
    }

    async fn newest(&self) -> Result<Option<(u64, Bytes)>> {
        let hint = self.hint().await?;
        let mut number = hint;
        while hint > 0 && self.has(number + 1).await? {
            number += 1;
        }
        let mut is_trusted = number > 1 && self.has(number - 1).await?;
        for _ in 0..TRIES_MAX {
            if !std::mem::take(&mut is_trusted) {
                let Some((last, file)) = self.listed().await?.pop() else { return Ok(None) };
                if file.contains(".gz") {
                    let reason =
                        "has compressed metadata: set its 'write.metadata.compression-codec' to 'none'";
                    return Err(self.store.name.refused(reason));
                }
                number = last;
            }
            if let Some(text) = self.store.read(&self.path(number)).await? {
                if number != hint {
                    // Its writer may have died before it was durable. A disk that is read-only cannot sync.
                    self.store.sync(&self.path(number)).await.ok();
                }
                return Ok(Some((number, text)));
            }
        }
        Err(OperatorError::external(CATALOG, format!("'{}' is listed, and is not there", self.path(number))))
    }

    async fn load(&self) -> Result<Option<(u64, Table)>> {
        let Some((number, text)) = self.newest().await? else { return Ok(None) };
        let name = TableName::clone(&self.store.name);
        let decode =
            move || Table::decoded(name, from_slice(&text).and_then(|of| Ok((of, from_slice(&text)?))));
        Ok(Some((number, blocking(decode).await?)))
    }

    /// The hint names only final versions. The writer of a later one may have died, so this ends its work.
    async fn load_final(&self) -> Result<Option<(u64, Table)>> {
        let mut settled = self.hint().await?;
        for _ in 0..TRIES_MAX {
            match self.load().await? {
                Some((number, _)) if number != settled => settled = number,
                loaded => return Ok(loaded),
            }
            self.stop_renames(settled).await?;
            self.settle(settled, false, &[]).await?;
        }
        Err(contended(&self.store.name))
    }

    /// Whether a version was created after the table had moved on, or was dropped.
    async fn is_stray(&self, number: u64, hint: u64) -> Result<bool> {
        if self.has(if number == 1 { 2 } else { number - 1 }).await? {
            return Ok(false);
        }
        let is_overtaken = self.listed().await?.last().is_some_and(|(last, _)| *last > number.max(2));
        let is_of_another = hint + 1 < number && (hint == 0 || self.has(hint).await?);
        Ok(is_overtaken || is_of_another)
    }

    /// Hadoop writes a draft `<uuid>.metadata.json`, checks that its version is free, and renames the draft,
    /// also over a version that has appeared since. Without the draft that fails, and is tried again. So
    /// after this the version is final, and the next load shows whose it is.
    async fn stop_renames(&self, number: u64) -> Result<()> {
        let mut drafts = self.store.files_before(&self.directory, "g").await?;
        drafts
            .retain(|name| name.strip_suffix(".metadata.json").is_some_and(|id| Uuid::parse_str(id).is_ok()));
        for name in drafts {
            let path = self.file(&name);
            let text = self.store.read(&path).await?.unwrap_or_default();
            if blocking(move || Ok(drafted_number(&text))).await? == Some(number) {
                match is_bucket(&path) {
                    true => self.await_copy(&path, number).await?,
                    false => self.store.delete(&path).await?,
                }
            }
        }
        Ok(())
    }

    /// In a bucket a rename is a copy, which may outlast its source. Only its writer can show that it is
    /// over: by deleting the draft, or by going on to the next version.
    async fn await_copy(&self, draft: &str, number: u64) -> Result<()> {
        for _ in 0..TRIES_MAX {
            if self.store.size(draft).await?.is_none() || self.has(number + 1).await? {
                return Ok(());
            }
            SystemClock::default().sleep(DRAFT_PAUSE).await;
        }
        let message = format!(
            "another engine may still overwrite version {number} of {} with '{draft}': delete that file if \
             the engine has stopped, or use a REST catalog",
            self.store.name
        );
        Err(OperatorError::external(CATALOG, message))
    }

    /// What follows the creation of a version. After a lost answer that may seem to be another writer's.
    async fn settle(&self, number: u64, is_own: bool, expired: &[u64]) -> Result<()> {
        let hint = self.hint().await?;
        if self.is_stray(number, hint).await? {
            return if is_own { self.store.delete(&self.path(number)).await } else { Ok(()) };
        }
        // PyIceberg reads no further than the hint, and this one may replace that of a faster writer.
        let mut next = number;
        while hint < next && self.has(next).await? {
            if next > number {
                self.stop_renames(next).await?;
            }
            if !is_bucket(&self.directory) {
                self.store.delete(&self.file(HINT_CHECKSUM)).await?;
            }
            self.store.replace(&self.file(HINT), next.to_string().into()).await?;
            next += 1;
        }
        for old in expired {
            self.store.delete(&self.path(*old)).await?;
        }
        Ok(())
    }
}

impl Directory {
    pub fn open(access: &Access) -> Result<Directory> {
        let store = Store::at(&access.uri, &access.name, &access.s3, None)?;
        Ok(Directory { root: access.uri.clone(), store, is_atomic: AtomicBool::new(!is_bucket(&access.uri)) })
    }

    fn path(&self, levels: &[String]) -> Result<String> {
        levels.iter().try_fold(self.root.clone(), |path, name| {
            if matches!(name.as_str(), "" | "." | "..") || name.contains(['/', '\0']) {
                let reason = format!("'{name}' cannot name a directory of '{path}': choose another name");
                return Err(OperatorError::user(CATALOG, reason));
            }
            Ok(format!("{path}/{name}"))
        })
    }

    fn versions(&self, name: &TableName) -> Result<Versions> {
        let levels = [&name.namespace[..], &[name.table.clone(), "metadata".to_owned()]].concat();
        Ok(Versions { directory: self.path(&levels)?, store: self.store.named(name) })
    }

    /// Creates a version, unless another writer has done so.
    async fn add(
        &self,
        versions: &Versions,
        number: u64,
        change: impl FnOnce() -> iceberg::Result<TableMetadataBuilder> + Send + 'static,
    ) -> Result<bool> {
        let (store, probe) = (&versions.store, versions.file(PROBE));
        if !self.is_atomic.load(Relaxed)
            && store.create(&probe, Bytes::new()).await?
            && store.create(&probe, Bytes::new()).await?
        {
            return Err(store.name.refused(
                "is in a store that ignores If-None-Match, so commits would overwrite each other: use a REST \
                 catalog, or a store with conditional writes",
            ));
        }
        self.is_atomic.store(true, Relaxed);
        let invalid = store.name.refused("cannot be given this definition or change");
        let (text, mut expired) = blocking(move || {
            let built =
                change().and_then(TableMetadataBuilder::build).map_err(|error| invalid.because(error))?;
            let deletes = built.metadata.properties().get(DELETES_OLD_KEY);
            let deletes = deletes.is_some_and(|is| is.eq_ignore_ascii_case("true"));
            let expired = built.expired_metadata_logs.iter().filter(|_| deletes);
            let expired = expired.filter_map(|of| number_of(of.metadata_file.rsplit('/').next()?));
            Ok((encoded(&built.metadata), Vec::from_iter(expired)))
        })
        .await?;
        let is_own = store.create(&versions.path(number), text).await?;
        versions.stop_renames(number).await?;
        expired.retain(|old| *old < number - 1);
        if let Err(error) = versions.settle(number, is_own, &expired).await {
            tracing::warn!("the hint or the old versions of a table stay as they are: {}", report(&error));
        }
        Ok(is_own)
    }

    async fn is_dropped(&self, namespace: &[String]) -> Result<bool> {
        let mark = format!("{}/{DROPPED}", self.path(namespace)?);
        Ok(self.store.size(&mark).await?.is_some() && self.tables(namespace).await?.is_empty())
    }

    /// The tables in a namespace, and its other directories.
    async fn children(&self, namespace: &[String]) -> Result<(Vec<String>, Vec<String>)> {
        let (mut tables, mut others) = (Vec::new(), Vec::new());
        for table in self.store.list(&self.path(namespace)?).await?.directories {
            let name = TableName { namespace: namespace.to_vec(), table };
            let versions = self.versions(&name)?;
            let is_table = versions.hint().await? > 0 || !versions.listed().await?.is_empty();
            if is_table { tables.push(name.table) } else { others.push(name.table) }
        }
        Ok((tables, others))
    }
}

/// The library keeps snapshots and schemas in no order, and other clients show them as they stand.
fn encoded(metadata: &TableMetadata) -> Bytes {
    let mut all = json!(metadata);
    for (list, key) in [("snapshots", "sequence-number"), ("schemas", "schema-id")] {
        if let Some(Json::Array(items)) = all.get_mut(list) {
            items.sort_by_cached_key(|item| item[key].as_i64());
        }
    }
    all.to_string().into()
}

/// The table that a request to create one describes.
pub fn first_version(mut definition: Json, location: String) -> iceberg::Result<TableMetadataBuilder> {
    let mut properties = definition["properties"].as_object().cloned().unwrap_or_default();
    properties.remove("format-version");
    let spec: UnboundPartitionSpec = from_value(definition["partition-spec"].take())?;
    let (schema, order) = (from_value(definition["schema"].take())?, SortOrder::unsorted_order());
    TableMetadataBuilder::new(
        schema,
        spec,
        order,
        location,
        FormatVersion::V2,
        from_value(properties.into())?,
    )
}

#[async_trait]
impl Backend for Directory {
    fn table_url(&self, name: &TableName) -> String {
        format!("{}/{}/{}", self.root, name.namespace.join("/"), name.table)
    }

    async fn load(&self, name: &TableName) -> Result<Option<Table>> {
        Ok(self.versions(name)?.load().await?.map(|(_, table)| table))
    }

    async fn load_final(&self, name: &TableName) -> Result<Option<Table>> {
        Ok(self.versions(name)?.load_final().await?.map(|(_, table)| table))
    }

    async fn create(&self, name: &TableName, definition: &Json) -> Result<bool> {
        let (versions, mut definition, location) =
            (self.versions(name)?, definition.clone(), self.table_url(name));
        let files = versions.store.list(&versions.directory).await?.files;
        if files.iter().any(|file| number_of(file).is_some()) {
            return Ok(false);
        }
        // Other catalogs name their versions like `00001-<uuid>.metadata.json`.
        if files.iter().any(|file| file.find('-') == Some(5) && file.ends_with(".metadata.json")) {
            return Err(name.refused(format!("at '{location}' belongs to another kind of catalog: use that")));
        }
        // Each version repeats all snapshots, so a stream would soon have more metadata than data.
        if definition["properties"][DELETES_OLD_KEY].is_null() {
            definition["properties"][DELETES_OLD_KEY] = "true".into();
        }
        // Its namespace may have been dropped before.
        self.store.delete(&format!("{}/{DROPPED}", self.path(&name.namespace)?)).await?;
        self.add(&versions, 1, move || first_version(definition, location)).await
    }

    /// Any change since the table was loaded is a conflict, which covers all requirements.
    async fn commit(&self, table: &Table, _requirements: Vec<Json>, updates: Vec<Json>) -> Result<()> {
        let versions = self.versions(&table.name)?;
        let unchanged = versions.load_final().await?.filter(|(_, now)| now.metadata == table.metadata);
        let Some((number, now)) = unchanged else { return Ok(()) };
        let builder = now.metadata.into_builder(Some(versions.path(number)));
        let apply = |builder, update| from_value::<TableUpdate>(update)?.apply(builder);
        self.add(&versions, number + 1, move || updates.into_iter().try_fold(builder, apply)).await.map(drop)
    }

    async fn drop_table(&self, name: &TableName) -> Result<bool> {
        let versions = self.versions(name)?;
        let (store, Some((_, text))) = (&versions.store, versions.newest().await?) else { return Ok(false) };
        store.write(&versions.file(&format!("dropped-{}.json", Uuid::new_v4())), text).await?;
        // The newest version goes last, so that no reader finds an older one. A writer may add more.
        for _ in 0..TRIES_MAX {
            store.delete(&versions.file(HINT)).await?;
            let listed = versions.listed().await?;
            if listed.is_empty() {
                return Ok(true);
            }
            for (_, file) in listed {
                store.delete(&versions.file(&file)).await?;
                if !is_bucket(&self.root) {
                    store.delete(&versions.file(&format!(".{file}.crc"))).await?;
                }
            }
        }
        Err(name.refused("is being written: stop its jobs, and drop it again"))
    }

    async fn tables(&self, namespace: &[String]) -> Result<Vec<String>> {
        Ok(self.children(namespace).await?.0)
    }

    async fn namespaces(&self, parent: &[String]) -> Result<Vec<String>> {
        let mut found = Vec::new();
        for name in self.children(parent).await?.1 {
            let levels = [parent, std::slice::from_ref(&name)].concat();
            if !self.is_dropped(&levels).await? {
                found.push(name);
            }
        }
        Ok(found)
    }

    async fn namespace(&self, namespace: &[String]) -> Result<Option<Properties>> {
        let (path, Some((name, parent))) = (self.path(namespace)?, namespace.split_last()) else {
            return Ok(None);
        };
        let is_there = self.store.list(&self.path(parent)?).await?.directories.contains(name);
        if !is_there || self.is_dropped(namespace).await? {
            return Ok(None);
        }
        let properties = self.store.read(&format!("{path}/{CREATED}")).await?;
        Ok(Some(from_slice(&properties.unwrap_or_default()).unwrap_or_default()))
    }

    async fn create_namespace(&self, namespace: &[String], properties: &Properties) -> Result<bool> {
        let (path, is_new) = (self.path(namespace)?, self.namespace(namespace).await?.is_none());
        if is_new {
            self.store.replace(&format!("{path}/{CREATED}"), json!(properties).to_string().into()).await?;
            self.store.delete(&format!("{path}/{DROPPED}")).await?;
        }
        Ok(is_new)
    }

    async fn drop_namespace(&self, namespace: &[String]) -> Result<bool> {
        if self.namespace(namespace).await?.is_none() {
            return Ok(false);
        }
        let (path, (tables, others)) = (self.path(namespace)?, self.children(namespace).await?);
        if let Some(table) = tables.first() {
            return Err(OperatorError::user(
                CATALOG,
                format!("'{path}' has the table '{table}': drop it first"),
            ));
        }
        self.store.delete(&format!("{path}/{CREATED}")).await?;
        match others.is_empty() && self.store.list(&path).await?.files.is_empty() {
            true => self.store.delete_if_empty(&path).await?,
            false => self.store.replace(&format!("{path}/{DROPPED}"), Bytes::new()).await?,
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sink_settings::SinkSettings;
    use crate::test_table::{TestTable, assert_fails};

    /// Ends a commit that began when the table was `then`.
    async fn wake(table: &TestTable, then: &Table, number: u64) -> Result<bool> {
        let directory = Directory::open(&SinkSettings::of(&table.settings).access)?;
        let builder = then.metadata.clone().into_builder(None);
        directory.add(&directory.versions(&then.name)?, number, || Ok(builder)).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn frozen_writer_brings_no_version_back() {
        let ((root, table), input) = (crate::directory_tests::in_directory(), weir_testkit::schema("n INT"));
        table.job(1, &input).await;
        let (then, catalog) = (table.load().await, table.catalog().await);
        for _ in 0..5 {
            table.set_properties(json!({ "write.metadata.previous-versions-max": "1" })).await;
        }
        let is_undone = async |number| {
            assert!(wake(&table, &then, number).await.unwrap());
            !root.path().join(format!("db/t/metadata/v{number}.metadata.json")).exists()
        };
        assert!(is_undone(1).await && is_undone(4).await);
        catalog.backend.drop_table(&then.name).await.unwrap();
        assert!(is_undone(7).await);
        table.job(2, &input).await;
        assert!(is_undone(7).await);

        let (_, endpoint, _) = crate::rest_tests::start().await;
        let key = weir_connector_spec::written_secret::carried("secret", "dummy");
        let table = table.with("warehouse", "s3://lake").with("s3.endpoint", &*endpoint);
        let table = table.with("s3.path-style-access", true).with("access_key_id", &*key);
        let outcome = wake(&table.with("secret_access_key", &*key), &then, 2).await;
        assert_fails(outcome, "iceberg-table", "ignores If-None-Match");
    }
}

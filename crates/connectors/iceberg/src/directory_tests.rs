//! The directory catalog, and what SQL asks of both kinds of catalog.

use futures::future::join_all;
use serde_json::json;
use tempfile::TempDir;
use uuid::Uuid;
use weir_connector_api::catalog::{CatalogFactory, CatalogTable, Properties};
use weir_connector_spec::catalog::column;
use weir_connector_spec::written_secret::carried;
use weir_s3::address::is_s3;
use weir_testkit::s3_server::{ACCESS_KEY, BUCKET, SECRET_KEY};
use weir_testkit::{Fault, FaultProxy, IcebergCatalog, S3Server, python, schema};

use crate::IcebergCatalogs;
use crate::sink_settings::SinkSettings;
use crate::store::Store;
use crate::test_table::{TestTable, assert_fails};

const N: &str = "n BIGINT";

/// The table `db.t` of a new warehouse.
pub fn in_directory() -> (TempDir, TestTable) {
    let directory = TempDir::new().expect("a directory");
    let warehouse = format!("file://{}", directory.path().display());
    let table = TestTable { settings: Default::default(), environment: Default::default() };
    let table = table.with("catalog_type", "hadoop").with("warehouse", warehouse.as_str());
    (directory, table.with("database", "db").with("table", "t"))
}

async fn race(table: &TestTable) {
    let write = async |number: u128| {
        let mut job = table.job(number, &schema(N)).await;
        for row in 0..3 {
            job.commit(&format!("{number}{row}")).await;
        }
    };
    join_all((1..=3).map(write)).await;
    assert_eq!(table.rows(N).await, ["10", "11", "12", "20", "21", "22", "30", "31", "32"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn newest_version_counts_whatever_the_hint_says() {
    const READ: &str = "
import os, sys
from pyiceberg.table import StaticTable
print(sum(StaticTable.from_metadata(sys.argv[1]).scan().to_arrow()['n'].to_pylist()), end='', flush=True)
os._exit(0)";
    let (directory, table) = in_directory();
    race(&table).await;
    let file = |name: &str| directory.path().join("db/t/metadata").join(name);
    let old = std::fs::read(file("v3.metadata.json")).unwrap();
    table.set_properties(json!({ "write.metadata.previous-versions-max": "2" })).await;
    assert!(!file("v8.metadata.json").exists() && file("v9.metadata.json").exists());
    assert_eq!(python::run(READ, &[&directory.path().join("db/t")]), "189");
    // As a writer leaves it that was frozen, and then killed.
    std::fs::write(file("v3.metadata.json"), old).unwrap();
    for hint in ["", "2", "3", "5", "99", "9\n"] {
        std::fs::write(file("version-hint.text"), hint).unwrap();
        assert_eq!(table.load().await.metadata.snapshots().len(), 9, "{hint}");
    }
    std::fs::write(file("v12.gz.metadata.json"), "").unwrap();
    assert_fails(table.catalog().await.load().await, "iceberg-table", "compressed metadata");
    assert_fails(table.with("table", "../t").catalog().await.load().await, "iceberg-catalog", "cannot name");
}

/// Only the draft that could replace a commit is deleted, or in a bucket awaited.
async fn commit_stops_a_rename(table: &TestTable) {
    let (mut job, loaded) = (table.job(1, &schema(N)).await, table.load().await);
    let store = Store::open(&loaded, &SinkSettings::of(&table.settings).access.s3, None).await.unwrap();
    let draft =
        |base| loaded.path("metadata", &format!("{}.metadata.json", Uuid::from_u128(u128::MAX - base)));
    for base in [1, 2] {
        let log = json!({ "metadata-log": [{ "metadata-file": format!("/t/v{base}.metadata.json") }] });
        store.write(&draft(base), log.to_string().into()).await.unwrap();
    }
    let (cut, file) = (job.prepare("1").await, |name| loaded.path("metadata", name));
    if is_s3(&draft(1)) {
        assert_fails(job.publish(&cut).await, "iceberg-catalog", "may still overwrite version 2");
        let rival = store.read(&file("v1.metadata.json")).await.unwrap().unwrap();
        store.replace(&file("v2.metadata.json"), rival).await.unwrap();
        for base in [1, 2] {
            store.delete(&draft(base)).await.unwrap();
        }
        job.publish(&cut).await.expect("publishes again");
        return assert_eq!(table.rows(N).await, ["1"]);
    }
    let rival = store.read(&draft(1)).await.unwrap().unwrap();
    job.publish(&cut).await.expect("publishes");
    assert_eq!(store.size(&draft(1)).await.unwrap(), None);
    // As a writer leaves it that was killed right after it had created its version.
    store.write(&draft(1), rival).await.unwrap();
    store.replace(&file("version-hint.text"), "1".into()).await.unwrap();
    job.publish(&cut).await.expect("ends that work");
    assert_eq!(store.read(&file("version-hint.text")).await.unwrap().unwrap(), "2");
    assert_eq!(store.size(&draft(1)).await.unwrap(), None);
    assert_ne!(store.size(&draft(2)).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn overwritten_commit_is_repeated_or_stops_the_job() {
    let (directory, table) = in_directory();
    let file = |number: u32| directory.path().join(format!("db/t/metadata/v{number}.metadata.json"));
    let (mut job, next) = (table.job(1, &schema(N)).await, table.job(2, &schema(N)).await);
    job.commit("1").await;
    let (before, lost) = (job.prepare("").await, job.prepare("2").await);
    job.publish(&lost).await.expect("publishes");
    std::fs::copy(file(2), file(3)).unwrap();
    // The output of a new writer names no earlier one.
    job.restart().await;
    let (idle, later) = (job.prepare("").await, job.prepare("3").await);
    assert_fails(job.publish(&later).await, "sink-marker-lost", "lost the commit of checkpoint 3");
    assert_fails(next.publish(&idle).await, "sink-marker-lost", "lost the commit of checkpoint 3");
    next.publish(&before).await.expect("misses nothing");
    next.publish(&lost).await.expect("publishes again");
    assert_eq!(table.rows(N).await, ["1", "2"]);
    commit_stops_a_rename(&table.with("table", "other")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn commits_to_a_bucket_happen_once() {
    let server = S3Server::start().await;
    let proxy = FaultProxy::start(server.address()).await;
    let (endpoint, warehouse) = (format!("http://{}", proxy.address()), format!("s3a://{BUCKET}/a lake"));
    let [id, secret] = [ACCESS_KEY, SECRET_KEY].map(|key| carried("secret", key));
    let table = in_directory().1.with("warehouse", &*warehouse).with("s3.endpoint", &*endpoint);
    let table = table
        .with("s3.path-style-access", true)
        .with("access_key_id", &*id)
        .with("secret_access_key", &*secret);
    let other = table.with("table", "other");
    tokio::join!(race(&table), commit_stops_a_rename(&other));
    let mut job = table.job(4, &schema(N)).await;
    let cut = job.prepare("4").await;
    let lost = [Fault::Status { code: 503, applied: true }, Fault::None];
    proxy.next("PUT", lost.into_iter().cycle().take(10));
    job.publish(&cut).await.expect("publishes");
    assert_eq!(table.rows(N).await.len(), 10);
    let s3 = [("s3.endpoint", &*endpoint), ("s3.access-key-id", &id), ("s3.secret-access-key", &secret)];
    let own = [("catalog-type", "hadoop"), ("warehouse", &warehouse), ("s3.path-style-access", "TRUE")];
    serves_sql(&[s3, own].concat(), &table).await;
}

fn texts(pairs: &[(&str, &str)]) -> Properties {
    pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

async fn serves_sql(options: &[(&str, &str)], table: &TestTable) {
    let catalog = IcebergCatalogs.open(&texts(&[options, &[("base-namespace", "a.b")]].concat())).unwrap();
    let (database, name, comment) = ("nörd", "t-1", texts(&[("comment", "cold")]));
    assert!(
        catalog.databases().await.unwrap().is_empty() && catalog.tables(database).await.unwrap().is_empty()
    );
    let types = [("n", "BIGINT"), ("t", "TIMESTAMP(6)"), ("m", "MAP<INT, ROW<a TIMESTAMP_LTZ(6)> >")];
    let declared = CatalogTable {
        columns: types.map(|(name, of)| column(name.to_owned(), of, name != "n").unwrap()).into(),
        column_comments: texts(&[("t", "when")]),
        primary_key: vec!["n".to_owned()],
        partitioned_by: vec!["bucket(4, n)".to_owned(), "day(t)".to_owned()],
        properties: texts(&[("streaming", "true"), ("s3.region", "elsewhere")]),
        options: Properties::new(),
    };
    let (planned, table) = (
        catalog.planned_table(database, name, &declared).unwrap(),
        table.with("database", "a.b.nörd").with("table", name),
    );
    assert_eq!(CatalogTable { options: Properties::new(), ..planned.clone() }, declared);
    assert!(planned.options.contains_key("streaming") && !planned.options.contains_key("s3.region"));
    for row in ["1", "2"] {
        for is_new in [true, false] {
            assert_eq!(catalog.create_database(database, &comment).await.unwrap(), is_new);
            assert_eq!(catalog.create_table(database, name, &declared).await.unwrap(), is_new);
        }
        assert_eq!(catalog.databases().await.unwrap(), [database]);
        assert_eq!(catalog.database(database).await.unwrap().unwrap()["comment"], "cold");
        assert_eq!(catalog.tables(database).await.unwrap(), [name]);
        table.job(1, &schema(N)).await.commit(row).await;
        assert_eq!(table.rows(N).await, [row]);
        let mut found = catalog.table(database, name).await.unwrap().unwrap();
        found.properties.retain(|key, _| !key.starts_with("write.") && key != "created-at");
        assert_eq!(found, planned);
        assert!(catalog.drop_database(database).await.is_err());
        for was_there in [true, false] {
            assert_eq!(catalog.drop_table(database, name).await.unwrap(), was_there);
            assert_eq!(catalog.drop_database(database).await.unwrap(), was_there);
        }
        assert!(catalog.databases().await.unwrap().is_empty());
    }
    let third = CatalogTable { properties: texts(&[("format-version", "3")]), ..declared };
    assert_fails(catalog.planned_table(database, name, &third), "iceberg-catalog", "only '2'");
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_creates_lists_and_drops_in_both_catalogs() {
    let (directory, table) = in_directory();
    let class = ("catalog-impl", "org.apache.iceberg.hadoop.HadoopCatalog");
    serves_sql(&[class, ("warehouse", directory.path().to_str().unwrap())], &table).await;
    assert_eq!(directory.path().join("a/b/nörd/t-1/data").read_dir().unwrap().count(), 2, "files stay");
    let catalog = IcebergCatalog::start();
    serves_sql(&[("uri", &catalog.uri())], &TestTable::new(&catalog, "t")).await;
    for (option, words) in [
        (("uri", "thrift://metastore.invalid"), "in front of this catalog"),
        (("catalog-type", "jdbc"), "in front of this catalog"),
        (("catalog-impl", "org.apache.iceberg.nessie.NessieCatalog"), "Nessie's Iceberg REST"),
        (("catalog-type", "hadoop"), "'warehouse': the option is missing"),
    ] {
        assert_fails(IcebergCatalogs.open(&texts(&[option])), "iceberg-catalog", words);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn table_in_a_directory_is_created_without_a_metadata_path() {
    let (directory, table) = in_directory();
    let elsewhere = directory.path().join("manifests");
    let properties = weir_core::Value::from([("write.metadata.path", elsewhere.to_str().unwrap().into())]);
    let table = table.with("table_properties", properties);
    table.job(1, &schema(N)).await.commit("7").await;
    assert_eq!(table.load().await.property("write.metadata.path"), None);
    assert_eq!(table.rows(N).await, ["7"]);
}

/// The specification has defaults only from format version 3, but some writers add them to older tables.
#[tokio::test(flavor = "multi_thread")]
async fn default_of_one_column_leaves_the_others_readable() {
    let (directory, table) = in_directory();
    table.job(1, &schema(N)).await.commit("7").await;
    let file = |name: &str| directory.path().join("db/t/metadata").join(name);
    let hint = std::fs::read_to_string(file("version-hint.text")).unwrap();
    let newest = file(&format!("v{}.metadata.json", hint.trim()));
    let mut metadata: serde_json::Value = serde_json::from_slice(&std::fs::read(&newest).unwrap()).unwrap();
    let added = json!({"id": 2, "name": "depot", "required": false, "type": "int", "initial-default": 1});
    metadata["schemas"][0]["fields"].as_array_mut().unwrap().push(added);
    metadata["last-column-id"] = json!(2);
    std::fs::write(&newest, metadata.to_string()).unwrap();

    assert_eq!(table.rows(N).await, ["7"]);
}

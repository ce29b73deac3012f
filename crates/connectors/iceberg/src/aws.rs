//! Catalogs that want signed requests, and what AWS Glue and S3 Tables demand beyond the REST protocol. It
//! sends nothing, and reads the region of the process if the job gives none.
//!
//! **Source**: `AwsProperties` and `GlueCatalog` of Apache Iceberg, and the user guides of Glue and S3.

use reqwest::Url;
use weir_aws::{OwnKey, Signing, amazon_service};
use weir_connector_api::catalog::Properties;
use weir_connector_spec::Declared;
use weir_core::Settings;
use weir_s3::S3Environment;
use weir_s3::address::{canonical, is_s3};

use crate::access::reference;
use crate::catalog::Table;
use crate::error::TableName;

/// The type of catalog, and the name in signatures, of Glue.
pub const GLUE: &str = "glue";
/// The same of S3 Tables.
pub const S3_TABLES: &str = "s3tables";
/// The setting with the region in signatures.
pub const REGION: &str = "signing_region";
/// The settings that only signed requests have.
pub const SIGNING_SETTINGS: [&str; 6] = ["signing_name", REGION, KEY[0], KEY[1], KEY[2], "allow_http"];
const KEY: [&str; 3] = ["signing_key_id", "signing_secret_key", "signing_session_token"];

/// A catalog whose requests are signed.
#[derive(Clone, Debug)]
pub struct SignedCatalog {
    pub signing: Signing,
    /// Whether the job leaves the region to the process.
    pub lacks_region: bool,
    /// What the request for the configuration names as the warehouse.
    pub catalog_id: Option<String>,
    /// The directory in S3 that has the databases of Glue.
    root: Option<String>,
}

impl SignedCatalog {
    /// Reads the settings, and records their problems. `uri` is the one that the job gives.
    pub fn read(settings: &Settings<'_>, own: Declared<'_, '_>, uri: Option<&str>) -> Option<SignedCatalog> {
        let catalog_type: &str = own.value("catalog_type");
        let url = uri.and_then(|uri| Url::parse(uri).ok());
        let of_host = url.as_ref().and_then(|url| amazon_service(url.host_str()?));
        let warehouse: Option<String> = own.get("warehouse");
        let key = own_key(settings);
        let allows_http: bool = own.value("allow_http");
        let name = own.get::<String>("signing_name").unwrap_or_else(|| match catalog_type {
            "rest" => of_host.map_or("execute-api", |(service, _)| service).to_owned(),
            service => service.to_owned(),
        });
        let of_bucket = warehouse.as_deref().and_then(region_of_table_bucket);
        let implied = of_host.map(|(_, region)| region).or(of_bucket);
        let given = own.get::<String>(REGION).or(implied.map(str::to_owned));
        let lacks_region = given.is_none();
        let (catalog_id, root) = match catalog_type {
            GLUE => (own.get("glue_id"), warehouse.clone()),
            _ => (warehouse.clone(), None),
        };
        if catalog_type == S3_TABLES && of_bucket.is_none() {
            let expected = "expected the ARN of a table bucket: arn:aws:s3tables:REGION:ACCOUNT:bucket/NAME";
            settings.problem("warehouse", expected);
            return None;
        }
        if root.as_ref().is_some_and(|root| !is_s3(root)) {
            let expected = "expected s3://bucket/path for new tables; the id of a catalog is 'glue.id'";
            settings.problem("warehouse", expected);
        }
        let Some(region) = given.or_else(|| S3Environment::of_process().region()) else {
            let cure = "set it (SQL: 'client.region' or 'rest.signing-region'), or AWS_REGION for Weir";
            settings.problem(REGION, format!("is missing: {cure}"));
            return None;
        };
        let origin = url.map(|url| url.origin().ascii_serialization());
        let signing = Signing::new(&name, &region, origin.as_deref(), key);
        let signing = signing.map_err(|reason| settings.problem(REGION, reason)).ok()?;
        if signing.exposes_process() && !allows_http {
            let cure = "use https, give the job a key of its own, or set allow_http (SQL: aws.allow-http)";
            settings.problem("uri", format!("it is not encrypted: {cure}"));
        }
        Some(SignedCatalog { signing, lacks_region, catalog_id, root })
    }

    /// Whether its tables are in a table bucket, which Glue can serve too.
    pub fn has_table_bucket(&self) -> bool {
        let is_in_glue = self.catalog_id.as_ref().is_some_and(|id| id.contains("s3tablescatalog"));
        self.signing.service() == S3_TABLES || self.signing.service() == GLUE && is_in_glue
    }

    /// Whether the client must say where a new table lies.
    pub fn needs_locations(&self) -> bool {
        self.signing.service() == GLUE && !self.has_table_bucket()
    }

    /// Where Iceberg's `GlueCatalog` would put a new table, given the properties of its database.
    pub fn location(&self, name: &TableName, database: &Properties) -> Option<String> {
        let of_database = database.get("location").filter(|path| !path.is_empty()).cloned();
        let in_root =
            |root: &String| format!("{}/{}.db", root.trim_end_matches('/'), name.namespace.join("."));
        let directory = of_database.or(self.root.as_ref().map(in_root))?;
        Some(format!("{}/{}", directory.trim_end_matches('/'), name.table))
    }
}

fn own_key(settings: &Settings<'_>) -> Option<OwnKey> {
    let [id, secret, token] = KEY.map(|name| reference(settings, name).map(|inner| format!("${{{inner}}}")));
    if let Some(given) = KEY.into_iter().find(|name| settings.has(name))
        && !(settings.has(KEY[0]) && settings.has(KEY[1]))
    {
        settings.problem(given, "a key for the catalog needs both its id and its secret");
    }
    Some(OwnKey { id: id?, secret: secret?, token })
}

fn region_of_table_bucket(arn: &str) -> Option<&str> {
    match arn.split(':').collect::<Vec<_>>()[..] {
        ["arn", _, S3_TABLES, region, _, bucket] if bucket.starts_with("bucket/") => Some(region),
        _ => None,
    }
}

/// Whether S3 Tables owns a path. Its objects can be neither listed nor deleted, and the service expires the
/// snapshots. S3 reserves that end of a bucket's name.
pub fn is_in_table_bucket(path: &str) -> bool {
    let path = canonical(path.to_owned());
    let bucket = path.strip_prefix("s3://").and_then(|rest| rest.split('/').next());
    bucket.is_some_and(|bucket| bucket.ends_with("--table-s3"))
}

/// What keeps S3 Tables from expiring any snapshot of a table.
pub fn obstacles_to_expiry(table: &Table) -> Vec<String> {
    let names = table.references.keys().filter(|name| *name != "main");
    let mut obstacles = Vec::from_iter(names.map(|name| format!("the tag or branch '{name}'")));
    for key in ["history.expire.max-snapshot-age-ms", "history.expire.min-snapshots-to-keep"] {
        obstacles.extend(table.property(key).map(|_| format!("the property '{key}'")));
    }
    if table.property("gc.enabled").is_some_and(|value| value.eq_ignore_ascii_case("false")) {
        obstacles.push("the property 'gc.enabled'".to_owned());
    }
    obstacles
}

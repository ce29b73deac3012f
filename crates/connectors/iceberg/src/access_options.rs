//! The options that name a catalog and its buckets. Tables have them, and so has `CREATE CATALOG`.

use weir_connector_spec::Takes::{Boolean, Choice, Ignored, Refused, Structure, Text};
use weir_connector_spec::{Draft, Result, Setting, SqlTable, option, setting, text};

pub const SETTINGS: &[Setting] = &[
    setting("catalog_type", Choice(&["rest", "hadoop"]), "A REST service, or a directory.").or("rest"),
    setting("uri", Text, "The address that a REST catalog needs, like `https://example.com/api`.").in_sql(),
    setting("warehouse", Text, "The directory, or which of its warehouses a REST catalog uses.").in_sql(),
    setting("prefix", Text, "What follows `/v1/` in requests, unless the catalog overrides it.").in_sql(),
    setting("headers", Structure, "Headers of all requests. A value may end with a reference.").secret(),
    setting("auth_type", Choice(&["none", "basic", "oauth2"]), "How to log in.").sql("rest.auth.type"),
    setting("user", Text, "The user for `basic`.").sql("rest.auth.basic.username"),
    setting("password", Text, "A reference to its password.").sql("rest.auth.basic.password").secret(),
    setting("token", Text, "A bearer token, as a reference such as `${env:CATALOG_TOKEN}`.")
        .in_sql()
        .secret(),
    setting("credential", Text, "A reference to `id:secret` of an OAuth2 client.").in_sql().secret(),
    setting("oauth2_server_uri", Text, "Where that client gets tokens; by default from the catalog.")
        .in_sql(),
    setting("scope", Text, "The scope that it asks for.").or("catalog").in_sql(),
    setting("audience", Text, "The audience that it asks for.").in_sql(),
    setting("resource", Text, "The resource that it asks for.").in_sql(),
    setting(
        "vended_credentials",
        Boolean,
        "`true` asks the catalog for keys to S3, and `false` ignores them.",
    )
    .in_sql(),
    setting("vended_first", Boolean, "Prefers the catalog's keys without asking. `CREATE CATALOG` sets it.")
        .or("false")
        .in_sql(),
    setting("access_key_id", Text, "A reference to the id of a key for S3, which wins over all others.")
        .sql("s3.access-key-id")
        .secret(),
    setting("secret_access_key", Text, "A reference to its secret.").sql("s3.secret-access-key").secret(),
    setting("s3.*", Text, "How a bucket is reached; by default as the job's keys say."),
    setting("gs.storage.root.url", Text, "Another server for `gs://`; by default as the job's key says."),
    setting("azure.endpoint", Text, "Another server for `abfss://`; by default as the job's key says."),
];

const UNSIGNED: &str = "requests are not signed with SigV4: put a signing proxy in front of the catalog";

pub const OPTIONS: &[Setting] = &[
    option("catalog-type", Text, "`rest`, which is the default, or `hadoop`."),
    option("catalog-impl", Text, "The Java class of one of these."),
    option("header.*", Text, "Sets `headers`.").secret(),
    option("rest.sigv4-enabled", Boolean, "Only `false`."),
    option("s3.endpoint", Text, "The address of an S3 service other than Amazon's."),
    option("s3.region", Text, "The bucket's region."),
    option("s3.path-style-access", Boolean, "Whether the bucket is named in the path, and not in the host."),
    option("s3.allow-http", Boolean, "Allows an endpoint without TLS. The default with a key of its own."),
    option("gs.storage.root.url", Text, "Another server for `gs://`."),
    option("azure.endpoint", Text, "Another server for `abfss://`."),
    option("client.region", Text, "The same as `s3.region`, which wins."),
    option("client.assume-role.region", Ignored, ""),
    option("client.assume-role.*", Refused, "give the role to Weir's processes, or have keys vended"),
    option("io-impl", Ignored, ""),
    option("cache-enabled", Ignored, ""),
    option("cache.expiration-interval-ms", Ignored, ""),
    option("clients", Ignored, ""),
    option("hadoop-conf-dir", Ignored, ""),
    option("hive-conf-dir", Ignored, ""),
    option("jdbc.*", Ignored, "").secret(),
    option("rest.client.*", Ignored, ""),
    option("rest.signing-*", Ignored, ""),
    option("rest-*", Ignored, ""),
    option("snapshot-loading-mode", Ignored, ""),
    option("token-*", Ignored, ""),
];

/// Whether the catalog is a directory.
///
/// **Errors**: the nearest way to a kind of catalog that Weir lacks.
pub fn is_directory(table: &SqlTable<'_>) -> Result<bool> {
    let key = if table.option("catalog-impl").is_some() { "catalog-impl" } else { "catalog-type" };
    let is_thrift = table.option("uri").is_some_and(|uri| uri.starts_with("thrift:"));
    let given = table.option(key).unwrap_or(if is_thrift { "hive" } else { "rest" }).to_lowercase();
    let class = given.strip_prefix("org.apache.iceberg.").and_then(|of| of.rsplit('.').next());
    let way = match class.and_then(|of| of.strip_suffix("catalog")).unwrap_or(&given) {
        "rest" => return Ok(false),
        "hadoop" => return Ok(true),
        "glue" => "Glue's Iceberg REST endpoint, through a proxy that signs with SigV4",
        "nessie" => "Nessie's Iceberg REST endpoint",
        _ => "a REST service in front of this catalog, such as Apache Gravitino's",
    };
    let reason = format!(
        "only 'rest' and 'hadoop' are supported: set 'catalog-type' = 'rest', and 'uri' to {way}. For new \
         tables, 'hadoop' needs only a directory as 'warehouse'"
    );
    Err(table.wrong(key, reason))
}

pub fn check(table: &SqlTable<'_>) -> Result<()> {
    let needed = if is_directory(table)? { "warehouse" } else { "uri" };
    if table.option(needed).is_none() {
        return Err(table.wrong(needed, "the option is missing"));
    }
    for (key, signs) in [("rest.sigv4-enabled", "true"), ("rest.auth.type", "sigv4")] {
        if table.option(key).is_some_and(|value| value.eq_ignore_ascii_case(signs)) {
            return Err(table.wrong(key, UNSIGNED));
        }
    }
    Ok(())
}

/// Sets what [`OPTIONS`] say.
pub fn translate(draft: &mut Draft<'_>) {
    let table = draft.table;
    if is_directory(table) == Ok(true) {
        draft.put("catalog-type", &["catalog_type"], text("hadoop"));
    }
    for (key, name, value) in table.under("header.") {
        draft.put(key, &["headers", name], text(value));
    }
    if let Some(region) = table.option("client.region") {
        draft.put("client.region", &["s3.region"], text(region));
    }
    for key in weir_s3::options::KEYS {
        if let Some(value) = table.option(key) {
            draft.put(key, &[key], text(value));
        }
    }
}

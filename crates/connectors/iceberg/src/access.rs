//! The settings that say how a table is reached.

use std::collections::BTreeMap;

use reqwest::Url;
use reqwest::header::{HeaderName, HeaderValue};
use weir_connector_spec::{Declared, written_secret};
use weir_core::{Settings, Value};
use weir_file_store::read_bucket_options;
use weir_s3::S3Options;
use weir_s3::options::S3_ALLOW_HTTP;

use crate::aws::{GLUE, S3_TABLES, SIGNING_SETTINGS, SignedCatalog};
use crate::error::TableName;
use crate::options::IMPLIED_DATABASE;
use crate::store::local_path;

const NEEDS_REFERENCE: &str = "a secret must be a reference: write ${env:NAME} or ${file:PATH}";
/// The headers that frame a request.
const OWN_HEADERS: [&str; 4] = ["connection", "content-length", "host", "transfer-encoding"];
const DELEGATION: HeaderName = HeaderName::from_static("x-iceberg-access-delegation");

/// How a job proves itself to the catalog. Its secrets are references like `env:NAME`.
#[derive(Clone, Debug)]
pub enum Login {
    Anonymous,
    Token(String),
    Basic { user: String, password: String },
    Client { credential: String, server: Option<String>, form: Vec<(&'static str, String)> },
}

/// A header of all requests. Its value is the text, and then the secret of the reference.
#[derive(Clone, Debug)]
pub struct Header {
    pub name: HeaderName,
    pub text: String,
    pub reference: Option<String>,
}

/// How a table is reached.
#[derive(Clone, Debug)]
pub struct Access {
    /// Whether the catalog is a directory, and no REST service.
    pub is_directory: bool,
    /// The service or the directory, without a slash at its end.
    pub uri: String,
    pub warehouse: Option<String>,
    pub prefix: Option<String>,
    pub headers: Vec<Header>,
    pub login: Login,
    /// Present if requests are signed with SigV4, in addition to the login.
    pub signed: Option<SignedCatalog>,
    pub name: TableName,
    /// Whether the namespace is the database in SQL.
    pub is_namespace_implied: bool,
    pub s3: BucketAccess,
}

/// How the buckets of a table are reached.
#[derive(Clone, Debug, Default)]
pub struct BucketAccess {
    pub options: S3Options,
    /// References to the id and the secret of the table's own key.
    pub key: Option<(String, String)>,
    pub vending: Vending,
}

/// What a job says of the keys that a catalog sends.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Vending {
    /// The job wants them, with or without the header that tells the catalog so.
    Asked,
    /// The job may rely on its own endpoint and on the credentials of the process, so both stay in force.
    #[default]
    Unasked,
    Ignored,
}

impl Access {
    pub fn read(settings: &Settings<'_>, own: Declared<'_, '_>) -> Access {
        let is_directory = own.value::<&str>("catalog_type") == "hadoop";
        let warehouse: Option<String> = own.get("warehouse");
        let (uri, signed) = if is_directory {
            settings.allow("uri");
            (directory(settings, warehouse.clone()), None)
        } else {
            service(settings, own)
        };
        let (id, secret) = (reference(settings, "access_key_id"), reference(settings, "secret_access_key"));
        if id.is_some() != secret.is_some() {
            let given = if id.is_some() { "access_key_id" } else { "secret_access_key" };
            settings.problem(given, "a key for S3 needs both its id and its secret");
        }
        let (mut headers, vends) = (headers(settings), own.get::<bool>("vended_credentials"));
        if vends == Some(true) {
            headers.push(Header { name: DELEGATION, text: "vended-credentials".into(), reference: None });
        }
        let vending =
            match own.value("vended_first") || headers.iter().any(|header| header.name == DELEGATION) {
                _ if vends == Some(false) || id.is_some() => Vending::Ignored,
                true => Vending::Asked,
                false => Vending::Unasked,
            };
        let mut options = s3_options(settings, id.is_some());
        // A table bucket is in the region of its catalog, and answers no request for the bucket itself.
        if let Some(signed) = signed.as_ref().filter(|signed| signed.has_table_bucket()) {
            options.region = Some(signed.signing.region().to_owned());
        }
        Access {
            is_directory,
            uri: uri.trim_end_matches('/').to_owned(),
            warehouse: signed.as_ref().map_or(warehouse, |signed| signed.catalog_id.clone()),
            prefix: own.get("prefix"),
            headers,
            login: login(settings, own),
            signed,
            name: table_name(settings, own),
            is_namespace_implied: own.value(IMPLIED_DATABASE),
            s3: BucketAccess { options, key: id.zip(secret), vending },
        }
    }
}

/// The address of a REST catalog, and how its requests are signed.
fn service(settings: &Settings<'_>, own: Declared<'_, '_>) -> (String, Option<SignedCatalog>) {
    let is_of_aws = matches!(own.value::<&str>("catalog_type"), GLUE | S3_TABLES);
    if !is_of_aws && !settings.has("uri") {
        settings.problem("uri", "is missing: expected the address of a REST catalog");
    }
    if settings.has("glue_id") && own.value::<&str>("catalog_type") != GLUE {
        settings.problem("glue_id", "is for the type 'glue': other types take the id as their warehouse");
    }
    let uri = address(settings, "uri");
    if !is_of_aws && own.value::<&str>("auth_type") != "sigv4" {
        for name in SIGNING_SETTINGS.into_iter().filter(|name| settings.get(name).is_some()) {
            settings.problem(name, "is for signed requests: set auth_type (SQL: rest.auth.type) to sigv4");
        }
        return (uri.unwrap_or_default(), None);
    }
    let signed = SignedCatalog::read(settings, own, uri.as_deref());
    let usual = signed.as_ref().map(|signed| format!("{}/iceberg", signed.signing.origin()));
    (uri.or(usual).unwrap_or_default(), signed)
}

fn directory(settings: &Settings<'_>, warehouse: Option<String>) -> String {
    let path = warehouse.unwrap_or_default();
    if local_path(&path).is_none() && weir_s3::address::split(&path).is_err() {
        let expected = "expected an absolute path, file:///path, s3://, gs:// or abfss://; mount any other \
                        file system, such as HDFS, on all machines";
        settings.problem("warehouse", expected);
    }
    path
}

fn address(settings: &Settings<'_>, name: &str) -> Option<String> {
    let given = settings.text(name)?;
    let is_plain = |url: Url| {
        let has_more = url.query().or(url.fragment()).or(url.password()).is_some();
        matches!(url.scheme(), "http" | "https") && url.username().is_empty() && !has_more
    };
    if !Url::parse(&given).is_ok_and(is_plain) {
        let expected =
            "expected the address of a REST service, like https://example.com/api, without a user or a query";
        settings.problem(name, expected);
    }
    Some(given)
}

fn as_reference(text: &str) -> Option<String> {
    let inner = text.strip_prefix("${")?.strip_suffix('}')?;
    (inner.starts_with("env:") || inner.starts_with("file:")).then(|| inner.to_owned())
}

/// The reference in a setting, like `env:NAME`.
pub fn reference(settings: &Settings<'_>, name: &str) -> Option<String> {
    let found = as_reference(&settings.text(name)?);
    if found.is_none() {
        settings.problem(name, NEEDS_REFERENCE);
    }
    found
}

fn login(settings: &Settings<'_>, own: Declared<'_, '_>) -> Login {
    let server = address(settings, "oauth2_server_uri");
    let form = ["scope", "audience", "resource"].into_iter();
    let form = form.filter_map(|name| Some((name, own.get::<String>(name)?))).collect();
    let [token, credential, password] = ["token", "credential", "password"].map(|of| reference(settings, of));
    let (kind, user) = (own.value::<&str>("auth_type"), own.get::<String>("user"));
    // A signature comes in addition to any login.
    let kind = if kind == "sigv4" && user.is_some() { "basic" } else { kind };
    if ["user", "password"].iter().any(|name| settings.has(name) != (kind == "basic")) {
        settings.problem("auth_type", "the type 'basic', a user and a password go together");
    }
    match (kind, token, credential) {
        ("basic", ..) => {
            Login::Basic { user: user.unwrap_or_default(), password: password.unwrap_or_default() }
        }
        ("none", ..) | (_, None, None) => Login::Anonymous,
        (_, None, Some(credential)) => Login::Client { credential, server, form },
        (_, Some(token), credential) => {
            if credential.is_some() {
                settings.problem("token", "leave it or the credential out");
            }
            Login::Token(token)
        }
    }
}

fn headers(settings: &Settings<'_>) -> Vec<Header> {
    let Some(given) = settings.nested("headers") else { return Vec::new() };
    let names = settings.get("headers").and_then(Value::as_map).into_iter().flat_map(BTreeMap::keys);
    let read = |name: &String| header(name, &given.text(name)?).map_err(|why| given.problem(name, why)).ok();
    let headers = names.filter_map(read).collect();
    settings.absorb(given.finish());
    headers
}

fn header(name: &str, value: &str) -> Result<Header, &'static str> {
    let name = HeaderName::try_from(name).map_err(|_| "is not the name of a header")?;
    let (text, rest) = value.split_at(value.find("${").unwrap_or(value.len()));
    let reference = as_reference(rest);
    if OWN_HEADERS.contains(&name.as_str()) {
        Err("Weir sets it itself")
    } else if HeaderValue::from_str(text).is_err() || reference.is_none() && !rest.is_empty() {
        Err("expected one line, which may end with ${env:NAME} or ${file:PATH}")
    } else if !written_secret::written(&format!("header.{name}"), value).is_empty() {
        Err(NEEDS_REFERENCE)
    } else {
        Ok(Header { name, text: text.to_owned(), reference })
    }
}

fn table_name(settings: &Settings<'_>, own: Declared<'_, '_>) -> TableName {
    let namespace = Vec::from_iter(own.value::<String>("database").split('.').map(str::to_owned));
    if namespace.iter().any(String::is_empty) {
        settings.problem("database", "expected a name, or names with single dots between them");
    }
    let table: String = own.value("table");
    if matches!(table.as_str(), "" | "." | "..") {
        settings.problem("table", "expected the name of a table in the catalog");
    }
    TableName { namespace, table }
}

/// A table's own key may sign for the plain endpoint that the table names, as in Flink.
fn s3_options(settings: &Settings<'_>, has_own_key: bool) -> S3Options {
    read_bucket_options(settings, BTreeMap::from([(S3_ALLOW_HTTP.to_owned(), has_own_key.to_string())]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_key_allows_a_plain_endpoint_unless_the_table_says_otherwise() {
        let allows = |has_own_key, given: Option<bool>| {
            let fields = BTreeMap::from_iter(given.map(|is| (S3_ALLOW_HTTP.to_owned(), Value::from(is))));
            s3_options(&Settings::new("", &fields), has_own_key).allow_http
        };
        assert!(allows(true, None) && allows(false, Some(true)));
        assert!(!allows(false, None) && !allows(true, Some(false)));
    }
}

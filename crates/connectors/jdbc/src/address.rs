//! Where a table is: the settings that source, sink and lookup table share, and the URLs of JDBC drivers.

use std::time::Duration;

use arrow_schema::Fields;
use percent_encoding::percent_decode_str;
use weir_connector_api::Result;
use weir_connector_api::places::Places;
use weir_connector_api::reconcile::target_key;
use weir_connector_spec::Declared;
use weir_connector_spec::time_zone::TimeZone;
use weir_core::Settings;
use weir_postgres::{LocalTimes, Padding, Server, SslMode, TableName, is_reference};

use crate::dialect::Dialect;
use crate::mysql::MySql;
use crate::options::{CONNECTION, READING};
use crate::postgres::Postgres;
use crate::table::{Table, Target, names};

/// Parameters that only tune Java's drivers, in lower case.
const WITHOUT_EFFECT: &str = "allowmultiqueries allowpublickeyretrieval applicationname autoreconnect \
    cacheprepstmts characterencoding connecttimeout defaultrowfetchsize logintimeout preparethreshold \
    rewritebatchedinserts rewritebatchedstatements sockettimeout stringtype tcpkeepalive tinyint1isbit \
    usecursorfetch useserverprepstmts useunicode";

/// A table and the way to it.
#[derive(Clone)]
pub struct Address {
    pub dialect: &'static dyn Dialect,
    pub server: Server,
    pub table: TableName,
    pub times: LocalTimes,
    pub zero_dates: ZeroDates,
    /// The setting `strict_types` of a reader.
    pub is_strict: bool,
    /// What a reader does with `char(n)`.
    pub padding: Padding,
    /// The key of the sink, if a reader reads the table to correct it.
    pub target_key: Option<Vec<String>>,
}

/// What MySQL's dates with a month or day of zero become.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum ZeroDates {
    Null,
    FirstDay,
    BadRecord,
}

impl Address {
    pub fn places(&self) -> Places {
        self.server.places("url", self.dialect.data_set_name(&self.server, &self.table))
    }

    /// The zone of local times, unless it is UTC.
    pub fn zone(&self) -> Option<TimeZone> {
        Some(self.times.zone).filter(|zone| *zone != TimeZone::UTC)
    }

    /// `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<Address> {
        let own = Declared::new(&[CONNECTION], settings);
        let wrong = |name: &'static str| move |reason: String| settings.problem(name, reason);
        let url = own.get::<String>("url").and_then(|url| Url::parse(&url).map_err(wrong("url")).ok());
        let table =
            own.get::<String>("table").and_then(|name| table_name(&name).map_err(wrong("table")).ok());
        let (user, password) = (own.get::<String>("user"), own.get::<String>("password"));
        if password.as_deref().is_some_and(|password| !is_reference(password)) {
            settings
                .problem("password", "a job must not contain a secret: write ${env:NAME} or ${file:PATH}");
        }
        let ssl_mode = own.get::<&str>("ssl_mode").and_then(SslMode::parse);
        let (certificate, timeout) = (own.get::<String>("certificate"), own.value::<Duration>("timeout"));
        if !(Duration::from_secs(1)..=Duration::from_secs(240)).contains(&timeout) {
            settings.problem("timeout", "expected a duration from 1 s to 4 min");
        }
        let mut times = LocalTimes::read(settings);
        let (Url { dialect, server, ssl_mode: url_mode, schema, zone, zero_dates }, table) = (url?, table?);
        times.zone = zone.as_deref().and_then(TimeZone::parse).unwrap_or(times.zone);
        let server = Server {
            user: user.unwrap_or(server.user),
            password,
            ssl_mode: ssl_mode.or(url_mode).unwrap_or(SslMode::default_for(&server.host)),
            root_certificate: certificate.or(server.root_certificate),
            connect_timeout: timeout,
            ..server
        };
        if server.user.is_empty() {
            settings.problem("user", "is missing: expected the name of a user of the database");
        }
        let table = TableName { schema: table.schema.or(schema), ..table };
        Some(Address {
            dialect,
            server,
            table,
            times,
            zero_dates,
            is_strict: false,
            padding: Padding::default(),
            target_key: None,
        })
    }

    /// As [`Address::read`], for a scan or a lookup.
    pub fn of_reader(settings: &Settings<'_>) -> Option<Address> {
        let is_strict = Declared::new(&[READING], settings).value("strict_types");
        let padding = Padding::read(settings);
        let target_key = target_key(settings);
        Some(Address { is_strict, padding, target_key, ..Address::read(settings)? })
    }

    /// The columns that a scan reads as these fields. A sink may write to columns of other types than its
    /// own, so its target is judged value by value.
    pub fn scanned(&self, table: &Table, fields: &Fields) -> Result<Target> {
        match self.target_key {
            Some(_) => table.target(&names(fields), &[]),
            None => table.readable(fields, &[]),
        }
    }
}

/// What a URL says.
pub struct Url {
    dialect: &'static dyn Dialect,
    /// The server, without its password and its mode of TLS.
    pub server: Server,
    /// The mode of TLS, if the parameters choose one.
    pub ssl_mode: Option<SslMode>,
    schema: Option<String>,
    /// The name of a known zone.
    pub zone: Option<String>,
    zero_dates: ZeroDates,
}

impl Url {
    /// **Errors**: a sentence, which repeats no value of the URL: it may have a password.
    pub fn parse(text: &str) -> Result<Url, String> {
        let expected = "expected jdbc:postgresql://host:port/database, or the same with mysql or mariadb";
        let url = url::Url::parse(text.strip_prefix("jdbc:").unwrap_or(text)).map_err(|_| expected)?;
        let (dialect, port): (&'static dyn Dialect, u16) = match url.scheme() {
            "postgresql" => (&Postgres, 5432),
            "mysql" | "mariadb" => (&MySql, 3306),
            _ => return Err(format!("this kind of database is not supported: {expected}")),
        };
        if url.password().is_some() || text.to_ascii_lowercase().contains("password=") {
            return Err("a job must not contain a secret: give a reference to it in 'password'".to_owned());
        }
        let decoded = |part: &str| percent_decode_str(part).decode_utf8_lossy().into_owned();
        let (host, database) = (url.host_str().unwrap_or_default(), url.path().trim_start_matches('/'));
        if host.is_empty() || host.contains(',') || database.is_empty() || url.fragment().is_some() {
            return Err(format!("{expected}, with one host"));
        }
        let server = Server {
            host: host.to_owned(),
            port: url.port().unwrap_or(port),
            database: decoded(database),
            user: decoded(url.username()),
            ..Server::default()
        };
        let mut read =
            Url { dialect, server, ssl_mode: None, schema: None, zone: None, zero_dates: ZeroDates::Null };
        let mut parameters: Vec<_> = url.query_pairs().collect();
        parameters.sort_by_key(|(name, value)| rank(name, value));
        for (name, value) in &parameters {
            // In MariaDB's driver `useSsl` checks the certificate, as `ssl` does in that of PostgreSQL.
            let is_checking = url.scheme() == "mariadb" && name.eq_ignore_ascii_case("usessl");
            read.take(if is_checking { "ssl" } else { name }, value)?;
        }
        Ok(read)
    }

    fn take(&mut self, name: &str, value: &str) -> Result<(), String> {
        let mode = &mut self.ssl_mode;
        match (name.to_ascii_lowercase().as_str(), value.to_ascii_lowercase().as_str()) {
            ("user", _) => self.server.user = value.to_owned(),
            ("currentschema", _) if !value.contains(',') => self.schema = Some(value.to_owned()),
            ("sslrootcert", _) => self.server.root_certificate = Some(value.to_owned()),
            ("ssl", "" | "true") | ("sslmode", "verify_identity") => *mode = Some(SslMode::VerifyFull),
            ("ssl" | "usessl", "false") | ("sslmode", "disabled") => *mode = Some(SslMode::Disable),
            // Asking for TLS must not check less than saying nothing.
            ("usessl" | "requiressl", "true") => {
                let so_far = mode.unwrap_or(SslMode::default_for(&self.server.host));
                *mode = Some(if so_far == SslMode::Prefer { SslMode::Require } else { so_far });
            }
            // The driver's default, written out, waives nothing.
            ("requiressl", "false") => {}
            ("verifyservercertificate", "false") => *mode = mode.or(Some(SslMode::Prefer)),
            ("verifyservercertificate", "true") | ("sslmode", "verify_ca") => *mode = Some(SslMode::VerifyCa),
            ("sslmode", "allow" | "preferred") => *mode = Some(SslMode::Prefer),
            ("sslmode", "required") => *mode = Some(SslMode::Require),
            ("sslmode", other) => {
                let wrong = || format!("'{name}' must be one of {}", SslMode::NAMES.join(", "));
                *mode = Some(SslMode::parse(other).ok_or_else(wrong)?);
            }
            ("servertimezone" | "connectiontimezone", "utc" | "gmt") => self.zone = Some("UTC".to_owned()),
            ("servertimezone" | "connectiontimezone", "local") => {}
            ("servertimezone" | "connectiontimezone", _) => {
                let wrong = || format!("'{name}' must be a zone such as Europe/Berlin or GMT+8");
                self.zone = Some(zone_name(value).ok_or_else(wrong)?);
            }
            ("zerodatetimebehavior", "converttonull" | "convert_to_null") => {
                self.zero_dates = ZeroDates::Null
            }
            ("zerodatetimebehavior", "round") => self.zero_dates = ZeroDates::FirstDay,
            ("zerodatetimebehavior", "exception") => self.zero_dates = ZeroDates::BadRecord,
            (name, _) if WITHOUT_EFFECT.split(' ').any(|known| known == name) => {}
            _ => {
                return Err(format!("the parameter '{name}' is not supported with this value: leave it out"));
            }
        }
        Ok(())
    }
}

/// The order in which parameters are taken, whatever their order in the URL.
fn rank(name: &str, value: &str) -> u8 {
    match (name.to_ascii_lowercase().as_str(), value.eq_ignore_ascii_case("false")) {
        // It waives the check that `useSSL=true` would ask for.
        ("verifyservercertificate", true) => 0,
        // In both drivers it wins over the older parameters.
        ("sslmode", _) => 2,
        _ => 1,
    }
}

/// Java also has `GMT+8`, and a plus in a URL is read as a space.
fn zone_name(given: &str) -> Option<String> {
    let name = given.replace(' ', "+");
    let hours = name.trim_start_matches("GMT").trim_start_matches("UTC").parse::<i8>();
    let name = hours.map_or(name, |hours| format!("{hours:+03}:00"));
    TimeZone::parse(&name).map(|_| name)
}

/// Reads `name` or `schema.name`. A part with a dot is put in double quotes or backticks.
fn table_name(text: &str) -> Result<TableName, String> {
    let (mut parts, mut part, mut quote) = (Vec::new(), String::new(), None);
    let mut marks = text.chars().peekable();
    while let Some(mark) = marks.next() {
        match (mark, quote) {
            ('"' | '`', None) if part.is_empty() => quote = Some(mark),
            (_, Some(open)) if mark == open && marks.next_if_eq(&open).is_none() => quote = None,
            ('.', None) => parts.push(std::mem::take(&mut part)),
            _ => part.push(mark),
        }
    }
    if quote.is_some() || parts.len() > 1 || part.is_empty() || parts.iter().any(String::is_empty) {
        return Err("expected name or schema.name; put a name with a dot in double quotes".to_owned());
    }
    Ok(TableName { schema: parts.pop(), name: part })
}

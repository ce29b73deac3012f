//! The catalog `jdbc`: the databases and tables of a server, each as a table of this connector.

use async_trait::async_trait;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use weir_connector_api::Result;
use weir_connector_api::catalog::{CatalogFactory, CatalogTable, DEFAULT_DATABASE, Properties, TableCatalog};
use weir_connector_api::places::Places;
use weir_connector_spec::Takes::{Refused, Text};
use weir_connector_spec::check::SET_BY_WEIR;
use weir_connector_spec::{Column as SqlColumn, Groups, Setting, SqlType, option, with_unit};
use weir_core::{Settings, Value};
use weir_postgres::refused;

use crate::address::Address;
use crate::dialect::{Listed, list};
use crate::link::Link;
use crate::options::{CONNECTION, JDBC, READING};
use crate::table::{Column, Holds};

const BASE_URL: &str = "base-url";
const OWN: &[Setting] = &[
    option(BASE_URL, Text, "The server, such as `jdbc:postgresql://host:5432`.").required(),
    option("compatible-mode", Refused, "only PostgreSQL, MySQL and MariaDB are"),
];
/// Those after the URL and the table.
const LOGIN: &[Setting] = CONNECTION.split_at(2).1;
const IN_PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');
const DIGITS_MAX: i32 = 38;

/// Opens catalogs of the type `jdbc`.
pub struct JdbcCatalogs;

impl CatalogFactory for JdbcCatalogs {
    fn kind(&self) -> &'static str {
        JDBC.name
    }

    fn options(&self) -> Groups {
        &[OWN, LOGIN, READING]
    }

    fn open(&self, options: &Properties) -> Result<Box<dyn TableCatalog>> {
        let mut login = options.clone();
        // The user has not chosen the types, and some lack values of their columns.
        let given = login.insert("strict-types".to_owned(), "true".to_owned());
        if given.is_some_and(|given| !given.eq_ignore_ascii_case("true")) {
            return Err(refused(format!("'strict-types': {SET_BY_WEIR}")));
        }
        let url = login.remove(BASE_URL).unwrap_or_default();
        let (url, parameters) = url.split_at(url.find('?').unwrap_or(url.len()));
        let (server, path) = url.split_at(url.match_indices('/').nth(2).map_or(url.len(), |(at, _)| at));
        let in_url = percent_decode_str(path.trim_matches('/')).decode_utf8_lossy();
        let first = login.remove(DEFAULT_DATABASE).unwrap_or_else(|| in_url.to_string());
        if first.is_empty() || !in_url.is_empty() && in_url != first {
            return Err(refused(format!("name one database, in '{DEFAULT_DATABASE}' or in '{BASE_URL}'")));
        }
        let catalog =
            JdbcCatalog { server: server.to_owned(), parameters: parameters.to_owned(), login, first };
        catalog.address(&catalog.first, "any")?;
        Ok(Box::new(catalog))
    }
}

struct JdbcCatalog {
    /// What a URL has before its database, and after it.
    server: String,
    parameters: String,
    /// The options that all tables get.
    login: Properties,
    first: String,
}

impl JdbcCatalog {
    fn options(&self, database: &str, table: &str) -> Properties {
        let url = format!("{}/{}{}", self.server, utf8_percent_encode(database, IN_PATH), self.parameters);
        let own = [("connector", JDBC.name), ("url", &url), ("table-name", table)];
        self.login.clone().into_iter().chain(own.map(|(key, of)| (key.to_owned(), of.to_owned()))).collect()
    }

    /// Reads those options as a table would.
    fn address(&self, database: &str, table: &str) -> Result<Address> {
        let options = self.options(database, table);
        let given = |of: &Setting| {
            let value = options.get(&*of.sql_name()?).filter(|value| !value.is_empty())?;
            let value = if of.name == "timeout" { with_unit(value) } else { value.clone() };
            Some((of.name.to_owned(), Value::Text(value)))
        };
        let values = CONNECTION.iter().filter_map(given).collect();
        let settings = Settings::new("", &values);
        let (address, problems) = (Address::read(&settings), settings.finish());
        address.filter(|_| problems.is_empty()).ok_or_else(|| {
            refused(list(&problems, "; ", |problem| {
                let setting = CONNECTION[1..].iter().find(|of| of.name == problem.field);
                let key = setting.and_then(Setting::sql_name).unwrap_or(BASE_URL.into());
                format!("'{key}': {}", problem.reason)
            }))
        })
    }

    /// `None` if there is no such database.
    async fn connect(&self, address: &Address) -> Result<Option<Link>> {
        let database = &address.server.database;
        let error = match Link::open(address).await {
            Ok(link) => return Ok(Some(link)),
            Err(error) => error,
        };
        let is_missing = *database != self.first && self.database(database).await?.is_none();
        if is_missing { Ok(None) } else { Err(error) }
    }
}

/// A name as `table-name` takes it.
fn spelled<'a>(parts: impl IntoIterator<Item = &'a String>) -> String {
    list(parts, ".", |part| match part.contains(['.', '"', '`']) {
        true => weir_postgres::quote(part),
        false => part.clone(),
    })
}

#[async_trait]
impl TableCatalog for JdbcCatalog {
    fn places(&self) -> Places {
        let places = |address: Address| address.server.places(BASE_URL, (JDBC.name, self.first.clone()));
        self.address(&self.first, "any").map(places).unwrap_or_default()
    }

    fn default_database(&self) -> String {
        self.first.clone()
    }

    async fn databases(&self) -> Result<Vec<String>> {
        let mut link = Link::open(&self.address(&self.first, "any")?).await?;
        Ok(link.session.names(Listed::Databases).await?.into_iter().flatten().flatten().collect())
    }

    async fn database(&self, database: &str) -> Result<Option<Properties>> {
        Ok(self.databases().await?.iter().any(|name| name == database).then(Properties::new))
    }

    async fn tables(&self, database: &str) -> Result<Vec<String>> {
        let Some(mut link) = self.connect(&self.address(database, "any")?).await? else {
            return Ok(Vec::new());
        };
        Ok(link
            .session
            .names(Listed::Tables)
            .await?
            .iter()
            .map(|row| spelled(row.iter().flatten()))
            .collect())
    }

    async fn table(&self, database: &str, name: &str) -> Result<Option<CatalogTable>> {
        let address = self.address(database, name)?;
        let Some(mut link) = self.connect(&address).await? else { return Ok(None) };
        let Some(table) = link.session.describe(&address.table).await? else { return Ok(None) };
        let has_flags = !self.parameters.to_ascii_lowercase().contains("tinyint1isbit=false");
        let column = |of: &Column| SqlColumn {
            name: of.name.clone(),
            sql_type: column_type(of, has_flags),
            is_nullable: of.is_nullable,
        };
        Ok(Some(CatalogTable {
            columns: table.columns.iter().map(column).collect(),
            options: self.options(database, &spelled(table.name.schema.iter().chain([&table.name.name]))),
            primary_key: table.primary_key,
            ..CatalogTable::default()
        }))
    }
}

/// With `has_flags`, MySQL's `TINYINT(1)` is a `BOOLEAN`, as for its driver.
fn column_type(column: &Column, has_flags: bool) -> SqlType {
    match column.printed_as.as_str() {
        _ if has_flags && column.type_name == "tinyint(1)" => SqlType::Boolean,
        // With digits, they hold what a decimal does.
        "float4" => SqlType::Float,
        "float8" => SqlType::Double,
        "_box" => SqlType::String,
        _ => sql_type(&column.holds),
    }
}

/// The smallest type that has all values. Any value can be read as a text.
fn sql_type(holds: &Holds) -> SqlType {
    match *holds {
        Holds::Boolean | Holds::Integer(0, 1) => SqlType::Boolean,
        Holds::Integer(_, max) if max <= i8::MAX.into() => SqlType::TinyInt,
        Holds::Integer(_, max) if max <= i16::MAX.into() => SqlType::SmallInt,
        Holds::Integer(_, max) if max <= i32::MAX.into() => SqlType::Int,
        Holds::Integer(_, max) if max <= i64::MAX.into() => SqlType::BigInt,
        Holds::Integer(..) => SqlType::Decimal(20, 0),
        Holds::Float { is_double: true, .. } => SqlType::Double,
        Holds::Float { .. } => SqlType::Float,
        // Flink's choice.
        Holds::Decimal(None) => SqlType::Decimal(38, 18),
        // In PostgreSQL a scale can be negative, or greater than the precision.
        Holds::Decimal(Some((precision, scale))) => match (precision - scale).max(0) + scale.max(0) {
            digits @ ..=DIGITS_MAX => SqlType::Decimal(digits as u8, scale.max(0) as u8),
            _ => SqlType::String,
        },
        Holds::Bytes(_) => SqlType::Bytes,
        Holds::Date { .. } => SqlType::Date,
        Holds::Time(digits) => SqlType::Time(digits as u8),
        // Flink has MySQL's instants as local times.
        Holds::Timestamp { digits, is_instant: true, has_any_year: true } => {
            SqlType::TimestampLtz(digits as u8)
        }
        Holds::Timestamp { digits, .. } => SqlType::Timestamp(digits as u8),
        Holds::List(ref item) => SqlType::Array(Box::new(sql_type(item))),
        Holds::Text(_) | Holds::Labels(_) | Holds::Uuid | Holds::Json { .. } | Holds::Other => {
            SqlType::String
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{Database, error_of, on_all};

    on_all!(tables_of_a_server_have_types_that_can_be_read);

    fn open(options: &[(&str, &str)]) -> Result<Box<dyn TableCatalog>> {
        JdbcCatalogs.open(&options.iter().map(|&(key, value)| (key.into(), value.into())).collect())
    }

    async fn tables_of_a_server_have_types_that_can_be_read(database: Database) {
        let (columns, expected) = database.pick(
            (
                "a numeric, b numeric(50), c timestamptz(3), d int[], e uuid, f boolean, g box[]",
                "INT, DECIMAL(38, 18), STRING, TIMESTAMP_LTZ(3), ARRAY<INT>, STRING, BOOLEAN, STRING",
            ),
            (
                "a bigint unsigned, b int unsigned, c timestamp(3), d bool, e decimal(5, 2), f double(5, 2)",
                "INT, DECIMAL(20, 0), BIGINT, TIMESTAMP(3), BOOLEAN, DECIMAL(5, 2), DOUBLE",
            ),
        );
        database.sql(&format!(
            "CREATE TABLE \"a.b\" (id int PRIMARY KEY, {columns}); CREATE TABLE u (id int NOT NULL UNIQUE)"
        ));
        database.sql("CREATE DATABASE \"x?user=y\"");
        let settings = database.settings("\"a.b\"", &[]);
        let [url, user, password] = ["url", "user", "password"].map(|name| settings[name].as_text().unwrap());
        let catalog = open(&[(BASE_URL, url), ("username", user), ("password", password)]).unwrap();
        let first = catalog.default_database();

        let mut names = catalog.tables(&first).await.unwrap();
        names.sort();
        assert_eq!(names, database.pick(["public.\"a.b\"", "public.u"], ["\"a.b\"", "u"]));
        let table = catalog.table(&first, &names[0]).await.unwrap().unwrap();
        assert_eq!(list(&table.columns, ", ", |of| of.sql_type.to_string()), expected);
        assert_eq!(table.primary_key, ["id"]);
        assert_eq!(table.options["strict-types"], "true");
        let address = weir_connector_api::checked(&settings, Address::read).unwrap();
        let fields =
            table.columns.iter().map(|of| arrow_schema::Field::new(&of.name, of.sql_type.arrow(), true));
        let described = Link::open(&address).await.unwrap().table(&address).await.unwrap();
        described.readable(&fields.collect(), &[]).unwrap();

        assert!(catalog.table(&first, "u").await.unwrap().unwrap().primary_key.is_empty());
        assert!(catalog.database("x?user=y").await.unwrap().is_some());
        for (database, name) in [(first.as_str(), "none"), ("none", "u"), ("x?user=y", "u")] {
            assert_eq!(catalog.table(database, name).await.unwrap(), None);
        }
    }

    #[test]
    fn wrong_options_are_named_without_their_secrets() {
        for (url, reason) in [
            ("jdbc:mysql://db?password=hunter2", "'base-url': a job must not contain a secret"),
            ("jdbc:oracle://u:hunter2@db", "'base-url': this kind of database"),
            ("jdbc:mysql://db/other", "name one database"),
            ("jdbc:mysql://db/", "'username': is missing"),
        ] {
            let said =
                error_of(open(&[(BASE_URL, url), (DEFAULT_DATABASE, "x")]), "database-refused").to_string();
            assert!(said.contains(reason) && !said.contains("hunter2"), "{said}");
        }
    }

    #[test]
    fn check_of_guessed_types_cannot_be_switched_off() {
        let with = |value| {
            open(&[(BASE_URL, "jdbc:postgresql://db/shop"), ("username", "u"), ("strict-types", value)]).err()
        };
        assert!(with("true").is_none());
        assert!(with("false").is_some_and(|error| error.message.contains(SET_BY_WEIR)));
    }
}

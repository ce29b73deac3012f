//! What the tests share: either database behind one type. And the tests of settings and connections.

use std::net::SocketAddr;

use weir_connector_api::{OperatorError, Result, checked};
use weir_core::{RetryHint, Settings, Value};
use weir_postgres::SslMode;
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{MariaDbServer, PostgresServer, TestSink, schema};

use crate::JdbcSink;
use crate::address::Address;
use crate::link::Link;

/// Makes a test for each database of a function that takes one. Connections close on a thread of their own,
/// or a blocking client would wait for their locks.
macro_rules! on_both {
    ($($test:ident),*) => {$(
        mod $test {
            #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
            async fn postgres() {
                super::$test(crate::tests::Database::Postgres(weir_testkit::PostgresServer::start())).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
            async fn mariadb() {
                super::$test(crate::tests::Database::MariaDb(weir_testkit::MariaDbServer::start())).await;
            }
        }
    )*};
}
pub(crate) use on_both;

/// The same, and a long test of each function on MySQL.
macro_rules! on_all {
    ($($test:ident),*) => {
        crate::tests::on_both!($($test),*);

        mod mysql {$(
            #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
            #[ignore = "make test-long"]
            async fn $test() {
                let server = weir_testkit::MariaDbServer::start_mysql(&["--default-time-zone=-03:00"]);
                super::$test(crate::tests::Database::MariaDb(server)).await;
            }
        )*}
    };
}
pub(crate) use on_all;

pub enum Database {
    Postgres(PostgresServer),
    MariaDb(MariaDbServer),
}

impl Database {
    /// The one of two things that is for this database.
    pub fn pick<T>(&self, postgres: T, mariadb: T) -> T {
        if matches!(self, Database::Postgres(_)) { postgres } else { mariadb }
    }

    /// Runs statements with the database's own client. Names may be put in double quotes.
    pub fn sql(&self, sql: &str) -> String {
        match self {
            Database::Postgres(server) => server.psql(sql),
            Database::MariaDb(server) => server.sql(&format!("SET sql_mode = 'ANSI_QUOTES'; {sql}")),
        }
    }

    pub fn numbers(&self, sql: &str) -> Vec<i64> {
        self.sql(sql).lines().map(|line| line.parse().expect("a number")).collect()
    }

    pub fn address(&self) -> SocketAddr {
        match self {
            Database::Postgres(server) => server.address(),
            Database::MariaDb(server) => server.address(),
        }
    }

    pub fn url_at(&self, address: impl std::fmt::Display) -> String {
        self.pick(format!("jdbc:postgresql://{address}/postgres"), format!("jdbc:mysql://{address}/weir"))
    }

    /// The settings of a table, with further ones.
    pub fn settings(&self, table: &str, more: &[(&str, &str)]) -> SettingsMap {
        weir_connector_kit::secret::trust_jobs();
        let (url, user, password) = match self {
            Database::Postgres(server) => (server.url(), PostgresServer::USER, server.password_reference()),
            Database::MariaDb(server) => (server.url(), MariaDbServer::USER, server.password_reference()),
        };
        let own = [("url", url.as_str()), ("table", table), ("user", user), ("password", password.as_str())];
        let value = |name: &str, text: &str| match name {
            "key" | "schema" => Value::List(text.split(", ").map(Value::from).collect()),
            _ => Value::from(text),
        };
        own.iter().chain(more).map(|(name, text)| ((*name).to_owned(), value(name, text))).collect()
    }

    pub fn kill(&mut self) {
        match self {
            Database::Postgres(server) => server.kill(),
            Database::MariaDb(server) => server.kill(),
        }
    }

    pub fn start_again(&mut self) {
        match self {
            Database::Postgres(server) => server.start_again(),
            Database::MariaDb(server) => server.start_again(),
        }
    }
}

#[track_caller]
pub fn error_of<T>(result: Result<T>, code: &str) -> OperatorError {
    let Err(error) = result else { panic!("expected {code}") };
    assert_eq!(error.code, code, "{error:?}");
    error
}

#[test]
fn wrong_settings_are_named_without_their_secrets() {
    for (name, value, reason) in [
        ("url", "jdbc:oracle:thin:@db:1521/x", "not supported"),
        ("url", "jdbc:postgresql://db", "with one host"),
        ("url", "jdbc:postgresql://u:hunter2@db/x", "must not contain a secret"),
        ("url", "jdbc:mysql://db/x?Password=hunter2", "must not contain a secret"),
        ("url", "jdbc:mysql://db/x?allowLoadLocalInfile=true", "'allowLoadLocalInfile' is not supported"),
        ("url", "jdbc:mysql://db/x?serverTimezone=Mars", "must be a zone"),
        ("url", "jdbc:postgresql://db/x?sslmode=maybe", "verify-full"),
        ("password", "hunter2", "${env:NAME}"),
        ("table", "a.b.c", "schema.name"),
        ("key", "idd", "no column 'idd'"),
    ] {
        let right =
            [("url", "jdbc:mysql://db/x?useSSL=false&useUnicode=true"), ("table", "\"a.b\""), ("user", "u")];
        let map =
            right.into_iter().chain([(name, value)]).map(|(name, text)| (name.into(), text.into())).collect();
        let settings = Settings::new("out", &map);
        JdbcSink::default().describe(&settings, &schema("id INT"));
        let problems = settings.finish();
        assert!(
            matches!(&problems[..], [one] if one.field == name && one.reason.contains(reason)),
            "{problems:?}"
        );
        assert!(!problems[0].reason.contains("hunter2"));
    }
}

#[test]
fn certificate_is_checked_unless_a_parameter_waives_it_or_the_host_is_loopback() {
    for (url, mode) in [
        ("jdbc:mysql://db/x?useSSL=true", SslMode::VerifyFull),
        ("jdbc:mysql://db/x?requireSSL=true", SslMode::VerifyFull),
        ("jdbc:mysql://db/x?requireSSL=false", SslMode::VerifyFull),
        ("jdbc:mysql://localhost/x?requireSSL=false", SslMode::Prefer),
        ("jdbc:mysql://db/x?requireSSL=false&useSSL=true", SslMode::VerifyFull),
        ("jdbc:mysql://db/x?useSSL=true&verifyServerCertificate=false", SslMode::Require),
        ("jdbc:mysql://db/x?sslMode=REQUIRED&useSSL=true", SslMode::Require),
        ("jdbc:mysql://localhost/x?useSSL=true", SslMode::Require),
        ("jdbc:mariadb://db/x?useSsl=true", SslMode::VerifyFull),
        ("jdbc:mariadb://db/x?sslMode=verify-ca&useSsl=true", SslMode::VerifyCa),
        ("jdbc:postgresql://db/x?ssl=true", SslMode::VerifyFull),
        ("jdbc:postgresql://db/x", SslMode::VerifyFull),
        ("jdbc:mysql://db/x", SslMode::VerifyFull),
        ("jdbc:mysql://[::1]/x", SslMode::Prefer),
        ("jdbc:postgresql://db/x?sslmode=prefer", SslMode::Prefer),
        ("jdbc:mysql://db/x?useSSL=false&verifyServerCertificate=false", SslMode::Disable),
        ("jdbc:mysql://db/x?verifyServerCertificate=false", SslMode::Prefer),
        ("jdbc:mysql://db/x?verifyServerCertificate=false&useSSL=true", SslMode::Require),
    ] {
        let settings = [("url", url), ("table", "t"), ("user", "u")];
        let settings = settings.map(|(name, text)| (name.to_owned(), text.into())).into();
        assert_eq!(checked(&settings, Address::read).unwrap().server.ssl_mode, mode, "{url}");
    }
}

#[tokio::test]
async fn certificates_and_logins_are_checked() {
    let (postgres, mariadb) = (PostgresServer::start_with_tls(), MariaDbServer::start_with_tls());
    let roots =
        [postgres.root_certificate(), mariadb.root_certificate()].map(|path| path.display().to_string());
    // A server that is dropped takes its certificate with it.
    let databases = [Database::Postgres(postgres), Database::MariaDb(mariadb)];
    for database in &databases {
        let (own, other) = database.pick((&roots[0], &roots[1]), (&roots[1], &roots[0]));
        for (host, mode, root, connects) in [
            ("127.0.0.1", "require", None, true),
            ("localhost", "verify-full", Some(own), true),
            ("127.0.0.1", "verify-ca", Some(own), database.pick(true, false)),
            ("127.0.0.1", "verify-full", Some(own), false),
            ("localhost", "verify-ca", Some(other), false),
            ("localhost", "verify-full", None, false),
        ] {
            let url = database.url_at(format!("{host}:{}", database.address().port())) + "?sslmode=" + mode;
            let mut settings = database.settings("t", &[("url", &url)]);
            settings.extend(root.map(|root| ("certificate".to_owned(), root.as_str().into())));
            let address = checked(&settings, Address::read).expect("is right");
            let expected = (!connects).then_some("database-refused");
            let error = Link::open(&address).await.err();
            assert_eq!(error.as_ref().map(|error| error.code), expected, "{url}: {error:?}");
            let names_remedies = |text: String| text.contains("'certificate'") && text.contains("'require'");
            assert!(error.iter().all(|error| names_remedies(error.to_string())), "{url}: {error:?}");
            if database.pick(true, false) {
                assert_eq!(
                    address.server.open_socket().await.err().map(|error| error.code),
                    expected,
                    "{url}"
                );
            }
        }
        let stranger =
            checked(&database.settings("t", &[("user", "stranger")]), Address::read).expect("is right");
        let error = error_of(Link::open(&stranger).await, "database-refused");
        assert!(!format!("{error:?}").contains(PostgresServer::PASSWORD));
        assert_eq!(error.retry, RetryHint::RestartFromCheckpoint, "the password may be in rotation");
    }
}

#[tokio::test]
async fn server_without_tls_is_refused_until_the_mode_allows_it() {
    for database in [Database::Postgres(PostgresServer::start()), Database::MariaDb(MariaDbServer::start())] {
        let address = |mode| checked(&database.settings("t", &[("ssl_mode", mode)]), Address::read).unwrap();
        let error = error_of(Link::open(&address("require")).await, "database-refused").to_string();
        assert!(error.contains("offers no TLS") && error.contains("'disable'"), "{error}");
        assert!(Link::open(&address("disable")).await.is_ok());
    }
}

#[test]
fn full_mysql_server_is_tried_again_although_it_names_no_sql_state() {
    let message = "Too many connections".to_owned();
    let answer = mysql_async::ServerError { code: 1040, message, state: "HY000".to_owned() };
    assert_eq!(crate::mysql::failure("connect", answer.into()).code, "database-unreachable");
}

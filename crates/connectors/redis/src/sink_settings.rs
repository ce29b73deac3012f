//! The settings of `redis_sink`. The factory reads them to check them, writers and committers to use them.

use std::collections::BTreeSet;
use std::time::Duration;

use arrow_schema::Schema;
use weir_core::batch::event_time_index;
use weir_core::key_hash::is_key_type;
use weir_core::{Changes, Settings, SinkInput};

use crate::command::{self, Command};
use crate::options::SINK;
use crate::template::TemplateError;

/// How Redis is reached. Secrets are references, which are looked up where a connection is made.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Address {
    /// Without user and password. With Sentinels its host is the name by which they know the primary.
    pub url: String,
    /// The user, for servers with several.
    pub user: Option<String>,
    /// A reference to the password.
    pub password: Option<String>,
    /// The file with the certificate that signed the server's, if the system does not know it.
    pub certificate: Option<String>,
    /// The file with the certificate that the client shows.
    pub client_certificate: Option<String>,
    /// The file with the private key of that.
    pub client_key: Option<String>,
    /// The URLs of the Sentinels that know the primary.
    pub sentinels: Vec<String>,
    /// The user for Sentinels.
    pub sentinel_user: Option<String>,
    /// A reference to the password for Sentinels.
    pub sentinel_password: Option<String>,
    /// Longest wait for a connection or an answer.
    pub timeout: Duration,
}

/// The settings before their commands are bound to the columns of an input.
pub struct UnboundSettings {
    /// How Redis is reached.
    pub address: Address,
    /// Rows that one script writes.
    pub pipeline: usize,
    is_by_arrival: bool,
    templates: Vec<String>,
}

impl UnboundSettings {
    /// Reads the settings, and records their problems.
    pub fn read(settings: &Settings<'_>) -> UnboundSettings {
        let pipeline = SINK.on(settings).value::<i64>("pipeline") as usize;
        let address = read_address(settings);
        let is_by_arrival = SINK.on(settings).value::<&str>("order") == "arrival";
        UnboundSettings { address, pipeline, is_by_arrival, templates: settings.required_texts("commands") }
    }

    /// Whether the sink adds to numbers.
    pub fn counts(&self) -> bool {
        let name = self.templates.first().and_then(|template| template.split_whitespace().next());
        name.is_some_and(command::is_counter)
    }

    /// Binds the commands to an input; `None` after recording problems in `settings`.
    pub fn bind(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkSettings> {
        let UnboundSettings { ref address, pipeline, is_by_arrival, ref templates } = *self;
        let mut commands: Vec<Command> = Vec::new();
        let mut is_right = !templates.is_empty();
        for (index, template) in templates.iter().enumerate() {
            match command::read(template, commands.last_mut(), input) {
                Ok(command) => commands.extend(command),
                // It follows a command that is wrong itself, which was said.
                Err(_) if !is_right && is_expire(template) => {}
                Err(TemplateError(reason, near)) => {
                    settings.problem_near(&format!("commands[{index}]"), reason, near);
                    is_right = false;
                }
            }
        }
        is_right.then(|| SinkSettings { address: address.clone(), commands, pipeline, is_by_arrival })
    }
}

/// Everything a user sets on `redis_sink`.
#[derive(Clone, Debug)]
pub struct SinkSettings {
    /// How Redis is reached.
    pub address: Address,
    /// What is done for each row.
    pub commands: Vec<Command>,
    /// Rows that one script writes.
    pub pipeline: usize,
    /// Whether the last row of an entry wins, so that Redis gets nothing but the entries.
    pub is_by_arrival: bool,
}

impl SinkSettings {
    /// Whether it repeats what Redis has lost. Without event times, a command that removes is not repeated:
    /// it would hit what another sink has written since.
    pub fn rewrites(&self) -> bool {
        self.commands.iter().any(|command| command.is_kept() && !(self.is_by_arrival && command.is_removal()))
    }

    /// Whether it adds to numbers. Such a sink does nothing else.
    pub fn counts(&self) -> bool {
        self.commands.first().is_some_and(Command::is_counter)
    }

    /// Records problems between the commands and the input. Returns which changes the sink takes.
    pub fn check_input(&self, settings: &Settings<'_>, input: &Schema) -> SinkInput {
        if let Some(other) = self.commands.iter().position(|command| command.is_counter() != self.counts()) {
            let reason = "counters are written with each checkpoint, everything else at once: give the \
                          counters a sink of their own";
            settings.problem(&format!("commands[{other}]"), reason);
        }
        if self.counts() {
            return SinkInput::FullChanges;
        }
        let kept = || self.commands.iter().filter(|command| command.is_kept());
        if kept().next().is_none() {
            return SinkInput::AnyChanges;
        }
        if Changes::of(input) == Changes::Append {
            if !self.rewrites() {
                return SinkInput::AnyChanges;
            } else if self.is_by_arrival {
                let reason = "'arrival' needs an input that updates its rows: put a top_n with ties: last \
                              before the sink, partitioned by the columns of the entry";
                settings.problem("order", reason);
            } else if event_time_index(input).is_none() {
                let reason = "needs event time, so that no row replaces a newer one: put a watermark \
                              operator before it";
                settings.problem("inputs", reason);
            }
        } else if kept().any(Command::is_removal) {
            let reason = "the input says by itself when a row is gone: HDEL, ZREM and DEL are for streams \
                          that only append";
            settings.problem("commands", reason);
        }
        let columns: BTreeSet<usize> =
            kept().flat_map(Command::place).flat_map(|word| word.columns()).collect();
        for field in columns.iter().map(|index| input.field(*index)) {
            if !is_key_type(field.data_type()) {
                let (name, of) = (field.name(), weir_core::data_type::name(field.data_type()));
                settings.problem("commands", format!("'{name}' is {of} and cannot be in a key"));
            }
        }
        let place = columns.iter().map(|index| input.field(*index).name().clone()).collect();
        SinkInput::NewestRows { place, state_ttl: self.state_ttl(input) }
    }

    /// How long rows are kept before the sink: as long as Redis has them. A row of a changing stream may be
    /// taken back as long as others of its key live.
    fn state_ttl(&self, input: &Schema) -> Option<Duration> {
        let lives = |command: &Command| {
            command.ttl_ms == 0 || (Changes::of(input) != Changes::Append && command.shares_key())
        };
        let kept = || self.commands.iter().filter(|command| command.is_kept());
        let longest = kept().map(|command| command.ttl_ms).max().filter(|_| !kept().any(lives));
        longest.map(Duration::from_millis)
    }
}

fn is_expire(template: &str) -> bool {
    template.split_whitespace().next().is_some_and(|name| name.eq_ignore_ascii_case("EXPIRE"))
}

/// A URL as messages show it: without its query, where other clients take a password.
pub fn shown(url: &str) -> &str {
    url.split('?').next().unwrap_or_default()
}

/// Reads how Redis is reached.
pub fn read_address(settings: &Settings<'_>) -> Address {
    let address = Address {
        url: settings.required_text("url"),
        user: settings.text("user"),
        password: settings.text("password"),
        certificate: settings.text("certificate"),
        client_certificate: settings.text("client_certificate"),
        client_key: settings.text("client_key"),
        sentinels: settings.texts("sentinels").unwrap_or_default(),
        sentinel_user: settings.text("sentinel_user"),
        sentinel_password: settings.text("sentinel_password"),
        timeout: SINK.on(settings).value::<Duration>("timeout").max(Duration::from_millis(1)),
    };
    if !address.url.is_empty() {
        check_url(settings, "url", &address.url, "");
    }
    address.sentinels.iter().for_each(|url| check_url(settings, "sentinels", url, "sentinel_"));
    let refuse = |field: &str, is_wrong: bool, reason: &str| {
        if is_wrong && settings.has(field) {
            settings.problem(field, reason);
        }
    };
    for (field, password) in
        [("password", &address.password), ("sentinel_password", &address.sentinel_password)]
    {
        let is_plain = password.as_ref().is_some_and(|password| !password.starts_with("${"));
        refuse(field, is_plain, "job graphs are stored and shown: write ${env:NAME} or ${file:PATH}");
    }
    let has_tls = address.sentinels.iter().chain([&address.url]).any(|url| url.starts_with("rediss://"));
    for field in ["certificate", "client_certificate"] {
        refuse(field, !has_tls, "is for rediss://");
    }
    refuse("client_certificate", address.client_key.is_none(), "needs 'client_key'");
    refuse("client_key", address.client_certificate.is_none(), "needs 'client_certificate'");
    for field in ["sentinel_user", "sentinel_password"] {
        refuse(field, address.sentinels.is_empty(), "is for 'sentinels'");
    }
    refuse("sentinels", address.url.starts_with("unix://"), "needs a 'url' like redis://NAME-OF-THE-PRIMARY");
    address
}

/// `prefix` is that of the settings with the user and the password for this URL.
fn check_url(settings: &Settings<'_>, field: &str, url: &str, prefix: &str) {
    let schemes = ["redis://", "rediss://", "unix://"];
    let reason = match redis::IntoConnectionInfo::into_connection_info(url) {
        _ if !schemes.iter().any(|scheme| url.starts_with(scheme)) => {
            "expected redis://host:port/database, rediss:// for TLS, or unix:///path".to_owned()
        }
        Err(error) => format!("cannot be read: {error}"),
        Ok(read) if read.redis_settings().password().or(read.redis_settings().username()).is_some() => {
            format!(
                "job graphs are stored and shown: set '{prefix}user', and '{prefix}password' to \
                 ${{env:NAME}} or ${{file:PATH}}"
            )
        }
        Ok(_) => return,
    };
    settings.problem(field, reason);
}

//! `weir token` and `weir audit`, and the tokens that this process is given.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand, ValueEnum};
use weir_client::tokens;
use weir_core::settings::parse_duration;
use weir_proto::v1;

use crate::arguments::Target;
use crate::output::{line, wall_ms, warning};
use crate::table::Align::Left;
use crate::table::Table;

/// A shorter token of `--admin-token-file` could be guessed.
const ADMIN_TOKEN_CHARS_MIN: usize = 32;

/// Commands of `weir token`.
#[derive(Subcommand, Debug)]
pub enum TokenCommand {
    /// Make a token and print it, once. From the first one on, callers without a certificate need one.
    Create(CreateOptions),
    /// List the tokens.
    List(Target),
    /// End a token at once.
    Revoke {
        /// Which cluster.
        #[command(flatten)]
        target: Target,
        /// The token's name.
        name: String,
    },
}

/// Arguments of `weir token create`.
#[derive(Args, Debug)]
pub struct CreateOptions {
    /// Which cluster.
    #[command(flatten)]
    pub target: Target,
    /// A name for it, which the audit log and the events of jobs show.
    pub name: String,
    /// What it may do.
    #[arg(long, value_enum)]
    pub role: Role,
    /// Only jobs whose names match this, with * for any text. Default: all.
    #[arg(long, value_name = "PATTERN")]
    pub jobs: Option<String>,
    /// How long it is valid, such as 90d. Default: until it is revoked.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub expires_in: Option<Duration>,
}

/// What a token may do.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Role {
    /// Sees jobs, graphs, metrics, checkpoints and maps.
    Viewer = v1::TokenRole::Viewer as isize,
    /// Also sees rows, dead letters and rules, and submits and commands jobs.
    Operator = v1::TokenRole::Operator as isize,
    /// Also commands workers and coordinators, disposes of savepoints, and manages tokens.
    Admin = v1::TokenRole::Admin as isize,
    /// Only pushes rows into named jobs, and gets their replies.
    Push = v1::TokenRole::Push as isize,
}

fn read(file: &Path) -> anyhow::Result<String> {
    let text =
        std::fs::read_to_string(file).with_context(|| format!("read the token in '{}'", file.display()))?;
    Ok(text.trim().to_owned())
}

/// The token of `--token-file`, or else of the environment.
pub(crate) fn of_client(file: Option<&Path>) -> anyhow::Result<Option<String>> {
    Ok(file
        .map(read)
        .transpose()?
        .or_else(|| std::env::var("WEIR_TOKEN").ok().filter(|token| !token.is_empty())))
}

/// The token of `--admin-token-file`. Jobs can then no longer read the file as a secret.
pub(crate) fn of_admin(file: &Path) -> anyhow::Result<String> {
    weir::secret::hide_token(file);
    let token = read(file)?;
    ensure!(
        token.len() >= ADMIN_TOKEN_CHARS_MIN
            && token.chars().all(|mark| mark.is_ascii_alphanumeric() || "_-+/=".contains(mark)),
        "'{}' must hold at least {ADMIN_TOKEN_CHARS_MIN} random letters or digits: \
         `openssl rand -hex 32` makes some",
        file.display()
    );
    Ok(token)
}

/// `weir token`.
pub(crate) async fn run(command: TokenCommand) -> anyhow::Result<()> {
    match command {
        TokenCommand::Create(CreateOptions { target, name, role, jobs, expires_in }) => {
            let lifetime_ms = expires_in
                .map_or(0, |lifetime| u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX).max(1));
            let request = v1::CreateTokenRequest {
                name,
                role: role as i32,
                jobs: jobs.unwrap_or_default(),
                lifetime_ms,
            };
            line(&tokens::create(&target.coordinator, request).await?.secret);
            warning(
                "The cluster keeps only a hash of this token. Put it in WEIR_TOKEN, or log in to the \
                 web UI with it.",
            );
        }
        TokenCommand::List(target) => {
            let mut table = Table::new(
                &["Name", "Role", "Jobs", "Created (UTC)", "Expires (UTC)"].map(|name| (name, Left)),
            );
            for token in tokens::list(&target.coordinator).await? {
                let jobs = if token.jobs.is_empty() { "*".to_owned() } else { printable(&token.jobs) };
                let expires = if token.expires_at_unix_ms == 0 {
                    "never".to_owned()
                } else {
                    wall_ms(token.expires_at_unix_ms)
                };
                let (role, created) = (token.role().name().to_owned(), wall_ms(token.created_at_unix_ms));
                table.row(vec![token.name, role, jobs, created, expires]);
            }
            line(&table.text());
        }
        TokenCommand::Revoke { target, name } => {
            tokens::revoke(&target.coordinator, &name).await?;
            line(&format!("Revoked the token '{name}'."));
        }
    }
    Ok(())
}

/// `weir audit`.
pub(crate) async fn audit(target: &Target) -> anyhow::Result<()> {
    let mut table =
        Table::new(&["Time (UTC)", "Principal", "Verb", "Object", "Outcome"].map(|name| (name, Left)));
    for entry in tokens::audit(&target.coordinator).await?.into_iter().rev() {
        let texts = [entry.principal, entry.verb, entry.object, entry.outcome].map(|text| printable(&text));
        table.row([wall_ms(entry.at_unix_ms)].into_iter().chain(texts).collect());
    }
    line(&table.text());
    Ok(())
}

/// Strangers write into the audit log, and must not command the terminal of its reader.
fn printable(text: &str) -> String {
    text.chars().map(|mark| if mark.is_control() { char::REPLACEMENT_CHARACTER } else { mark }).collect()
}

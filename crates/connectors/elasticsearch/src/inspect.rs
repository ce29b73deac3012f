//! Looks at the index before a job is accepted.

use std::sync::Arc;
use std::time::Duration;

use arrow_schema::Schema;
use weir_connector_api::{OperatorError, Result, SystemClock};
use weir_connector_kit::pattern;
use weir_core::Clock;
use weir_core::batch::is_changing;

use crate::client::{Client, UNAVAILABLE, refused, setup_error};
use crate::item::{Answer, Item, Step, Trouble};
use crate::piece::{Action, Change, quoted};
use crate::settings::SinkSettings;
use crate::targets::{Identity, Targets, identity};

/// How long a submission or a checkpoint waits for the server.
pub const PATIENCE: Duration = Duration::from_secs(8);

/// See [`weir_connector_api::Sink::preflight`].
pub async fn preflight(settings: SinkSettings, input: &Schema) -> Result<Vec<String>> {
    let clock = Arc::new(SystemClock::default());
    let actions: &[Action] = match (settings.has_key, is_changing(input)) {
        (false, _) => &[Action::Append],
        (true, false) => &[Action::Upsert],
        (true, true) => &[Action::Upsert, Action::Delete],
    };
    let client = Client::open(&settings.address, clock.clone()).await?;
    let checked = tokio::select! {
        checked = check(&client, &settings, actions) => checked,
        () = clock.sleep(PATIENCE) => Err(OperatorError::external(UNAVAILABLE, "no host answers")),
    };
    match checked {
        Err(error) if error.code == UNAVAILABLE => Ok(vec![format!("the index was not checked: {error}")]),
        other => other.map(Vec::from_iter),
    }
}

/// A change whose first step cannot change a document.
pub fn probe(action: Action, index: &[u8]) -> Change<'_> {
    Change {
        action,
        covers_delete: false,
        id: b"\"weir-check\"",
        index,
        document: b"{\"",
        key: &[],
        whole: &[],
    }
}

/// The error for the answer to a whole request.
pub fn error_of(index: &str, answer: &Answer) -> OperatorError {
    match answer.trouble() {
        Trouble::Busy | Trouble::Passing => OperatorError::external(UNAVAILABLE, answer.error.to_string()),
        _ => setup_error(&format!("\"{index}\""), answer),
    }
}

/// The value of `action.auto_create_index`. It is slow to read: the server lists all its defaults.
async fn creation_rule(client: &Client, index: &str) -> Result<Option<String>> {
    let query = "include_defaults=true&filter_path=*.action.auto_create_index";
    let found = match client.get(&["_cluster", "settings"], query).await {
        Err(answer) if !matches!(answer.status, 400 | 403..=410) => {
            return Err(error_of(index, &answer));
        }
        // The sink needs no right on the cluster.
        other => other.unwrap_or_default(),
    };
    let levels = ["transient", "persistent", "defaults"];
    let rule = levels.iter().find_map(|level| found[level]["action"]["auto_create_index"].as_str());
    Ok(rule.map(str::to_owned))
}

/// Returns a risk, if there is one.
async fn check(client: &Client, settings: &SinkSettings, actions: &[Action]) -> Result<Option<String>> {
    if let Some(index) = &settings.rejects_index {
        check_index(client, index, &[Action::Append]).await?;
    }
    if let Some(index) = settings.fixed_index() {
        let (found, is_alias) = check_index(client, index, actions).await?;
        if is_alias && actions == [Action::Append] && settings.writes_ahead {
            crate::rollover::check_rights(client, index).await?;
        }
        let mut targets = Targets::default();
        targets.deletes = actions.contains(&Action::Delete);
        return targets.take(settings, index, found).map(|()| None).map_err(refused);
    }
    let rule = creation_rule(client, &settings.index).await?;
    Ok(rule.filter(|rule| !creates(rule, &settings.index)).map(|rule| {
        format!("action.auto_create_index is '{rule}': the job stops at a row whose index is not created")
    }))
}

/// Whether a value of `action.auto_create_index` allows an index. The first pattern that fits decides.
pub fn creates(rule: &str, index: &str) -> bool {
    let fits = |entry: &&str| pattern::matches(entry.trim_start_matches(['+', '-']), index);
    rule.parse()
        .unwrap_or_else(|_| rule.split(',').map(str::trim).find(fits).is_some_and(|of| !of.starts_with('-')))
}

/// Tries writes that cannot change a document. They would create a missing index, so they are left out where
/// that is known to work. Otherwise only the server knows: a template may allow what the rule does not.
/// Returns what the name stands for, and whether that is another index.
async fn check_index(client: &Client, index: &str, actions: &[Action]) -> Result<(Identity, bool)> {
    let mut found = identity(client, index).await.unwrap_or(Identity::Unknown);
    if matches!(found, Identity::Missing)
        && index == index.to_lowercase()
        && creation_rule(client, index).await?.is_some_and(|rule| creates(&rule, index))
    {
        return Ok((found, false));
    }
    let (name, mut lines) = (quoted(index), Vec::new());
    for &action in actions {
        let mut item = Item::new(probe(action, &name), true);
        if action == Action::Delete {
            item.step = Step::At(0, i64::MAX.cast_unsigned());
        }
        item.write(true, &mut lines);
    }
    let answers =
        client.bulk(lines, actions.len(), "", None).await.map_err(|whole| error_of(index, &whole))?;
    let is_fine = |answer: &Answer| match (answer.status, answer.error.kind.as_str()) {
        (200..300 | 409, _) | (_, "document_missing_exception") => true,
        (_, kind) => kind != "invalid_index_name_exception" && answer.trouble() == Trouble::Refused,
    };
    if let Some(answer) = answers.iter().find(|answer| !is_fine(answer)) {
        return Err(error_of(index, answer));
    }
    if matches!(found, Identity::Missing | Identity::Unknown) {
        found = identity(client, index).await.map_err(|answer| error_of(index, &answer))?;
    }
    // A data stream may refuse the document before it has chosen an index.
    let is_alias = answers.iter().any(|answer| answer.index.as_ref().is_some_and(|behind| behind != index))
        || match &found {
            Identity::One(pin) => pin.index != index,
            other => matches!(other, Identity::Several),
        };
    Ok((found, is_alias))
}

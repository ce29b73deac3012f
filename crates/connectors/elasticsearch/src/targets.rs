//! What the names of indexes stand for. Ids are unique only within an index, so a sink *pins* the index
//! behind a name, and stops when that changes. Pins are saved, and go to the publisher with the pieces.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use weir_connector_api::Result;

use crate::client::{Client, refused};
use crate::inspect::{error_of, probe};
use crate::item::{Answer, Item, Trouble};
use crate::piece::{Action, quoted};
use crate::settings::SinkSettings;

/// For how long a name is not asked about again. Each answer tells the index behind an alias anyway.
const KNOWN_FOR: Duration = Duration::from_secs(60);
/// The least `index.gc_deletes`, and its default: the time that a request has from its last byte on.
const GC_DELETES_MIN_S: f64 = 60.0;

/// An index.
#[derive(Clone, Serialize, Deserialize)]
pub struct Pin {
    pub index: String,
    uuid: Option<String>,
    /// If it is set and may be read.
    #[serde(skip)]
    gc_deletes: Option<String>,
}

/// What a name stands for.
pub enum Identity {
    /// An index, or the only one of an alias.
    One(Pin),
    /// An alias or data stream with more, or whose indexes the user may not count.
    Several,
    Missing,
    /// The server does not tell. A write will say why.
    Unknown,
}

/// Keeps only the errors that may pass as errors.
fn lasting(answer: Answer) -> Result<Answer, Answer> {
    if matches!(answer.trouble(), Trouble::Busy | Trouble::Passing) { Err(answer) } else { Ok(answer) }
}

/// **Errors**: those that may pass.
pub async fn identity(client: &Client, name: &str) -> Result<Identity, Answer> {
    let all =
        match client.get(&[name, "_settings", "index.uuid,index.gc_deletes"], "flat_settings=true").await {
            Ok(all) => all,
            Err(answer) if answer.error.kind == "index_not_found_exception" => return Ok(Identity::Missing),
            Err(answer) => return lasting(answer).map(|_| identity_by_writes(client, name))?.await,
        };
    Ok(match Vec::from_iter(all.as_object().into_iter().flatten())[..] {
        [] => Identity::Unknown,
        [(index, of)] => {
            let [uuid, gc_deletes] = ["index.uuid", "index.gc_deletes"]
                .map(|name| of["settings"][name].as_str().map(str::to_owned));
            Identity::One(Pin { index: index.clone(), uuid, gc_deletes })
        }
        _ => Identity::Several,
    })
}

/// Without `view_index_metadata`: the error of a write names its index, and `_mget` refuses several.
async fn identity_by_writes(client: &Client, name: &str) -> Result<Identity, Answer> {
    let json = quoted(name);
    for action in [Action::Upsert, Action::Append] {
        let (change, mut lines) = (probe(action, &json), Vec::new());
        Item::new(change, true).write(false, &mut lines);
        let answers = client.bulk(lines, 1, "", None).await;
        let answer = lasting(answers.map_or_else(|whole| whole, |mut all| all.remove(0)))?;
        if answer.error.kind == "index_not_found_exception" {
            return Ok(Identity::Missing);
        } else if answer.error.to_string().contains("op_type") {
            return Ok(Identity::Several);
        }
        let is_placed = answer.status != 403 && (action == Action::Append || answer.status != 400);
        let Some(index) = answer.index.filter(|_| is_placed) else { continue };
        if index != name {
            let read =
                client.peek(&[change], true).await.or_else(|whole| lasting(whole).map(|of| vec![of]))?;
            if read[0].index.as_ref() != Some(&index) {
                return Ok(Identity::Several);
            }
        }
        let uuid = answer.error.index_uuid.filter(|uuid| uuid != "_na_");
        return Ok(Identity::One(Pin { index, uuid, gc_deletes: None }));
    }
    Ok(Identity::Unknown)
}

/// A time as the server spells it.
fn seconds(time: &str) -> f64 {
    let units =
        [("nanos", 1e-9), ("micros", 1e-6), ("ms", 1e-3), ("s", 1.), ("m", 60.), ("h", 36e2), ("d", 864e2)];
    let time = time.trim().to_lowercase();
    let read = |(unit, size)| Some(time.strip_suffix(unit)?.trim().parse::<f64>().ok()? * size);
    units.into_iter().find_map(read).unwrap_or(0.0)
}

/// Why a sink with a key stops when its alias stands for another index.
pub fn moved(before: &str, now: &str) -> String {
    format!(
        "the alias of the index \"{before}\" now stands for \"{now}\", as after a rollover, so a key could \
         get a document in each: write to one index, or, if the documents were copied, set \
         'ignore-replacement' = 'true'"
    )
}

/// What a sink knows of its names.
#[derive(Default)]
pub struct Targets {
    /// Of a fixed name, and of aliases. The indexes of a dynamic name may be deleted as they age.
    pins: BTreeMap<String, Pin>,
    /// The names that were asked about since a time, and whether they were there.
    known: BTreeMap<String, bool>,
    since: Duration,
    /// Whether the input can delete documents.
    pub deletes: bool,
}

impl Targets {
    /// The pinned index of an alias.
    pub fn behind(&self, name: &str) -> Option<&str> {
        self.pins.get(name).map(|pin| pin.index.as_str()).filter(|index| *index != name)
    }

    pub fn is_missing(&self, name: &str) -> bool {
        self.known.get(name) == Some(&false)
    }

    /// The stored form of the pins of some names.
    pub fn save(&self, is_wanted: impl Fn(&str) -> bool) -> String {
        let pins = BTreeMap::from_iter(self.pins.iter().filter(|(name, _)| is_wanted(name)));
        serde_json::to_string(&pins).unwrap_or_default()
    }

    /// Takes stored pins.
    pub fn restore(&mut self, saved: &str, settings: &SinkSettings) {
        let pins = serde_json::from_str::<BTreeMap<String, Pin>>(saved).unwrap_or_default();
        for (name, pin) in pins.into_iter().filter(|_| !settings.ignores_replacement) {
            if !settings.has_key || !self.pins.contains_key(&name) {
                self.pins.insert(name, pin);
            }
        }
    }

    /// At a cut: a fixed name is asked about again, and rows without a key follow their alias.
    pub fn renew(&mut self, settings: &SinkSettings) {
        settings.fixed_index().inspect(|name| _ = self.known.remove(*name));
        for (name, _) in self.pins.extract_if(.., |name, pin| !settings.has_key && pin.index != *name) {
            self.known.remove(&name);
        }
    }

    /// Asks about the names that are not known, and checks them.
    pub async fn learn(
        &mut self,
        client: &Client,
        settings: &SinkSettings,
        names: &BTreeSet<String>,
    ) -> Result<()> {
        let now = client.clock.monotonic();
        if now >= self.since + KNOWN_FOR {
            (self.known, self.since) = (BTreeMap::new(), now);
        }
        let new = names.iter().filter(|name| !self.known.contains_key(*name));
        let asked = Vec::from_iter(new.map(|name| async move { (name, identity(client, name).await) }));
        let mut answers = stream::iter(asked).buffer_unordered(settings.in_flight);
        while let Some((name, found)) = answers.next().await {
            let found = found.map_err(|answer| error_of(name, &answer))?;
            let is_there = !matches!(found, Identity::Missing);
            self.take(settings, name, found).map_err(refused)?;
            self.known.insert(name.clone(), is_there);
        }
        Ok(())
    }

    /// Checks what a name stands for now, and pins it.
    pub fn take(&mut self, settings: &SinkSettings, name: &str, found: Identity) -> Result<(), String> {
        if let Identity::One(Pin { index, gc_deletes: Some(time), .. }) = &found
            && self.deletes
            && settings.writes_ahead
            && seconds(time) < GC_DELETES_MIN_S
        {
            return Err(format!(
                "the index \"{index}\" forgets a deletion after {time}, so a late request could bring its \
                 document back: set its index.gc_deletes to 60s or more, or set \
                 'sink.delivery-guarantee' = 'at-least-once'"
            ));
        }
        let held = self.pins.get(name).filter(|pin| settings.has_key || pin.index == name);
        let is_same = |new: &Pin, old: &Pin| {
            new.index == old.index && new.uuid.iter().zip(&old.uuid).all(|(new, old)| new == old)
        };
        match (found, held) {
            _ if settings.ignores_replacement => Ok(()),
            (Identity::Several, _) if settings.has_key => Err(format!(
                "\"{name}\" may have several indexes, as after a rollover, so a key could be in each: \
                 write to one index, or set 'ignore-replacement' = 'true'. If it has one, grant 'read' or \
                 'view_index_metadata' on it"
            )),
            (Identity::One(new), None) if new.index != name || settings.fixed_index() == Some(name) => {
                self.pins.entry(name.to_owned()).or_insert(new);
                Ok(())
            }
            (Identity::Unknown, _) | (_, None) => Ok(()),
            (Identity::One(new), Some(old)) if is_same(&new, old) => Ok(()),
            (Identity::One(new), Some(old)) if old.index != name && old.index != new.index => {
                Err(moved(&old.index, &new.index))
            }
            _ => Err(format!(
                "the index \"{name}\" was deleted or replaced, and may lack the earlier documents: start \
                 the job without its checkpoint, or set 'ignore-replacement' = 'true'"
            )),
        }
    }
}

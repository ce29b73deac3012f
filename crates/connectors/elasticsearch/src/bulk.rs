//! Brings a piece to the server, in concurrent bulk requests. It returns when all changes are made, so the
//! changes of a document keep their order whatever is repeated.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::{Mutex, Semaphore};
use weir_connector_api::{BadRecord, CommitControl, OperatorError, Result};
use weir_connector_kit::retry;
use weir_core::Clock;
use xxhash_rust::xxh3::xxh3_128;

use crate::client::{Client, LONG_ANSWER, NUMBERS, OUTCOMES, UNAVAILABLE, failure, refused, setup_error};
use crate::document::covers;
use crate::item::{Answer, Item, Step, Trouble};
use crate::piece::{self, Action, Buffer, Change};
use crate::rollover::drop_written;
use crate::settings::SinkSettings;
use crate::targets::{Targets, moved};

/// Error code of a document that the server refuses.
pub const DOCUMENT: &str = "search-document";
/// How often another writer may change a document between a look and its write.
const CONFLICTS_MAX: u32 = 100;
/// How long an overloaded server may take no document of a request.
const OVERLOAD_MAX: Duration = Duration::from_secs(120);
/// How often a sender that waits tells the engine that it is still at work.
const SIGN_OF_LIFE: Duration = Duration::from_secs(5);
/// From so many documents on, the mapping is cheaper to read than they are.
const MAPPING_PAYS: usize = 100;
/// How many changes wait at most for another key to leave their id.
const CONTESTED_MAX: usize = 10_000;
const SHARED_ID: &str = "another key has the same id";

/// A document that the server refuses.
type Refusal<'a> = (Change<'a>, Answer);

/// Sends the pieces of a subtask.
pub struct Sender {
    pub settings: SinkSettings,
    pub client: Client,
    pub targets: Mutex<Targets>,
    /// Upserts whose id is another key's, as [`Change::stored`] has them. After a repeat, that key may have
    /// come later than their deletion, which is still to be sent.
    contested: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Whether documents may have fields that the job does not write.
    is_shared: AtomicBool,
    /// One for each request that reads or writes documents.
    permits: Semaphore,
    /// The greatest size of a request. A 413 lowers it.
    bytes_max: AtomicUsize,
    /// Whether so many of the last documents were there already that it pays to ask first.
    expects_old: AtomicBool,
    /// Until a read is refused.
    may_read: AtomicBool,
    /// Whether the changes may have been sent before.
    pub may_repeat: bool,
}

fn shown(json: &[u8]) -> String {
    String::from_utf8_lossy(json).into_owned()
}

fn sentence((change, answer): &Refusal<'_>) -> String {
    format!("the index {} refuses the document {} ({})", shown(change.index), shown(change.id), answer.error)
}

fn unavailable(change: &Change<'_>, answer: &Answer) -> OperatorError {
    let message = format!("the index {} cannot be written now ({})", shown(change.index), answer.error);
    OperatorError::external(UNAVAILABLE, message)
}

fn shared_id() -> Answer {
    let fix = "write to a new index, with a 'document-id.key-delimiter' that no value contains";
    failure(409, SHARED_ID.to_owned(), fix.to_owned())
}

/// A step before the requests answers no item. If it may succeed later, it is repeated as a request is.
fn as_answers(outcome: Result<()>) -> Result<Vec<Answer>> {
    match outcome {
        Err(error) if error.code == UNAVAILABLE => {
            Ok(vec![failure(503, "a check".to_owned(), error.message)])
        }
        other => other.map(|()| Vec::new()),
    }
}

impl Sender {
    pub async fn open(settings: SinkSettings, clock: Arc<dyn Clock>) -> Result<Sender> {
        let client = Client::open(&settings.address, clock).await?;
        Ok(Sender {
            bytes_max: settings.bulk_bytes.into(),
            permits: Semaphore::new(settings.in_flight.min(Semaphore::MAX_PERMITS)),
            expects_old: true.into(),
            may_read: true.into(),
            may_repeat: false,
            settings,
            client,
            targets: Mutex::default(),
            contested: BTreeMap::new(),
            is_shared: false.into(),
        })
    }

    /// Makes the changes of a piece. Documents that are set aside are a warning of `control`.
    /// [`Sender::settle`] follows the last piece.
    pub async fn send(&mut self, mut changes: Vec<Change<'_>>, control: &CommitControl) -> Result<()> {
        if !self.contested.is_empty() {
            changes.iter().for_each(|later| _ = self.contested.remove(&later.stored()[0]));
        }
        // Deletes come first: a row may have moved between two aliases of one index.
        let deletes = Vec::from_iter(changes.extract_if(.., |of| of.action == Action::Delete));
        let mut refusals = self.send_all(&deletes, control).await?;
        refusals.extend(self.send_all(&changes, control).await?);
        let contested = refusals.extract_if(.., |(_, answer)| answer.error.kind == SHARED_ID);
        for (change, _) in contested.take(CONTESTED_MAX - self.contested.len()) {
            let [place, document] = change.stored();
            self.contested.insert(place, document);
        }
        self.set_aside(&refusals, control).await?;
        let covering = refusals.iter().map(|(change, _)| *change).filter(|change| change.covers_delete);
        let deletes = Vec::from_iter(covering.map(|of| Change {
            action: Action::Delete,
            document: &[],
            whole: &[],
            ..of
        }));
        self.set_aside(&self.send_all(&deletes, control).await?, control).await
    }

    /// Tries the contested changes again. Before a stop it waits: another subtask may yet free their ids.
    pub async fn settle(&mut self, control: &CommitControl) -> Result<()> {
        let contested = std::mem::take(&mut self.contested).into_iter();
        let piece = Vec::from_iter(
            contested.flat_map(|(place, document)| [vec![Action::Upsert as u8], place, document].concat()),
        );
        let stops = self.settings.rejects_index.is_none() && !self.settings.ignores_refused;
        let (mut refusals, mut pauses) = (self.send_all(&piece::read(&piece)?, control).await?, 0);
        while stops && !refusals.is_empty() && u64::from(pauses) < self.settings.retries {
            pauses += 1;
            self.pause(pauses).await;
            let changes = Vec::from_iter(refusals.iter().map(|(change, _)| *change));
            refusals = self.send_all(&changes, control).await?;
        }
        self.set_aside(&refusals, control).await
    }

    async fn set_aside(&self, refusals: &[Refusal<'_>], control: &CommitControl) -> Result<()> {
        let Some(first) = refusals.first().map(sentence) else { return Ok(()) };
        let fate = match &self.settings.rejects_index {
            Some(index) => {
                let piece = rejects(index, refusals);
                if let Some(again) = self.send_all(&piece::read(&piece)?, control).await?.first() {
                    return Err(OperatorError::user(DOCUMENT, format!("{first}, and {}", sentence(again))));
                }
                format!("are in the index '{index}'")
            }
            None if self.settings.ignores_refused => "are dropped".to_owned(),
            None => {
                let message = format!(
                    "{first}: make the index take it, or name an index for such documents in \
                     'sink.rejects-index' (in YAML 'rejects_index')"
                );
                return Err(OperatorError::user(DOCUMENT, message));
            }
        };
        tracing::warn!(count = refusals.len(), "refused documents {fate}; {first}");
        control.warn(&format!("refused documents {fate}; {first}"));
        Ok(())
    }

    async fn send_all<'a>(
        &self,
        changes: &[Change<'a>],
        control: &CommitControl,
    ) -> Result<Vec<Refusal<'a>>> {
        let parts = Vec::from_iter(
            changes.chunks(self.settings.bulk_actions).map(|part| self.send_part(part, control)),
        );
        // A spare part takes the permit of one that waits for the mapping.
        let has_spare = self.settings.has_key && self.settings.merges;
        let at_once = self.settings.in_flight.saturating_add(has_spare.into());
        let mut all = pin!(stream::iter(parts).buffer_unordered(at_once).try_concat());
        loop {
            tokio::select! {
                biased;
                refusals = &mut all => return refusals,
                () = self.client.clock.sleep(SIGN_OF_LIFE) => control.advance()?,
            }
        }
    }

    /// Sends one request after the other, until each change is made or refused.
    async fn send_part<'a>(
        &self,
        changes: &[Change<'a>],
        control: &CommitControl,
    ) -> Result<Vec<Refusal<'a>>> {
        let expects_old = self.expects_old.load(Relaxed);
        let mut open = Vec::from_iter(changes.iter().map(|change| Item::new(*change, expects_old)));
        let (mut refusals, mut old_count, mut count_max) = (Vec::new(), 0, open.len());
        let (mut pauses, mut failures, mut waited) = (0, 0, Duration::ZERO);
        let (mut is_placed, mut may_repeat) = (false, self.may_repeat);
        // Each host gets a try.
        let retries = self.settings.retries + self.settings.address.hosts.len() as u64 - 1;
        while !open.is_empty() {
            let answers = if !is_placed {
                as_answers(self.place(changes, &mut open).await.map(|()| is_placed = true))?
            } else if may_repeat && self.settings.writes_ahead {
                as_answers(drop_written(&self.client, &mut open).await.map(|()| may_repeat = false))?
            } else {
                self.request(&open, &mut count_max, control).await?
            };
            let (rest, mut obstacle) = (open.split_off(answers.len()), None);
            for (mut item, answer) in std::mem::replace(&mut open, rest).into_iter().zip(answers) {
                match item.advance(&answer) {
                    Ok(true) => {
                        old_count += usize::from(matches!(item.step, Step::At(..)));
                        (pauses, failures, waited) = (0, 0, Duration::ZERO);
                    }
                    Ok(false) if item.conflicts > CONFLICTS_MAX => {
                        return Err(unavailable(&item.change, &answer));
                    }
                    Ok(false) => open.push(item),
                    Err(Trouble::Refused) => refusals.push((item.change, answer)),
                    Err(Trouble::SharedId) => refusals.push((item.change, shared_id())),
                    Err(Trouble::Setup) => return Err(setup_error(&shown(item.change.index), &answer)),
                    Err(trouble) => {
                        may_repeat |= trouble == Trouble::Passing;
                        obstacle = Some((trouble, item.change, answer));
                        open.push(item);
                    }
                }
            }
            let Some((trouble, change, answer)) = obstacle else { continue };
            (pauses, failures) = (pauses + 1, failures + u64::from(trouble == Trouble::Passing));
            if failures > retries || trouble == Trouble::Busy && waited > OVERLOAD_MAX {
                return Err(unavailable(&change, &answer));
            }
            if pauses >= 8 && u32::is_power_of_two(pauses) {
                tracing::warn!(tries = pauses, "{}", unavailable(&change, &answer));
            }
            waited += self.pause(pauses).await;
        }
        if changes[0].action == Action::Upsert {
            let gain = if self.may_read.load(Relaxed) { 10 } else { 2 };
            self.expects_old.store(gain * old_count > changes.len(), Relaxed);
        }
        Ok(refusals)
    }

    async fn pause(&self, number: u32) -> Duration {
        let pause = retry::pause(self.settings.backoff, number, self.client.clock.as_ref());
        self.client.clock.sleep(pause).await;
        pause
    }

    /// Checks the indexes of some changes, and finds the first steps of their items.
    async fn place(&self, changes: &[Change<'_>], items: &mut [Item<'_>]) -> Result<()> {
        // The rejects of a sink with a key have none.
        if self.settings.has_key == (changes[0].action != Action::Append) {
            let names = piece::index_names(if self.settings.fixed_index().is_some() {
                &changes[..1]
            } else {
                changes
            });
            let mut targets = self.targets.lock().await;
            targets.learn(&self.client, &self.settings, &names).await?;
            for name in &names {
                let Some(index) = targets.behind(name) else { continue };
                let (name, index) = (piece::quoted(name), Arc::<str>::from(index));
                items
                    .iter_mut()
                    .filter(|of| of.change.index == name)
                    .for_each(|of| of.pin(Arc::clone(&index)));
            }
        }
        self.peek(items).await;
        Ok(())
    }

    /// Reads in full only if the index must be seen, or a merge could round another writer's number.
    async fn read(&self, changes: &[Change<'_>], has_alias: bool) -> Result<Vec<Answer>, Answer> {
        let first = changes[0];
        let peek = |in_full| async move {
            let _permit = self.permits.acquire().await;
            self.client.peek(changes, in_full).await
        };
        if has_alias || !self.settings.merges || first.action != Action::Upsert {
            return peek(has_alias).await;
        }
        let pays = changes.len() >= MAPPING_PAYS && changes.iter().all(|change| change.index == first.index);
        if pays && !self.is_shared.load(Relaxed) {
            let (answers, name) = (peek(false).await?, first.index_name());
            if answers.iter().all(|answer| answer.sequence.is_none()) {
                return Ok(answers);
            }
            // Only if it is read after the documents does the mapping have each of their fields.
            match self.client.get(&[&name, "_mapping"], "").await {
                Ok(found) if covers(first.document, &found[&name]["mappings"]) => return Ok(answers),
                Err(answer) if matches!(answer.trouble(), Trouble::Busy | Trouble::Passing) => {}
                _ => self.is_shared.store(true, Relaxed),
            }
        }
        peek(true).await
    }

    /// Saves looks by a read. If that fails they are made, and report what is wrong.
    async fn peek(&self, items: &mut [Item<'_>]) {
        let looks = Vec::from_iter(items.iter_mut().filter(|of| of.wants_hint(self.settings.merges)));
        if looks.is_empty() || !self.may_read.load(Relaxed) {
            return;
        }
        let has_alias = looks.iter().any(|item| item.behind.is_some());
        match self.read(&Vec::from_iter(looks.iter().map(|item| item.change)), has_alias).await {
            Ok(answers) if answers.iter().all(|answer| answer.error.kind != "security_exception") => {
                looks.into_iter().zip(&answers).for_each(|(item, answer)| item.take_hint(answer));
            }
            Err(answer) if answer.trouble() != Trouble::Setup => {}
            _ => self.may_read.store(false, Relaxed),
        }
    }

    /// Sends the first items that fit a request, and returns their answers; none if it was too large.
    async fn request(
        &self,
        items: &[Item<'_>],
        count_max: &mut usize,
        control: &CommitControl,
    ) -> Result<Vec<Answer>> {
        let _permit = self.permits.acquire().await;
        let (mut lines, mut count, bytes_max) = (Vec::new(), 0, self.bytes_max.load(Relaxed));
        let (mut query, mut source_bytes) = (OUTCOMES, 0);
        for item in items.iter().take(*count_max) {
            let before = lines.len();
            item.write(self.settings.merges, &mut lines);
            if item.wants_source(self.settings.merges) {
                (query, source_bytes) = ("", source_bytes + item.change.document.len());
            } else if (item.step == Step::Look || item.behind.is_some()) && query == OUTCOMES {
                query = NUMBERS;
            }
            if count > 0 && lines.len() + source_bytes > bytes_max {
                lines.truncate(before);
                break;
            }
            if count == 0 {
                lines.reserve(bytes_max.min(lines.len() * items.len() * 5 / 4));
            }
            count += 1;
        }
        // The conditions were learnt before this check, and so before any successor has begun.
        control.advance()?;
        let size = lines.len();
        let answers = match self.client.bulk(lines, count, query, Some(control)).await {
            Ok(answers) => answers,
            // That says nothing of later documents.
            Err(whole) if whole.error.kind == LONG_ANSWER && count > 1 => {
                *count_max = count / 2;
                return Ok(Vec::new());
            }
            Err(whole) if whole.status == 413 && count > 1 => {
                self.bytes_max.fetch_min(size / 2, Relaxed);
                return Ok(Vec::new());
            }
            Err(whole)
                if whole.status == 413 || matches!(whole.trouble(), Trouble::Busy | Trouble::Passing) =>
            {
                vec![whole; count]
            }
            Err(whole) => return Err(setup_error(&shown(items[0].change.index), &whole)),
        };
        if let Some((before, now)) = items.iter().zip(&answers).find_map(|(item, answer)| item.strays(answer))
        {
            return Err(refused(moved(before, now)));
        }
        // A request that is too large for the server's memory gets a 429 each time.
        let is_rejected = answers.iter().all(|answer| answer.status == 429);
        *count_max = if is_rejected { count.div_ceil(2) } else { count_max.saturating_mul(2) };
        Ok(answers)
    }
}

/// A piece with a document about each refusal. A repeated one has the same id.
fn rejects(index: &str, refusals: &[Refusal<'_>]) -> bytes::Bytes {
    let mut buffer = Buffer::default();
    for (Change { id, index: wanted, document, .. }, answer) in refusals {
        let text = match answer.status {
            413 => BadRecord::beginning_text(&document[..document.len().min(1024)], document.len() as u64),
            _ => shown(document),
        };
        // Together they look like no date, which the server would map the field to.
        let place = format!("{}/{}", shown(&wanted[1..wanted.len() - 1]), shown(&id[1..id.len() - 1]));
        let [reason, text] = [answer.error.to_string(), text].map(serde_json::Value::String);
        let about = format!(r#"{{"place":"/{place}","reason":{reason},"document":{text}}}"#);
        buffer.append(
            &format!("{:032x}", xxh3_128(&[*id, wanted, document].concat())),
            index,
            about.as_bytes(),
        );
    }
    buffer.take()
}

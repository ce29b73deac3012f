//! Writes rows at once, each so that it may be written again. Built by `sink`.
//!
//! Redis may lose what it has taken: it comes back empty, or a replica takes over that was a second behind.
//! So the calls of each subtask are numbered, and Redis keeps the number of the last (`open.lua`). A call
//! that does not follow it is refused: rows are lost, and the operator before the sink emits all its rows
//! again. The numbers are in each checkpoint, so that a restored job finds out too.
//!
//! After a call without an answer nobody knows what is still on its way. The writer then takes the server
//! over again, which makes all numbers useless that it has sent, and sends the same rows with new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use redis::{Cmd, RedisError, Value as Answer, from_redis_value};
use weir_connector_api::division::{Division, Shares, saved_parallelism};
use weir_connector_api::{
    BadRecord, BufferShare, Gauges, OperatorError, PreparedOutput, Result, SinkContext, SinkCut, SinkState,
    SinkWriter,
};
use weir_core::{Batch, Clock, EventTime, FencingToken, JobId, OperatorUid, Present, Value};

use crate::connect::Believe;
use crate::failure::REFUSED;
use crate::inherited::{INHERITED_MAX, Inherited, tally};
use crate::link::Link;
use crate::removals::Removals;
use crate::render::{Call, Renderer, TAKEN};
use crate::sink_settings::SinkSettings;
use crate::{retire, scripts};

/// Names in the saved state.
const LIFE: &str = "life";
const NUMBER: &str = "number";
const NEWEST: &str = "newest";
const REMOVED: &str = "removed";
const FORGOTTEN: &str = "forgotten";
const HOME: &str = "home";
const INHERITED: &str = "inherited";

const LOST_ROWS: &str = "redis-lost-rows";

/// How often a checkpoint asks whether Redis has everything. The first time may only find that the
/// connection is gone.
const LOOKS: u32 = 2;
/// After a look without an answer, the next one waits so many times as long as it took. So a server that
/// hangs delays few checkpoints.
const LOOK_PAUSE_FACTOR: u32 = 10;

/// A token as text that sorts like it.
pub fn token_text(token: FencingToken) -> String {
    format!("{:020}.{:010}", token.term, token.attempt.0)
}

/// Where Redis keeps what a sink knows about itself.
pub fn home_key(job: JobId, sink: &OperatorUid) -> String {
    format!("weir:{job}:{sink}")
}

/// Writes the rows of one subtask.
pub struct RedisWriter {
    link: Link,
    renderer: Renderer,
    is_by_arrival: bool,
    /// Where Redis keeps what this sink knows about itself.
    home: String,
    /// Where it counts the removals.
    tally: String,
    token: String,
    /// The field of this subtask there.
    own: String,
    /// What Redis has to know.
    life: String,
    /// Whether this attempt has ever asked Redis what it has.
    has_asked: bool,
    /// The greatest number that a call of this subtask has had. All calls up to it are answered while the
    /// server is open.
    number: u64,
    /// Fields and numbers that Redis must not have lost.
    expected: Vec<(String, u64)>,
    /// Whether the next call can follow the last one.
    is_open: bool,
    /// Before this monotonic time no checkpoint asks a server that has not answered.
    look_after: Duration,
    /// See [`SinkSettings::rewrites`]. Messages cannot be lost.
    keeps: bool,
    /// Rows were lost, and the engine does not know yet.
    has_lost_rows: bool,
    /// Rows were lost since the last checkpoint. The next one may come before all are written again.
    is_incomplete: bool,
    /// Removals were lost, and are not made again yet.
    owes_removals: bool,
    /// The greatest event time that was written.
    newest: i64,
    removed: Removals,
    /// How many of them Redis has answered.
    confirmed_count: u64,
    /// Only the first subtask watches them.
    inherited: Vec<Inherited>,
    gauges: Gauges,
    clock: Arc<dyn Clock>,
    /// What calls take while they are on their way.
    memory: BufferShare,
}

impl RedisWriter {
    /// Opens a writer. When Redis does not answer at once, the first row waits for it.
    ///
    /// **Errors**: what only a person can mend.
    pub async fn open(settings: SinkSettings, context: &SinkContext) -> Result<RedisWriter> {
        let own = |state: &SinkState| format!("n{}", state.subtask.0);
        let saved = Saved::read(&context.restored);
        let keeps = settings.rewrites();
        let home = home_key(context.job, &context.uid);
        let inherited = inherited(context, &home);
        let removed = restored_removals(context, &home, &inherited)?;
        let mut writer = RedisWriter {
            renderer: Renderer::new(&settings, &context.input),
            is_by_arrival: settings.is_by_arrival,
            link: Link::of_writer(settings.address, context),
            tally: tally(&home),
            home,
            token: token_text(context.token),
            own: format!("n{}", context.subtask.0),
            life: saved.life,
            has_asked: false,
            number: 0,
            expected: context.restored.iter().map(own).zip(saved.numbers).collect(),
            is_open: false,
            look_after: Duration::ZERO,
            keeps,
            has_lost_rows: false,
            is_incomplete: false,
            owes_removals: false,
            newest: saved.newest,
            confirmed_count: removed.count(),
            removed,
            inherited: if keeps && context.subtask.0 == 0 { inherited } else { Vec::new() },
            gauges: context.gauges.clone(),
            clock: Arc::clone(&context.clock),
            memory: context.memory.buffer(),
        };
        let calls = writer.opening();
        if let Ok(answers) = writer.link.try_ask(&calls).await? {
            writer.opened(answers)?;
            // The rows that are lost come before any other.
            writer.is_incomplete = false;
        }
        Ok(writer)
    }

    fn opening(&self) -> Vec<Cmd> {
        let mut call = scripts::call(&scripts::OPEN, &[&self.home, &self.tally]);
        call.arg(&self.token).arg(&self.life).arg(&self.own).arg(self.number).arg(u8::from(self.has_asked));
        self.expected.iter().for_each(|(field, number)| _ = call.arg(field).arg(*number));
        let count =
            |of: &Inherited| redis::cmd("HGET").arg(tally(&of.home)).arg(format!("n{}", of.subtask)).take();
        std::iter::once(call).chain(self.inherited.iter().map(count)).collect()
    }

    fn opened(&mut self, mut answers: Vec<Answer>) -> Result<()> {
        let inherited_counts = answers.split_off(1);
        let words: Vec<String> = one(answers).and_then(read)?;
        let [outcome, life, number, mode, removed_count] = words.as_slice() else {
            return Err(self.fenced(words.get(1).map(String::as_str)));
        };
        if mode == "cluster" {
            let message = "this is a Redis Cluster, where no script reaches all keys: name a server that has \
                           them all";
            return Err(OperatorError::user(REFUSED, message));
        }
        let is_lost = self.keeps && outcome == "lost";
        // Data from before this job has none of its removals.
        let is_old = |(of, count): (&Inherited, &Answer)| of.home != self.home && *count != Answer::Nil;
        let has_old_data = self.inherited.iter().zip(&inherited_counts).any(is_old);
        let own_count = removed_count.parse::<u64>().ok().or(has_old_data.then_some(0));
        self.check_removals(own_count.filter(|_| is_lost), inherited_counts)?;
        if is_lost {
            if self.has_asked {
                tracing::warn!("Redis has lost rows: '{}' writes all of them again", self.home);
            }
            (self.has_lost_rows, self.is_incomplete, self.owes_removals) = (true, true, true);
        }
        self.life.clone_from(life);
        self.number = number.parse().unwrap_or(0);
        // From here on Redis must have what this attempt has written.
        self.expected = vec![(self.own.clone(), self.number)];
        (self.is_open, self.has_asked) = (true, true);
        Ok(())
    }

    /// Checks that all removals can be repeated that Redis, which has these counts, has lost. Without a
    /// count it has no entries of that subtask either.
    fn check_removals(&self, own: Option<u64>, inherited: Vec<Answer>) -> Result<()> {
        let lost = |needed: u64, count: Option<u64>| count.map_or(0, |count| needed.saturating_sub(count));
        let mut beyond = lost(self.confirmed_count.min(self.removed.forgotten()), own);
        let mut tallies = BTreeSet::from([self.tally.clone()]);
        for (of, answer) in self.inherited.iter().zip(inherited) {
            let count: Option<u64> = read(answer)?;
            beyond += lost(of.count, count);
            // Any that stays would be taken for old data again.
            tallies.extend(count.map(|_| tally(&of.home)));
        }
        if beyond == 0 {
            return Ok(());
        }
        let message = format!(
            "Redis has come back with older data, and has lost deletions that the sink cannot repeat (about \
             {beyond}), so deleted entries may be there again: delete the keys that the sink writes \
             and '{}', and start the job from its last checkpoint or savepoint",
            Vec::from_iter(tallies).join("', '")
        );
        Err(OperatorError::external(LOST_ROWS, message).permanent())
    }

    /// Takes the server over if need be, and makes removals again that it has lost. Waits for it.
    async fn reopen(&mut self) -> Result<()> {
        while !self.is_open || self.owes_removals {
            if self.is_open {
                self.remove_again().await?;
            } else {
                let calls = self.opening();
                let answers = self.link.ask(&calls).await?;
                self.opened(answers)?;
            }
        }
        Ok(())
    }

    async fn remove_again(&mut self) -> Result<()> {
        let calls = self.renderer.remove_again(&self.removed);
        // From the first one, if it does not have them all: it may have lost some again.
        self.owes_removals = self.send(&calls, &mut Vec::new()).await? < calls.len();
        Ok(())
    }

    /// The old entry cannot stay: later changes of its row name only the new place, so none would remove it.
    fn warn_of_refused_move(&self) {
        let text = "an update has moved a row to a key or member that cannot be written, so Redis has \
                    neither its old entry nor the new one: see the dead letters for the row and the reason";
        self.gauges.warn("redis-move-refused", text);
    }

    fn fenced(&self, newest: Option<&str>) -> OperatorError {
        retire::fenced(newest, format!("a newer attempt of the job writes to Redis ({})", self.home))
    }

    /// Sends calls, together. `refused` gets the rows that Redis refuses, with its reasons. Returns how many
    /// calls are done: fewer if it does not answer in time, or has lost earlier rows. It has to be opened
    /// again then.
    async fn send(&mut self, calls: &[Call], refused: &mut Vec<(u32, String)>) -> Result<usize> {
        let limits = Present::new(EventTime::MIN, self.clock.wall_unix_us()).limits();
        let numbered = |(call, number): (&Call, u64)| {
            let mut cmd = scripts::call(&scripts::WRITE, &[&self.home, &self.tally]);
            cmd.arg(&self.token).arg(&self.life).arg(&self.own).arg(number).arg(call.operations.bytes());
            cmd.arg(call.removed_count).arg(u8::from(self.is_by_arrival)).arg(&limits);
            cmd
        };
        let cmds: Vec<Cmd> = calls.iter().zip(self.number + 1..).map(numbered).collect();
        let before = self.number;
        self.number += calls.len() as u64;
        // Also if nobody waits for the answers any more.
        self.is_open = false;
        let (answers, error) = self.link.try_some(&cmds).await?;
        let mut done = 0;
        for (call, answer) in calls.iter().zip(answers) {
            let mut words = read::<Vec<Answer>>(answer)?.into_iter();
            match words.next().map(read::<String>).transpose()?.as_deref() {
                Some("ok") => {}
                Some("lost") => return Ok(done),
                _ => return Err(self.fenced(words.next().map(read::<String>).transpose()?.as_deref())),
            }
            while let (Some(operation), Some(reason)) = (words.next(), words.next()) {
                let operation: usize = read(operation)?;
                let row = call.rows.get(operation).copied().unwrap_or_default();
                refused.push((row, read(reason)?));
                if call.moves.contains(&operation) {
                    self.warn_of_refused_move();
                }
            }
            if call.has_move_to_null {
                self.warn_of_refused_move();
            }
            done += 1;
            self.confirmed_count = self.confirmed_count.max(call.removed_count);
            // It must not be lost from now on.
            self.expected = vec![(self.own.clone(), before + done as u64)];
        }
        if let Some(error) = error {
            self.link.wait(&error).await;
            return Ok(done);
        }
        self.is_open = true;
        Ok(done)
    }

    /// Finds out whether Redis still has everything that it has answered. At a checkpoint nobody waits for a
    /// server that is down: a later checkpoint asks again, since no row may come. At the end there is none.
    async fn look(&mut self, cut: SinkCut) -> Result<()> {
        if cut == SinkCut::End {
            self.is_open = false;
            self.link.doubt_primary(Believe::Latest);
            return self.reopen().await;
        }
        let began = self.clock.monotonic();
        if !self.is_open && began < self.look_after {
            return Ok(());
        }
        for _ in 0..LOOKS {
            let calls = self.opening();
            if let Ok(answers) = self.link.try_ask(&calls).await? {
                self.opened(answers)?;
                return if self.owes_removals { self.remove_again().await } else { Ok(()) };
            }
        }
        let now = self.clock.monotonic();
        (self.is_open, self.look_after) = (false, now + (now - began) * LOOK_PAUSE_FACTOR);
        Ok(())
    }
}

#[async_trait]
impl SinkWriter for RedisWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        if let Some(times) = batch.event_times() {
            self.newest = times.values().iter().copied().fold(self.newest, i64::max);
        }
        // A row from the future must not make all others look old.
        let newest = self.newest.min(self.clock.wall_unix_us());
        let (calls, mut bad) = self.renderer.calls(&batch, (newest, &mut self.removed))?;
        // Here, as arguments, and as they are sent.
        self.memory.set(3 * calls.iter().map(|call| call.operations.bytes().len()).sum::<usize>());
        let (mut refused, mut rest) = (Vec::new(), calls.as_slice());
        while !rest.is_empty() {
            self.reopen().await?;
            // What is answered is not sent again, so a slow server gets on. If it is lost later, it comes
            // again with all other rows.
            rest = &rest[self.send(rest, &mut refused).await?..];
        }
        self.memory.set(0);
        // Each was set aside when it came first. But a key may go to another of its rows this time.
        if batch.is_again() {
            bad.clear();
            refused.retain(|(_, reason)| reason == TAKEN);
        }
        // One row may be refused in several places.
        for (row, reason) in refused.into_iter().collect::<BTreeMap<_, _>>() {
            bad.push(self.renderer.refused(&batch, row, &reason)?);
        }
        Ok(bad)
    }

    fn has_lost_rows(&mut self) -> bool {
        std::mem::take(&mut self.has_lost_rows)
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput> {
        if self.keeps {
            self.look(cut).await?;
        }
        if cut == SinkCut::End && self.has_lost_rows {
            let message = "Redis has lost rows at the end of the job, which writes them again";
            return Err(OperatorError::external(LOST_ROWS, message));
        }
        let is_complete = self.has_asked && !std::mem::take(&mut self.is_incomplete) && !self.has_lost_rows;
        let life = if is_complete { self.life.as_str() } else { "" };
        let state = Value::from([
            (LIFE, life.into()),
            (NUMBER, Value::Integer(self.number.cast_signed())),
            (NEWEST, Value::Integer(self.newest)),
            (REMOVED, Value::Integer(self.removed.count().cast_signed())),
            (FORGOTTEN, Value::Integer(self.removed.forgotten().cast_signed())),
            (INHERITED, Value::List(self.inherited.iter().map(Inherited::save).collect())),
            (HOME, self.home.as_str().into()),
        ]);
        Ok(PreparedOutput { items: Vec::new(), values: vec![state], tables: self.removed.save()? })
    }

    async fn abort(&mut self) {}
}

/// A subtask checks the numbers of those that wrote its keys, and its own, which its calls will raise. The
/// first checks all, and watches the inherited counts. Whoever finds a loss begins a new life for everybody.
pub fn divide(division: &Division<'_>) -> Shares {
    let (saved, all) = (division.saved, Saved::read(division.saved));
    let mut counts = BTreeMap::<u32, Vec<Value>>::new();
    for count in saved.iter().flat_map(inherited_by) {
        counts.entry(count.subtask).or_default().push(count.save());
    }
    let shares = |subtask: u32| {
        if subtask == 0 {
            return saved.iter().map(|state| division.counted(state, 0)).collect();
        }
        let givers = BTreeSet::from_iter(division.former_owners(subtask).chain([subtask as usize]));
        let share = |state: &SinkState| {
            let mut share = division.counted(state, subtask);
            if let Some(Value::Map(fields)) = share.values.first_mut() {
                fields.insert(LIFE.to_owned(), all.life.as_str().into());
                fields.insert(NEWEST.to_owned(), Value::Integer(all.newest));
                fields.insert(INHERITED.to_owned(), Value::List(counts.remove(&subtask).unwrap_or_default()));
            }
            share
        };
        Vec::from_iter(givers.into_iter().filter_map(|giver| saved.get(giver)).map(share))
    };
    (0..division.parallelism).map(shares).collect()
}

/// The counts that a subtask has watched.
fn inherited_by(state: &SinkState) -> Vec<Inherited> {
    match state.values.first().and_then(|value| value.as_map()?.get(INHERITED)) {
        Some(Value::List(counts)) => counts.iter().filter_map(Inherited::read).collect(),
        _ => Vec::new(),
    }
}

/// The removals of this subtask in this job. Another job may have other commands, and after a rescale a
/// repeated removal could hit what another subtask has written since.
fn restored_removals(context: &SinkContext, home: &str, inherited: &[Inherited]) -> Result<Removals> {
    let state = context.restored.iter().find(|state| state.subtask == context.subtask);
    let get = |name: &str| state?.values.first()?.as_map()?.get(name);
    match (state, get(REMOVED)) {
        (Some(state), Some(Value::Integer(count))) if get(HOME).and_then(Value::as_text) == Some(home) => {
            let is_rescaled = context.restarted_within.is_none()
                && saved_parallelism(&context.restored) != context.parallelism;
            let count = count.unsigned_abs();
            match get(FORGOTTEN) {
                Some(Value::Integer(forgotten)) if !is_rescaled => {
                    Removals::restore(count, forgotten.unsigned_abs(), &state.tables)
                }
                _ => Removals::restore(count, count, &[]),
            }
        }
        _ => {
            // A subtask that a rescale brings back goes on with its count in Redis.
            let own = inherited.iter().rfind(|of| of.home == home && of.subtask == context.subtask.0);
            let count = own.map_or(0, |of| of.count);
            Removals::restore(count, count, &[])
        }
    }
}

/// The counts of the subtasks that are no more, oldest first.
fn inherited(context: &SinkContext, home: &str) -> Vec<Inherited> {
    let (mut all, mut newer) = (Vec::new(), Vec::new());
    for state in &context.restored {
        let Some(fields) = state.values.first().and_then(Value::as_map) else { continue };
        all.extend(inherited_by(state));
        if let Some(&Value::Integer(count)) = fields.get(REMOVED)
            && let Some(theirs) = fields.get(HOME).and_then(Value::as_text)
            && (theirs != home || state.subtask.0 >= context.parallelism)
        {
            newer.push(Inherited {
                home: theirs.to_owned(),
                subtask: state.subtask.0,
                count: count.unsigned_abs(),
            });
        }
    }
    all.append(&mut newer);
    all.split_off(all.len().saturating_sub(INHERITED_MAX))
}

/// What the subtasks saved at the last checkpoint.
#[derive(Default)]
struct Saved {
    /// Empty if rows were missing, or the subtasks do not agree.
    life: String,
    numbers: Vec<u64>,
    newest: i64,
}

impl Saved {
    fn read(states: &[SinkState]) -> Saved {
        let mut saved = Saved { newest: i64::MIN, ..Saved::default() };
        for (index, state) in states.iter().enumerate() {
            let fields = state.values.first().and_then(Value::as_map);
            let get = |name: &str| fields.and_then(|fields| fields.get(name));
            let number = |name: &str| match get(name) {
                Some(Value::Integer(number)) => Some(*number),
                _ => None,
            };
            let life = get(LIFE).and_then(Value::as_text).unwrap_or_default();
            if index == 0 {
                life.clone_into(&mut saved.life);
            } else if life != saved.life {
                saved.life.clear();
            }
            saved.numbers.push(number(NUMBER).unwrap_or(0).unsigned_abs());
            saved.newest = saved.newest.max(number(NEWEST).unwrap_or(i64::MIN));
        }
        saved
    }
}

/// The answer to a single call.
pub fn one(answers: Vec<Answer>) -> Result<Answer> {
    answers.into_iter().next().ok_or_else(|| OperatorError::internal("Redis gave no answer"))
}

/// Reads an answer of a script.
pub fn read<T: redis::FromRedisValue>(answer: Answer) -> Result<T> {
    from_redis_value(answer).map_err(|error| {
        OperatorError::internal("a script in Redis gave a strange answer").because(RedisError::from(error))
    })
}

#[cfg(test)]
mod tests {
    use weir_core::SubtaskIndex;
    use weir_testkit::sink_contract::{context, divided};

    use super::*;

    /// Of 40 subtasks, after a rescale from 60.
    fn state(index: u32, life: &str) -> SinkState {
        let count = |subtask| Inherited { home: "home".to_owned(), subtask, count: subtask.into() }.save();
        let number = || Value::Integer(index.into());
        let value = Value::from([
            (LIFE, life.into()),
            (NUMBER, number()),
            (NEWEST, number()),
            (REMOVED, number()),
            (FORGOTTEN, Value::Integer(0)),
            (INHERITED, Value::List((40..60).filter(|_| index == 0).map(count).collect())),
            (HOME, "home".into()),
        ]);
        SinkState { subtask: SubtaskIndex(index), values: vec![value], tables: Vec::new() }
    }

    #[test]
    fn few_shares_tell_a_subtask_what_the_whole_state_does() {
        for (parallelism, last_life) in [(40, "1 a"), (40, ""), (13, "1 a"), (100, "2 a"), (300, "1 a")] {
            let whole = Vec::from_iter((0..39).map(|at| state(at, "1 a")).chain([state(39, last_life)]));
            let divided = divided(|of| Some(divide(of)), &whole, parallelism);
            assert!(divided.iter().flatten().count() <= 3 * 40 + parallelism as usize);
            for (index, own) in (0..).zip(&divided) {
                let read = |states: &[SinkState]| {
                    let (subtask, restored) = (SubtaskIndex(index), states.to_vec());
                    let context = SinkContext { subtask, parallelism, restored, ..context(&[].into(), 1) };
                    let (saved, counts) = (Saved::read(states), inherited(&context, "home"));
                    let removed = restored_removals(&context, "home", &counts).expect("ours");
                    let checks_own = saved.numbers.contains(&index.into());
                    let of_first = (index == 0).then_some((counts, saved.numbers));
                    (saved.life, saved.newest, removed.count(), removed.forgotten(), checks_own, of_first)
                };
                assert_eq!(read(own), read(&whole), "{index} of {parallelism}");
            }
        }
    }
}

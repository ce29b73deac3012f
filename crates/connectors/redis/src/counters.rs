//! Counters: adds the amounts of rows up, and writes what a checkpoint has changed ahead. `publish` brings it
//! to Redis when the checkpoint is complete. Built by `sink`.
//!
//! The totals are kept as well, because Redis may lose them: it comes back empty, with data of an hour ago,
//! or as a replica that was a second behind. `publish` finds that out and leaves a note in Redis. The next
//! checkpoint then has all totals. So it has after Redis has evicted keys, if counters expire. A server that
//! may evict any key is refused: without its own keys the sink cannot tell what it has added to a counter.

use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int64Type};
use arrow_array::{Array, ArrayRef, BinaryArray, Float64Array, Int64Array};
use async_trait::async_trait;
use weir_connector_api::{
    BadRecord, BufferShare, OperatorError, PreparedItem, PreparedOutput, Result, SinkContext, SinkCut,
    SinkWriter, StateTable, WriteAheadLog,
};
use weir_core::{Batch, ChangeKind, Clock};
use xxhash_rust::xxh3::{Xxh3Builder, xxh3_64};

use crate::command::{Action, Command, Counter};
use crate::composite::{COLLISION, CompositePlace};
use crate::failure::REFUSED;
use crate::increments::{Increment, Origin};
use crate::link::Link;
use crate::render::RowJson;
use crate::sink_settings::{Address, SinkSettings};
use crate::template::RowTexts;
use crate::writer::token_text;

/// Bytes of increments that are written ahead at once.
const PIECE_BYTES: usize = 4 << 20;
/// Longest wait at a checkpoint for the note that Redis lacks something. Afterwards nobody asks for a while.
const NOTE_TIMEOUT: Duration = Duration::from_secs(1);
const NOTE_AGAIN: Duration = Duration::from_secs(10);
/// The table of a checkpoint.
const TABLE: (&str, u32) = ("totals", 2);
/// Bytes that a counter takes beside its name.
const COUNTER_BYTES: usize = 104;
/// The column of that table with the owners. It is only there if a counter has one.
const OWNERS: &str = "owner";

#[allow(clippy::disallowed_types, reason = "hashed by XXH3, and nobody sees its order")]
type ByName<V> = std::collections::HashMap<Box<[u8]>, V, Xxh3Builder>;

/// A number of one kind.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Amount {
    Whole(i64),
    Float(f64),
}

impl Amount {
    fn read(text: &[u8], is_float: bool) -> Option<Amount> {
        let text = std::str::from_utf8(text).ok()?;
        match is_float {
            true => text.parse().ok().filter(|number: &f64| number.is_finite()).map(Amount::Float),
            false => text.parse().ok().map(Amount::Whole),
        }
    }

    fn zero(self) -> Amount {
        match self {
            Amount::Whole(_) => Amount::Whole(0),
            Amount::Float(_) => Amount::Float(0.0),
        }
    }

    fn negative(self) -> Option<Amount> {
        match self {
            Amount::Whole(number) => number.checked_neg().map(Amount::Whole),
            Amount::Float(number) => Some(Amount::Float(-number)),
        }
    }

    fn plus(self, other: Amount) -> Option<Amount> {
        match (self, other) {
            (Amount::Whole(one), Amount::Whole(two)) => one.checked_add(two).map(Amount::Whole),
            (Amount::Float(one), Amount::Float(two)) => {
                (one + two).is_finite().then_some(Amount::Float(one + two))
            }
            _ => None,
        }
    }

    /// As Redis reads it. Zero has no sign.
    fn text(self) -> String {
        match self {
            Amount::Whole(number) => number.to_string(),
            Amount::Float(number) => (number + 0.0).to_string(),
        }
    }
}

/// What a sink has added to one counter.
#[derive(Clone, Copy, Debug)]
struct Total {
    /// At the last checkpoint.
    before: Amount,
    /// Since then.
    difference: Amount,
    total: Amount,
    /// The last checkpoint that has changed it: Redis hears of it no earlier. 0 before the first. **Units**:
    /// wall time in milliseconds.
    touched_ms: i64,
    /// How long its key lives after that; 0 for ever.
    ttl_ms: u64,
    /// A hash of the split of the values that it counts; 0 if no others are known to make its name, or if
    /// it was restored without one. It then never gets one: it may count several values, which may all be
    /// retracted.
    owner: i64,
}

impl Total {
    fn new(total: Amount, touched_ms: i64, ttl_ms: u64) -> Total {
        Total { before: total, difference: total.zero(), total, touched_ms, ttl_ms, owner: 0 }
    }

    /// With an addition more.
    ///
    /// **Errors**: why it cannot take it.
    fn plus(&self, addition: &Addition) -> Result<Total, &'static str> {
        let Addition { amount, ttl_ms, owner, .. } = *addition;
        if self.owner != 0 && owner != 0 && self.owner != owner {
            return Err(COLLISION);
        }
        let sums = self.total.plus(amount).zip(self.difference.plus(amount));
        let (total, difference) = sums.ok_or("the counter has no room for it")?;
        Ok(Total { total, difference, ttl_ms, ..*self })
    }

    /// When its key expires, if nothing else is written there.
    fn end_ms(&self) -> i64 {
        self.touched_ms.saturating_add_unsigned(self.ttl_ms)
    }
}

/// What a row adds to one counter.
#[derive(Debug)]
struct Addition {
    /// The bytes of its [`CounterName`].
    name: Vec<u8>,
    amount: Amount,
    ttl_ms: u64,
    /// As in [`Total`].
    owner: i64,
}

/// Adds up the rows of the sink, which has one subtask.
pub struct CounterWriter {
    commands: Vec<Command>,
    /// The amounts that are the same for all rows, by command.
    fixed: Vec<Option<Amount>>,
    /// What different rows may fill in alike, by command.
    places: Vec<CompositePlace>,
    /// Of the current row. Only kept because it is slow to make one for each.
    additions: Vec<Addition>,
    used: Vec<usize>,
    json: RowJson,
    log: Arc<dyn WriteAheadLog>,
    clock: Arc<dyn Clock>,
    origin: Origin,
    /// By the number of the command and the bytes of [`CounterName`].
    totals: ByName<Total>,
    name_bytes: usize,
    memory: BufferShare,
    link: Link,
    /// Before this monotonic time nobody asks Redis for notes.
    note_after: Duration,
    /// How many keys Redis had evicted at the last checkpoint.
    evicted_keys: u64,
}

impl CounterWriter {
    /// Takes the totals of the last checkpoint up.
    ///
    /// **Errors**: totals that cannot be read; what only a person can mend.
    pub async fn open(settings: SinkSettings, context: &SinkContext) -> Result<CounterWriter> {
        let mut used: Vec<usize> =
            settings.commands.iter().flat_map(Command::words).flat_map(|word| word.columns()).collect();
        used.sort_unstable();
        used.dedup();
        let saved = context.restored.iter().flat_map(|state| &state.values).find_map(Origin::read);
        // The last state of a sink whose input has ended has no rows. If more input comes nevertheless, its
        // first totals must not replace those in Redis.
        let has_totals = context.restored.iter().any(|state| !state.tables.is_empty());
        let saved =
            saved.map(|saved| if has_totals { saved } else { saved.anew(&token_text(context.token)) });
        let timeout = settings.address.timeout.min(NOTE_TIMEOUT);
        let address = Address { timeout, ..settings.address };
        let fixed = |command: &Command| match &command.action {
            Action::Count { counter, amount, .. } => {
                Amount::read(amount.text()?.as_bytes(), counter.is_float())
            }
            _ => None,
        };
        let mut writer = CounterWriter {
            fixed: settings.commands.iter().map(fixed).collect(),
            places: settings
                .commands
                .iter()
                .map(|command| CompositePlace::of(command, &context.input))
                .collect(),
            additions: Vec::new(),
            commands: settings.commands,
            used,
            json: RowJson::new(&context.input),
            log: Arc::clone(&context.log),
            clock: Arc::clone(&context.clock),
            origin: saved.unwrap_or_else(|| Origin(format!("{}:{}", context.job, context.uid))),
            totals: ByName::default(),
            name_bytes: 0,
            memory: context.memory.buffer(),
            link: Link::of_writer(address, context),
            note_after: Duration::ZERO,
            evicted_keys: 0,
        };
        for table in context.restored.iter().flat_map(|state| &state.tables) {
            writer.restore(table)?;
        }
        writer.count_memory();
        writer.look_at_server().await?;
        Ok(writer)
    }

    /// Refuses a server that may evict any key. One that does not answer is asked again at each checkpoint.
    async fn look_at_server(&mut self) -> Result<()> {
        let Ok(answers) = self.link.try_ask(&[redis::cmd("INFO")]).await? else { return Ok(()) };
        let info: String = crate::writer::read(crate::writer::one(answers)?)?;
        evicted_keys(&info).map(drop)
    }

    fn count_memory(&mut self) {
        self.memory.set(self.name_bytes + self.totals.len() * COUNTER_BYTES);
    }

    /// Finds out what a row adds to which counters.
    ///
    /// **Errors**: why it cannot.
    fn read_row(&mut self, texts: &RowTexts, (row, is_gone): (usize, bool)) -> Result<usize, &'static str> {
        let (mut count, mut text) = (0, Vec::new());
        for ((command, fixed), place) in self.commands.iter().zip(&self.fixed).zip(&self.places) {
            let Action::Count { counter, field, amount } = &command.action else { continue };
            if command.key.is_null(texts, row) || field.is_null(texts, row) {
                return Err("a column that says where to count is null");
            }
            // A null adds nothing.
            if amount.is_null(texts, row) {
                continue;
            }
            let read = fixed.or_else(|| {
                text.clear();
                amount.write(texts, row, &mut text);
                Amount::read(&text, counter.is_float())
            });
            let read = read.and_then(|amount| if is_gone { amount.negative() } else { Some(amount) });
            let amount = read.ok_or("the amount is not a number that can be added")?;
            if count == self.additions.len() {
                self.additions.push(Addition { name: Vec::new(), amount, ttl_ms: 0, owner: 0 });
            }
            let addition = &mut self.additions[count];
            (addition.amount, addition.ttl_ms) = (amount, command.ttl_ms);
            addition.owner =
                place.owner(texts, row).map_or(0, |owner| xxh3_64(owner.split.as_bytes()).cast_signed());
            addition.name.clear();
            CounterName::write(*counter, |out| command.key.write(texts, row, out), &mut addition.name);
            field.write(texts, row, &mut addition.name);
            count += 1;
        }
        Ok(count)
    }

    /// Adds a row to each counter, or to none: it comes again after somebody has corrected it.
    ///
    /// **Errors**: why it cannot.
    fn add(&mut self, texts: &RowTexts, row: (usize, bool)) -> Result<(), &'static str> {
        let count = self.read_row(texts, row)?;
        let additions = &self.additions[..count];
        // A single one is looked up only once.
        for addition in additions.iter().filter(|_| count > 1) {
            self.totals.get(addition.name.as_slice()).map(|known| known.plus(addition)).transpose()?;
        }
        for addition in additions {
            let name = addition.name.as_slice();
            match self.totals.get_mut(name) {
                // There was room a moment ago, unless two commands count in one place.
                Some(known) => *known = known.plus(addition)?,
                None => {
                    let empty = Total::new(addition.amount.zero(), 0, addition.ttl_ms);
                    let first = Total { owner: addition.owner, ..empty }.plus(addition)?;
                    self.name_bytes += name.len();
                    self.totals.insert(name.into(), first);
                }
            }
        }
        Ok(())
    }

    /// Whether the next checkpoint needs all totals. Without an answer nobody knows.
    async fn lacks_something(&mut self) -> Result<Option<bool>> {
        let now = self.clock.monotonic();
        if now < self.note_after {
            return Ok(None);
        }
        let calls = [redis::cmd("HGET").arg(self.origin.home()).arg("lacks").take(), redis::cmd("INFO")];
        // The first try may only find that the connection is gone.
        for _ in 0..2 {
            if let Ok(mut answers) = self.link.try_ask(&calls).await? {
                let info: String = crate::writer::read(answers.pop().unwrap_or(redis::Value::Nil))?;
                let note: Option<String> = crate::writer::read(crate::writer::one(answers)?)?;
                let before = std::mem::replace(&mut self.evicted_keys, evicted_keys(&info)?);
                let may_be_evicted =
                    before != self.evicted_keys && self.commands.iter().any(|command| command.ttl_ms > 0);
                return Ok(Some(may_be_evicted || note.as_deref() != Some("0")));
            }
        }
        self.note_after = now + NOTE_AGAIN;
        Ok(None)
    }

    /// When the keys with a time to live expire. All that was counted in one of them lives as long as its
    /// youngest counter.
    fn ends(&self) -> ByName<i64> {
        let mut ends: ByName<i64> = ByName::default();
        for (bytes, known) in self.totals.iter().filter(|(_, known)| known.ttl_ms > 0) {
            let Some(name) = CounterName::read(bytes) else { continue };
            match ends.get_mut(name.key) {
                Some(end) => *end = known.end_ms().max(*end),
                None => _ = ends.insert(name.key.into(), known.end_ms()),
            }
        }
        ends
    }

    /// Takes what has changed since the last checkpoint, or all, and forgets what has expired. A counter
    /// whose key has expired meanwhile begins anew with what has come since the last checkpoint.
    fn take_increments(&mut self, is_whole: bool, now_ms: i64) -> Vec<Increment> {
        let ends = self.ends();
        let (mut increments, mut expired) = (Vec::new(), Vec::new());
        for (bytes, known) in &mut self.totals {
            let Some(name) = CounterName::read(bytes) else { continue };
            let has_changed = known.difference != known.difference.zero();
            let is_over = known.ttl_ms > 0 && ends.get(name.key).is_some_and(|end| *end < now_ms);
            if has_changed {
                known.touched_ms = now_ms;
                if is_over {
                    (known.before, known.total) = (known.total.zero(), known.difference);
                }
            }
            if has_changed || is_whole || is_over {
                let total = if is_over && !has_changed { String::new() } else { known.total.text() };
                if total.is_empty() {
                    expired.push(bytes.clone());
                }
                increments.push(Increment {
                    command: name.counter.command().to_owned(),
                    key: name.key.to_vec(),
                    field: name.field.to_vec(),
                    ttl_ms: known.ttl_ms,
                    before: known.before.text(),
                    total,
                    difference: known.difference.text(),
                });
            }
            (known.before, known.difference) = (known.total, known.difference.zero());
        }
        for name in expired {
            self.name_bytes -= name.len();
            self.totals.remove(&name);
        }
        increments
    }

    fn table(&self) -> Result<StateTable> {
        let whole = |amount| if let Amount::Whole(number) = amount { Some(number) } else { None };
        let float = |amount| if let Amount::Float(number) = amount { Some(number) } else { None };
        let totals = || self.totals.values();
        let names: ArrayRef = Arc::new(BinaryArray::from_iter_values(self.totals.keys()));
        let wholes: Int64Array = totals().map(|known| whole(known.total)).collect();
        let floats: Float64Array = totals().map(|known| float(known.total)).collect();
        let touched: Int64Array = totals().map(|known| Some(known.touched_ms)).collect();
        let ttls: Int64Array = totals().map(|known| Some(known.ttl_ms.cast_signed())).collect();
        let mut columns: Vec<(&str, ArrayRef)> = vec![
            ("counter", names),
            ("whole", Arc::new(wholes)),
            ("float", Arc::new(floats)),
            ("touched-ms", Arc::new(touched)),
            ("ttl-ms", Arc::new(ttls)),
        ];
        if totals().any(|known| known.owner != 0) {
            columns.push((OWNERS, Arc::new(Int64Array::from_iter_values(totals().map(|known| known.owner)))));
        }
        Ok(StateTable::shared(TABLE.0, TABLE.1, columns)?)
    }

    fn restore(&mut self, table: &StateTable) -> Result<()> {
        if (table.name.as_str(), table.version) != TABLE {
            let message = format!(
                "the table '{}' of version {} is not known: start the job with the version of Weir that has \
                 written it, or without the savepoint",
                table.name, table.version
            );
            return Err(OperatorError::user("sink-state", message));
        }
        for batch in &table.batches {
            let names = batch.column(0).as_binary::<i32>();
            let (touched, ttls) =
                (batch.column(3).as_primitive::<Int64Type>(), batch.column(4).as_primitive::<Int64Type>());
            let wholes = batch.column(1).as_primitive::<Int64Type>();
            let floats = batch.column(2).as_primitive::<Float64Type>();
            let owners = batch.column_by_name(OWNERS).map(|owners| owners.as_primitive::<Int64Type>());
            for row in 0..batch.num_rows() {
                let total = match wholes.is_null(row) {
                    true => Amount::Float(floats.value(row)),
                    false => Amount::Whole(wholes.value(row)),
                };
                let known = Total::new(total, touched.value(row), ttls.value(row).cast_unsigned());
                let known = Total { owner: owners.map_or(0, |owners| owners.value(row)), ..known };
                self.name_bytes += names.value(row).len();
                self.totals.insert(names.value(row).into(), known);
            }
        }
        Ok(())
    }
}

#[async_trait]
impl SinkWriter for CounterWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        let texts = RowTexts::new(&batch.records, &self.used, Vec::new())?;
        let changes = batch.changes();
        let mut bad = Vec::new();
        for row in 0..batch.num_rows() {
            let change = changes.and_then(|changes| ChangeKind::from_i8(changes.value(row)));
            let is_gone = change.is_some_and(|change| !change.is_addition());
            // A row that was taken back was refused when it came.
            if let Some(problem) = self.add(&texts, (row, is_gone)).err().filter(|_| !is_gone) {
                bad.push(self.json.bad(&batch, row, problem.to_owned())?);
            }
        }
        self.count_memory();
        Ok(bad)
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput> {
        // No checkpoint follows the end, so it has all totals: its publisher may be the first to find out.
        let is_whole = cut == SinkCut::End || self.lacks_something().await?.unwrap_or(false);
        let increments = self.take_increments(is_whole, self.clock.wall_unix_us() / 1000);
        let (mut pieces, mut piece) = (Vec::new(), Vec::new());
        for increment in increments {
            increment.write(&mut piece);
            if piece.len() >= PIECE_BYTES {
                pieces.push(self.log.append(std::mem::take(&mut piece).into()).await?);
            }
        }
        if !piece.is_empty() {
            pieces.push(self.log.append(piece.into()).await?);
        }
        self.count_memory();
        let item = PreparedItem { description: self.origin.describe(is_whole), pieces };
        let values = vec![self.origin.describe(false)];
        Ok(PreparedOutput { items: vec![item], values, tables: vec![self.table()?] })
    }

    async fn abort(&mut self) {}
}

/// How many keys the server has evicted, by its answer to `INFO`.
///
/// **Errors**: it may evict keys that do not expire.
fn evicted_keys(info: &str) -> Result<u64> {
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let has_limit = field("maxmemory") != Some("0");
    if let Some(policy) = field("maxmemory_policy").filter(|of| has_limit && of.starts_with("allkeys")) {
        let message = format!(
            "Redis removes any key when its memory is used up ({policy}), so counters would become wrong: \
             set its maxmemory-policy to noeviction or a volatile one, and start from the last checkpoint"
        );
        return Err(OperatorError::user(REFUSED, message));
    }
    Ok(field("evicted_keys").and_then(|count| count.parse().ok()).unwrap_or_default())
}

/// The name of a counter: its command, the length of its key, its key, its field.
struct CounterName<'n> {
    counter: Counter,
    key: &'n [u8],
    field: &'n [u8],
}

/// The commands in the order of their numbers in checkpoints.
const COUNTERS: [Counter; 5] = [
    Counter::Value { is_float: false },
    Counter::Value { is_float: true },
    Counter::Field { is_float: false },
    Counter::Field { is_float: true },
    Counter::Score,
];

impl<'n> CounterName<'n> {
    /// Writes what comes before the field.
    fn write(counter: Counter, key: impl FnOnce(&mut Vec<u8>), out: &mut Vec<u8>) {
        let number = COUNTERS.iter().position(|known| *known == counter).unwrap_or_default();
        out.extend_from_slice(&[number as u8, 0, 0, 0, 0]);
        key(out);
        let length = u32::try_from(out.len() - 5).unwrap_or(u32::MAX);
        out[1..5].copy_from_slice(&length.to_le_bytes());
    }

    fn read(bytes: &'n [u8]) -> Option<CounterName<'n>> {
        let (head, rest) = bytes.split_at_checked(5)?;
        let length = u32::from_le_bytes(head[1..].try_into().ok()?) as usize;
        let (key, field) = rest.split_at_checked(length)?;
        Some(CounterName { counter: *COUNTERS.get(usize::from(head[0]))?, key, field })
    }
}

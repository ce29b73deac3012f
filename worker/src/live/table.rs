//! The rows of one subtask of a live sink (pure). Each key has a place, which keeps its row in Arrow's row
//! format: writing is a copy, and only rows that somebody asks for become text. Each change gives its place
//! the next version, so a reader finds what is new by the last version that it has seen.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{Array, ArrayRef, Float32Array, Int64Array};
use arrow_row::{RowConverter, SortField};
use arrow_schema::{DataType, Schema};
use hashbrown::HashTable;
use weir_connector_api::text::{TextColumn, TimeStyle};
use weir_connector_api::{OperatorError, Result, StateTable};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::key_group::KeyGroupRange;
use weir_core::key_hash::hash_columns;
use weir_core::{Batch, ChangeKind, EventTime, KeyGroup, Present};
use weir_proto::v1;
use xxhash_rust::xxh3::xxh3_128;

use super::settings::LiveSettings;
use crate::results::value;

/// Statuses beyond this number share the last name.
const STATUSES_MAX: usize = 32;
const OTHER_STATUS: &str = "(other)";
const STATUS_CHARS_MAX: usize = 64;
/// No upload is five years old. A row that is this far behind its key's comes from a clock that was reset or
/// has rolled over, and would otherwise stay hidden with all that follow it.
const LAG_US_MAX: i64 = 5 * 365 * 86_400 * 1_000_000;
/// What a place takes besides its row and key, with its entry in the index.
const PLACE_BYTES: usize = size_of::<Place>() + 40;
/// The name and version of the table in checkpoints: when each key came, how often its row is there, and the
/// columns of the input.
const STATE: (&str, u32) = ("rows", 1);

#[derive(Debug, Default)]
struct Place {
    /// The hash of the key, so wide that no two keys share it.
    id: u128,
    version: u64,
    /// How often the row is there. Only tables without a key count beyond 1; 0 is a free place.
    count: u32,
    status: u8,
    position: [f32; 2],
    /// The event times of the row, and of the newest row with a fix, which gave the position.
    row_time: Option<i64>,
    position_time: Option<i64>,
    added_at_unix_us: i64,
    /// The key in lower case, for searches.
    key: Box<str>,
    row: Vec<u8>,
}

impl Place {
    fn bytes(&self) -> usize {
        PLACE_BYTES + self.key.len() + self.row.capacity()
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct LiveTable {
    settings: LiveSettings,
    /// The index in the input, the name and the type of each column.
    columns: Vec<(usize, String, DataType)>,
    rows: RowConverter,
    keys: RowConverter,
    places: Vec<Place>,
    index: HashTable<u32>,
    free: Vec<u32>,
    status_names: Vec<String>,
    version: u64,
    bytes: usize,
    bytes_max: usize,
    evicted_count: u64,
    rows_without_fix: u64,
}

impl LiveTable {
    pub(super) fn new(settings: LiveSettings, input: &Schema, bytes_max: usize) -> Result<LiveTable> {
        let shown = input.fields().iter().enumerate().filter(|(_, field)| field.name() != CHANGE_COLUMN);
        let columns: Vec<_> =
            shown.map(|(at, field)| (at, field.name().clone(), field.data_type().clone())).collect();
        let field = |at: usize| SortField::new(input.field(at).data_type().clone());
        Ok(LiveTable {
            rows: RowConverter::new(columns.iter().map(|(at, ..)| field(*at)).collect())?,
            keys: RowConverter::new(settings.key.iter().map(|at| field(*at)).collect())?,
            settings,
            columns,
            places: Vec::new(),
            index: HashTable::new(),
            free: Vec::new(),
            status_names: vec![String::new()],
            version: 0,
            bytes: 0,
            bytes_max,
            evicted_count: 0,
            rows_without_fix: 0,
        })
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn evicted_count(&self) -> u64 {
        self.evicted_count
    }

    pub(super) fn rows_without_fix(&self) -> u64 {
        self.rows_without_fix
    }

    /// Applies the rows of a batch.
    pub(super) fn write(&mut self, batch: &Batch, now_unix_us: i64) -> Result<()> {
        let kind = |row| batch.changes().and_then(|kinds| ChangeKind::from_i8(kinds.value(row)));
        self.apply(batch.records.columns(), |row| {
            Some((kind(row).unwrap_or(ChangeKind::Insert), now_unix_us, 1))
        })
    }

    /// `change` says what a row does, when it came, and how often it counts; `None` leaves it out.
    fn apply(
        &mut self,
        input: &[ArrayRef],
        change: impl Fn(usize) -> Option<(ChangeKind, i64, u32)>,
    ) -> Result<()> {
        let shown: Vec<ArrayRef> = self.columns.iter().map(|(at, ..)| input[*at].clone()).collect();
        let key: Vec<ArrayRef> = self.settings.key.iter().map(|at| input[*at].clone()).collect();
        let rows = self.rows.convert_columns(&shown)?;
        let keys = (!key.is_empty()).then(|| self.keys.convert_columns(&key)).transpose()?;
        let texts = (if key.is_empty() { &shown } else { &key }).iter().map(TextColumn::new);
        let texts = texts.collect::<Result<Vec<_>, _>>()?;
        let degrees = |at: &usize| arrow_cast::cast(&input[*at], &DataType::Float32);
        let degrees = self.settings.position.iter().flatten().map(degrees).collect::<Result<Vec<_>, _>>()?;
        let degrees: Vec<&Float32Array> = degrees.iter().map(|of| of.as_primitive::<Float32Type>()).collect();
        let statuses = self.settings.status.map(|at| input[at].as_string::<i32>());
        let times = self.settings.time.map(|at| input[at].as_primitive::<TimestampMicrosecondType>());
        // They are freed after the batch, so that a key whose row is replaced keeps its place in the order.
        let mut retracted = Vec::new();
        for (at, row) in rows.iter().enumerate() {
            let Some((kind, added_at_unix_us, count)) = change(at) else { continue };
            let id = xxh3_128(keys.as_ref().map_or(row, |keys| keys.row(at)).data());
            let known = self.index.find(id as u64, |place| self.places[*place as usize].id == id).copied();
            if !kind.is_addition() {
                // The new row of a key may overtake the retraction of its old one.
                let is_by_key = kind == ChangeKind::Delete && !self.settings.has_other_key;
                let is_meant = |of: &u32| is_by_key || self.places[*of as usize].row == row.data();
                if let Some(known) = known.filter(is_meant) {
                    let place = &mut self.places[known as usize];
                    place.count = place.count.saturating_sub(1);
                    retracted.push(known);
                }
                continue;
            }
            let known = known.unwrap_or_else(|| self.add(id, key_text(&texts, at), added_at_unix_us));
            let time = times.filter(|all| all.is_valid(at)).map(|all| all.value(at));
            self.set_position(known, position(&degrees, at), time, added_at_unix_us);
            if !replaces(time, self.places[known as usize].row_time, added_at_unix_us) {
                continue;
            }
            let status = statuses.filter(|all| all.is_valid(at)).map_or(0, |all| self.status(all.value(at)));
            let place = &mut self.places[known as usize];
            self.version += 1;
            self.bytes -= place.bytes();
            place.row.clear();
            place.row.extend_from_slice(row.data());
            self.bytes += place.bytes();
            place.count = if keys.is_some() { 1 } else { place.count.saturating_add(count) };
            place.version = self.version;
            place.status = status;
            place.row_time = time;
        }
        for place in retracted {
            if self.places[place as usize].count == 0 {
                self.remove(place);
            }
        }
        self.evict();
        Ok(())
    }

    /// Moves a point, unless the row is older than its position or has no fix. Trackers report 0/0 then.
    fn set_position(&mut self, at: u32, position: [f32; 2], time: Option<i64>, now_unix_us: i64) {
        let place = &mut self.places[at as usize];
        if position == [0.0; 2] {
            self.rows_without_fix += 1;
        } else if self.settings.position.is_some() && replaces(time, place.position_time, now_unix_us) {
            self.version += 1;
            place.version = self.version;
            place.position = position;
            place.position_time = time;
        }
    }

    fn add(&mut self, id: u128, key: Box<str>, added_at_unix_us: i64) -> u32 {
        let at = self.free.pop().unwrap_or_else(|| {
            self.places.push(Place::default());
            self.places.len() as u32 - 1
        });
        self.places[at as usize] =
            Place { id, key, added_at_unix_us, position: [f32::NAN; 2], ..Place::default() };
        self.bytes += self.places[at as usize].bytes();
        self.index.insert_unique(id as u64, at, |place| self.places[*place as usize].id as u64);
        at
    }

    fn remove(&mut self, at: u32) {
        let place = &mut self.places[at as usize];
        let Ok(entry) = self.index.find_entry(place.id as u64, |other| *other == at) else { return };
        entry.remove();
        self.version += 1;
        self.bytes -= place.bytes();
        *place = Place { id: place.id, version: self.version, position: [f32::NAN; 2], ..Place::default() };
        self.free.push(at);
    }

    /// Removes the rows that were written longest ago. It makes room for a sixteenth more, so that the search
    /// for them is rare.
    fn evict(&mut self) {
        let limits = [self.settings.rows_max, self.bytes_max];
        if self.index.len() <= limits[0] && self.bytes <= limits[1] {
            return;
        }
        let [rows_max, bytes_max] = limits.map(|limit| limit - limit / 16);
        let mut oldest: Vec<_> =
            self.index.iter().map(|at| (self.places[*at as usize].version, *at)).collect();
        oldest.sort_unstable();
        for (_, at) in oldest {
            if self.index.len() <= rows_max && self.bytes <= bytes_max {
                break;
            }
            self.remove(at);
            self.evicted_count += 1;
        }
    }

    fn status(&mut self, name: &str) -> u8 {
        let name = name.char_indices().nth(STATUS_CHARS_MAX).map_or(name, |(end, _)| &name[..end]);
        let known = self.status_names.iter().position(|known| known == name);
        known.unwrap_or_else(|| {
            match self.status_names.len() + 1 {
                count if count < STATUSES_MAX => self.status_names.push(name.to_owned()),
                STATUSES_MAX => self.status_names.push(OTHER_STATUS.to_owned()),
                _ => {}
            }
            self.status_names.len() - 1
        }) as u8
    }

    /// The places that have changed after version `seen`, which becomes the newest one.
    pub(super) fn positions(&self, seen: &mut u64) -> v1::PositionPage {
        let mut page = v1::PositionPage { status_names: self.status_names.clone(), ..Default::default() };
        let after = std::mem::replace(seen, self.version);
        if after == self.version {
            return page;
        }
        for (at, place) in (0..).zip(&self.places).filter(|(_, place)| place.version > after) {
            page.places.push(at);
            page.ids.push(place.id as u64);
            page.latitudes.push(place.position[0]);
            page.longitudes.push(place.position[1]);
            page.statuses.push(place.status);
        }
        page
    }

    /// The rows that a request asks for, within a number of bytes.
    pub(super) fn find(&self, request: &v1::GetLiveRowsRequest, bytes_max: usize) -> Result<v1::LiveRows> {
        let search = request.search.to_lowercase();
        let is_hidden: Vec<bool> =
            self.status_names.iter().map(|of| request.hidden_statuses.contains(of)).collect();
        let is_in_view = |[latitude, longitude]: [f32; 2]| match request.bounds[..] {
            [south, west, north, east] => {
                (south..=north).contains(&latitude) && (west..=east).contains(&longitude)
            }
            _ => true,
        };
        let is_meant = |place: &&Place| {
            place.count > 0
                && request.id.is_none_or(|id| id == place.id as u64)
                && !is_hidden[usize::from(place.status)]
                && is_in_view(place.position)
                && (search.is_empty() || place.key.contains(&search))
        };
        let mut found: Vec<&Place> = self.places.iter().filter(is_meant).collect();
        let match_count = found.iter().map(|place| u64::from(place.count)).sum();
        let (limit, order) =
            (request.limit as usize, |of: &&Place| (std::cmp::Reverse(of.added_at_unix_us), of.id as u64));
        if limit < found.len() {
            found.select_nth_unstable_by_key(limit, order);
            found.truncate(limit);
        }
        found.sort_unstable_by_key(order);
        let mut bytes = 0;
        let found =
            found.into_iter().flat_map(|place| std::iter::repeat_n(place, place.count as usize)).take(limit);
        let found: Vec<&Place> = found
            .take_while(|place| {
                bytes += place.row.len();
                bytes <= bytes_max
            })
            .collect();
        let texts = self.decode(&found)?.iter().map(TextColumn::new).collect::<Result<Vec<_>, _>>()?;
        let row = |(at, place): (usize, &&Place)| v1::LiveRow {
            id: place.id as u64,
            added_at_unix_us: place.added_at_unix_us,
            values: texts.iter().map(|column| value(column, at)).collect(),
        };
        let columns = self.columns.iter().map(|(_, name, _)| name.clone()).collect();
        Ok(v1::LiveRows { columns, rows: found.iter().enumerate().map(row).collect(), match_count })
    }

    fn decode(&self, places: &[&Place]) -> Result<Vec<ArrayRef>> {
        let parser = self.rows.parser();
        Ok(self.rows.convert_rows(places.iter().map(|place| parser.parse(&place.row)))?)
    }

    /// The rows for a checkpoint. A map saves none: they are many, and the next reports bring them back.
    pub(super) fn save(&self) -> Result<Option<StateTable>> {
        if self.settings.position.is_some() || self.index.is_empty() {
            return Ok(None);
        }
        let mut places: Vec<&Place> = self.places.iter().filter(|place| place.count > 0).collect();
        places.sort_unstable_by_key(|place| place.version);
        let numbers =
            |number: fn(&&Place) -> i64| Arc::new(Int64Array::from_iter_values(places.iter().map(number)));
        let mut columns: Vec<(&str, ArrayRef)> = vec![
            ("$added_at_unix_us", numbers(|of| of.added_at_unix_us)),
            ("$count", numbers(|of| of.count.into())),
        ];
        columns.extend(self.columns.iter().map(|(_, name, _)| name.as_str()).zip(self.decode(&places)?));
        Ok(Some(StateTable::shared(STATE.0, STATE.1, columns)?))
    }

    /// Takes those of the saved rows that belong to these key groups. A job that was changed to show other
    /// columns begins with an empty table.
    pub(super) fn restore(
        &mut self,
        saved: &RecordBatch,
        own: KeyGroupRange,
        key_group_count: u32,
    ) -> Result<()> {
        let fields =
            saved.schema_ref().fields().iter().skip(2).map(|field| (field.name(), field.data_type()));
        let number =
            |at| saved.columns().get(at).and_then(|of: &ArrayRef| of.as_primitive_opt::<Int64Type>());
        let is_same = fields.eq(self.columns.iter().map(|(_, name, of)| (name, of)));
        let Some((added, counts)) = number(0).zip(number(1)).filter(|_| is_same) else {
            tracing::warn!("a live sink begins empty: its checkpoint has rows with other columns");
            return Ok(());
        };
        // The column of the changes is not read, so any other may stand in its place.
        let mut input = vec![saved.column(0).clone(); self.columns.len() + 1];
        self.columns
            .iter()
            .zip(&saved.columns()[2..])
            .for_each(|((at, ..), column)| input[*at] = column.clone());
        let (key, mut hashes) = (self.settings.key.iter().map(|at| input[*at].clone()), Vec::new());
        hash_columns(&key.collect::<Vec<_>>(), &mut hashes)
            .map_err(|error| OperatorError::internal("a planned key has no hash").because(error))?;
        self.apply(&input, |row| {
            let is_own =
                hashes.get(row).is_none_or(|hash| own.contains(KeyGroup::of(*hash, key_group_count)));
            is_own.then(|| (ChangeKind::Insert, added.value(row), counts.value(row).max(1) as u32))
        })
    }
}

/// Whether a row of one event time replaces that of another. Of equal times, or without times, the last wins.
fn replaces(new: Option<i64>, shown: Option<i64>, now_unix_us: i64) -> bool {
    // No row is late here: people also watch replays.
    let present = Present::new(EventTime::SANE_MIN, now_unix_us);
    new.zip(shown).is_none_or(|(new, shown)| {
        new >= shown || present.displaces(new, shown) || shown.saturating_sub(new) > LAG_US_MAX
    })
}

/// With blanks around each value, so that a search can ask for a whole one.
fn key_text(columns: &[TextColumn], row: usize) -> Box<str> {
    let mut text = vec![b' '];
    for column in columns {
        column.write(row, TimeStyle::Rfc3339, &mut text);
        text.push(b' ');
    }
    String::from_utf8_lossy(&text).to_lowercase().into()
}

/// NaN for a row that has no place on earth.
fn position(degrees: &[&Float32Array], row: usize) -> [f32; 2] {
    let within = |at: usize, bound: f32| {
        degrees
            .get(at)
            .filter(|all| all.is_valid(row))
            .map(|all| all.value(row))
            .filter(|of| of.abs() <= bound)
    };
    within(0, 90.0).zip(within(1, 180.0)).map_or([f32::NAN; 2], Into::into)
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;

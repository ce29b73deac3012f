//! Settings of the operators that take updating input and keep results up to date: `group_aggregate`,
//! `top_n`, `upsert_by_key` and `final_rows`, and which changes they emit (pure). The planner and the
//! operators both read them.

use arrow_schema::Schema;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::key_hash::is_key_type;
use weir_core::{Changes, Inserts, RowKeys, Settings};

use crate::call::aggregate::FUNCTIONS;
use crate::descriptor::{columns, state_ttl};

/// Long enough to fold thousands of changes of a hot key, and too short for a person to notice.
const FLUSH_INTERVAL_US: i64 = 100_000;

/// The setting by which an operator emits each change of a key, instead of merging those that come together.
pub const EVERY_CHANGE: &str = "every_change";
/// The kinds that take [`EVERY_CHANGE`].
pub const MERGING_KINDS: [&str; 5] = ["group_aggregate", "join", "last_by_key", "top_n", "upsert_by_key"];

/// When folded changes leave, and when keys are forgotten. **Units**: microseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct Folding {
    /// How long a change may wait for others of its key, by the clock.
    pub flush_interval: i64,
    /// How long after its last row the state of a key is kept, in event time; for ever when absent.
    pub state_ttl: Option<i64>,
    /// Whether a row is taken back before another replaces it, so that nobody behind has to remember it.
    pub retracts: bool,
    /// How far behind the watermark a row is late; no row is when absent.
    pub late_after: Option<i64>,
}

impl Folding {
    fn read(settings: &Settings<'_>) -> Self {
        let retracts = settings.choice("changes", &["upserts", "full"]) == Some("full");
        let flush_interval = flush_interval(settings);
        Folding { flush_interval, state_ttl: state_ttl(settings), retracts, late_after: None }
    }

    /// As [`Folding::read`], for an operator that can find rows late.
    fn read_with_late_rows(settings: &Settings<'_>) -> Self {
        let late_after = settings.duration("late_after").map(|time| time.as_micros() as i64);
        let folding = Folding { late_after, ..Folding::read(settings) };
        if late_after.is_some() && folding.state_ttl <= late_after {
            let reason = "keeps rows from starting an expired key again, so it needs a longer state_ttl";
            settings.problem("late_after", reason);
        }
        folding
    }

    /// The changes of rows with these keys. A key that was forgotten begins anew, while its last row is still
    /// downstream.
    fn changes(&self, keys: RowKeys) -> Changes {
        match (self.retracts, self.state_ttl) {
            (false, None) => Changes::Upsert { keys, inserts: Inserts::New },
            (false, Some(_)) => Changes::Upsert { keys, inserts: Inserts::MayReplace },
            (true, None) => Changes::Full { keys },
            (true, Some(_)) => Changes::Full { keys: RowKeys::default() },
        }
    }
}

fn flush_interval(settings: &Settings<'_>) -> i64 {
    settings.duration("flush_interval").map_or(FLUSH_INTERVAL_US, |interval| interval.as_micros() as i64)
}

/// Settings of `group_aggregate`.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupAggregate {
    /// Key columns; none for one result.
    pub key: Vec<String>,
    /// Aggregate calls with names; none for the distinct keys.
    pub aggregates: Vec<String>,
    /// Whether an input without rows has a result too. Only without a key.
    pub emit_empty: bool,
    /// When changes leave and keys are forgotten.
    pub folding: Folding,
}

impl GroupAggregate {
    pub(crate) fn read(settings: &Settings<'_>) -> Self {
        settings.allow(FUNCTIONS);
        let group = GroupAggregate {
            key: columns(settings, "key", false),
            aggregates: columns(settings, "aggregates", false),
            emit_empty: settings.boolean("emit_empty").unwrap_or(false),
            folding: Folding::read_with_late_rows(settings),
        };
        if group.key.is_empty() && group.aggregates.is_empty() {
            settings.problem("aggregates", "without a key at least one aggregate is needed");
        }
        if group.emit_empty && (!group.key.is_empty() || group.folding.state_ttl.is_some()) {
            settings.problem(
                "emit_empty",
                "is for one result that is never forgotten: leave out key and state_ttl",
            );
        }
        group
    }

    /// The changes that it emits.
    pub(crate) fn changes(&self, input: &Changes) -> Changes {
        if self.aggregates.is_empty() && *input == Changes::Append {
            return Changes::Append;
        }
        self.folding.changes(RowKeys::one(&self.key))
    }
}

/// How rows are numbered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rank {
    /// 1, 2, 3, also where rows tie.
    RowNumber,
    /// Rows that tie share a rank, and the next ranks are skipped: 1, 1, 3.
    Rank,
    /// Rows that tie share a rank, and none is skipped: 1, 1, 2.
    DenseRank,
}

impl Rank {
    pub(crate) fn read(settings: &Settings<'_>) -> Option<Self> {
        settings.choice("rank", &["row_number", "rank", "dense_rank"]).map(|word| match word {
            "rank" => Rank::Rank,
            "dense_rank" => Rank::DenseRank,
            _ => Rank::RowNumber,
        })
    }

    /// Its name in a job.
    pub fn name(self) -> &'static str {
        match self {
            Rank::RowNumber => "row_number",
            Rank::Rank => "rank",
            Rank::DenseRank => "dense_rank",
        }
    }
}

/// Which of two rows that tie is in front.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ties {
    /// The one that came first.
    First,
    /// The one that came last.
    Last,
}

/// Settings of `top_n`.
#[derive(Clone, Debug, PartialEq)]
pub struct TopN {
    /// Columns within which rows are ranked; none for one ranking.
    pub partition: Vec<String>,
    /// Orderings: `column`, `column DESC NULLS FIRST`; none for the order of arrival.
    pub order_by: Vec<String>,
    /// How many ranks are in the result.
    pub limit: i64,
    /// How many ranks before them are left out.
    pub offset: i64,
    /// How rows are numbered.
    pub rank: Rank,
    /// Name of a column with the rank from 1; none when absent.
    pub rank_column: Option<String>,
    /// Which of two rows that tie is in front; whichever costs least when absent.
    pub ties: Option<Ties>,
    /// When changes leave and partitions are forgotten.
    pub folding: Folding,
}

impl TopN {
    pub(crate) fn read(settings: &Settings<'_>) -> Self {
        let ties = |word: &str| if word == "last" { Ties::Last } else { Ties::First };
        TopN {
            partition: columns(settings, "partition", false),
            order_by: columns(settings, "order_by", false),
            limit: settings.integer("limit", 0..=i64::MAX).unwrap_or(1),
            offset: settings.integer("offset", 0..=i64::MAX).unwrap_or(0),
            rank: Rank::read(settings).unwrap_or(Rank::RowNumber),
            rank_column: settings.text("rank_column"),
            ties: settings.choice("ties", &["first", "last"]).map(ties),
            folding: Folding::read_with_late_rows(settings),
        }
    }

    /// The last rank that is in the result.
    pub fn end(&self) -> i64 {
        self.offset.saturating_add(self.limit)
    }

    /// Whether its rows say which place they have, so that each can replace the one in that place.
    pub fn is_upsert(&self) -> bool {
        self.rank == Rank::RowNumber && (self.limit == 1 || self.rank_column.is_some())
    }

    /// The changes that it emits.
    pub(crate) fn changes(&self, input: &Changes) -> Changes {
        if self.is_upsert() {
            let rank = self.rank_column.iter().filter(|_| self.limit != 1);
            let keys = RowKeys(vec![self.partition.iter().chain(rank).cloned().collect()]);
            return self.folding.changes(keys);
        }
        // The rows of a forgotten partition are never taken back, so their keys may come twice.
        match crate::changes::of_key_by(input, &self.partition) {
            Changes::Full { keys } if self.folding.state_ttl.is_none() => Changes::Full { keys },
            _ => Changes::Full { keys: RowKeys::default() },
        }
    }
}

/// What happens when different rows have the same key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnConflict {
    /// The job fails.
    Error,
    /// The one that came first counts.
    First,
    /// The one that came last counts.
    Newest,
}

/// Settings of `upsert_by_key`.
#[derive(Clone, Debug, PartialEq)]
pub struct UpsertByKey {
    /// The key of the upserts.
    pub key: Vec<String>,
    /// What happens when different rows have the same key.
    pub on_conflict: OnConflict,
    /// When changes leave and keys are forgotten.
    pub folding: Folding,
}

impl UpsertByKey {
    pub(crate) fn read(settings: &Settings<'_>) -> Self {
        let on_conflict = match settings.choice("on_conflict", &["error", "first", "newest"]) {
            Some("first") => OnConflict::First,
            Some("newest") => OnConflict::Newest,
            _ => OnConflict::Error,
        };
        UpsertByKey { key: columns(settings, "key", false), on_conflict, folding: Folding::read(settings) }
    }

    /// Upserts of the newest current row of each key, which is never forgotten.
    pub(crate) fn newest(key: &[String]) -> Self {
        let folding =
            Folding { flush_interval: FLUSH_INTERVAL_US, state_ttl: None, retracts: false, late_after: None };
        UpsertByKey { key: key.to_vec(), on_conflict: OnConflict::Newest, folding }
    }

    /// The ranking that has the same result.
    pub fn as_top_n(&self) -> TopN {
        TopN {
            partition: self.key.clone(),
            order_by: Vec::new(),
            limit: 1,
            offset: 0,
            rank: Rank::RowNumber,
            rank_column: None,
            ties: Some(if self.on_conflict == OnConflict::First { Ties::First } else { Ties::Last }),
            folding: self.folding.clone(),
        }
    }
}

/// Settings of `final_rows`.
#[derive(Clone, Debug, PartialEq)]
pub struct FinalRows {
    /// Orderings of the result; none for any order.
    pub order_by: Vec<String>,
}

impl FinalRows {
    pub(crate) fn read(settings: &Settings<'_>) -> Self {
        FinalRows { order_by: columns(settings, "order_by", false) }
    }

    /// The columns by which rows are spread over subtasks: all that can be keys, or none if rows are sorted.
    pub fn key(&self, input: &Schema) -> Vec<String> {
        let fields = input.fields().iter().filter(|_| self.order_by.is_empty());
        let keys = fields.filter(|field| field.name() != CHANGE_COLUMN && is_key_type(field.data_type()));
        keys.map(|field| field.name().clone()).collect()
    }
}

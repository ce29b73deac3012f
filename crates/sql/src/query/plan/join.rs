//! Joins: which conditions go to a side, which are the key, and which operator the others call for. Equal
//! windows make a window join, two bounds on time an interval join; what is left keeps both sides for ever.

use super::{Bound, Condition, Facts, NodeId, Op, Plan, Ranking, Renewal, Test, Time};
use crate::problem::Result;
use crate::query::formula::{all_of, column_of, formula, free_name, named, number, truth};
use crate::scalar::{self, Scalar};
use crate::sql_type::SqlType;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::query) enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
    /// The left rows that have a partner.
    Semi,
    /// The left rows that have none.
    Anti,
}

/// The columns of its two inputs have different names.
#[derive(Clone, PartialEq, Debug)]
pub(in crate::query) struct Join {
    pub(in crate::query) kind: JoinKind,
    pub(in crate::query) conditions: Vec<Condition>,
    pub(in crate::query) method: Method,
    /// The indexes of the conditions that the method sees to.
    pub(in crate::query) implied: Vec<usize>,
    /// Of the left and the right side of a regular join.
    pub(in crate::query) ttl_us: [Option<i64>; 2],
}

/// Pairs are of the left and the right side.
#[derive(Clone, PartialEq, Debug)]
pub(in crate::query) enum Method {
    Regular,
    Window {
        starts: [String; 2],
        ends: [String; 2],
    },
    /// The right time is from `lower_us` to `upper_us` after the left one. The side `clock` gives the clock.
    Interval {
        times: [String; 2],
        lower_us: i64,
        upper_us: i64,
        clock: usize,
    },
    /// The right side has the versions of the rows that `key` identifies.
    Temporal {
        times: [String; 2],
        key: Vec<String>,
        wait: Option<Wait>,
        /// Whether the left rows are signed changes, which come at any time after the watermark.
        is_of_changes: bool,
        /// How far behind the watermark such changes are still joined, if a hint limits that. The TTL of the
        /// session does not: a row of any age can be live, and its retraction must not be lost.
        history_us: Option<i64>,
    },
}

/// How long a temporal join waits for versions that do not come.
#[derive(Clone, PartialEq, Debug)]
pub(in crate::query) struct Wait {
    pub(in crate::query) max_us: i64,
    /// The column that says whether a row has stopped waiting.
    pub(in crate::query) flag: String,
}

/// Two values of one type that must be equal.
pub(in crate::query) struct Key {
    pub(in crate::query) values: [Scalar; 2],
    pub(in crate::query) matches_nulls: bool,
}

impl JoinKind {
    pub(in crate::query) fn name(self) -> &'static str {
        match self {
            JoinKind::Inner => "inner",
            JoinKind::Left => "left",
            JoinKind::Right => "right",
            JoinKind::Full => "full",
            JoinKind::Semi => "semi",
            JoinKind::Anti => "anti",
        }
    }

    /// Whether a result may have nulls in the place of the left (0) or the right (1) side.
    pub(in crate::query) fn may_lack(self, side: usize) -> bool {
        self == JoinKind::Full || self == [JoinKind::Right, JoinKind::Left][side]
    }

    /// Whether a row of this side without a partner gives a result.
    pub(in crate::query) fn preserves(self, side: usize) -> bool {
        self.may_lack(1 - side) || (self, side) == (JoinKind::Anti, 0)
    }

    /// The kind that is left if the results that lack the left side, or the right one, are dropped.
    fn without(self, is_dropped: [bool; 2]) -> JoinKind {
        match [0, 1].map(|side| self.may_lack(side) && !is_dropped[side]) {
            _ if !self.gives_right() => self,
            [false, false] => JoinKind::Inner,
            [false, true] => JoinKind::Left,
            [true, false] => JoinKind::Right,
            [true, true] => JoinKind::Full,
        }
    }

    pub(super) fn gives_right(self) -> bool {
        !matches!(self, JoinKind::Semi | JoinKind::Anti)
    }
}

impl Join {
    pub(in crate::query) fn new(
        kind: JoinKind,
        conditions: Vec<Condition>,
        ttl_us: [Option<i64>; 2],
    ) -> Self {
        Join { kind, conditions, method: Method::Regular, implied: Vec::new(), ttl_us }
    }

    /// The key, and the conditions that neither it nor the method sees to.
    pub(in crate::query) fn split(&self, left: &Facts, zone: &str) -> (Vec<Key>, Vec<Scalar>) {
        let (mut keys, mut rest): (Vec<Key>, _) = (Vec::new(), Vec::new());
        for (_, condition) in
            self.conditions.iter().enumerate().filter(|(index, _)| !self.implied.contains(index))
        {
            let fits = |key: &Key| match (&self.method, key.values[1].as_column()) {
                (Method::Regular, _) => true,
                _ if key.matches_nulls => false,
                (Method::Temporal { key: versioned_by, .. }, column) => {
                    versioned_by.iter().any(|name| Some(name.as_str()) == column)
                        && keys.iter().all(|other| other.values[1].as_column() != column)
                }
                _ => true,
            };
            let keeps_right = matches!(self.method, Method::Temporal { .. });
            match key_of(condition, left, keeps_right, zone).filter(fits) {
                Some(key) => keys.push(key),
                None => rest.push(condition.holds.clone()),
            }
        }
        (keys, rest)
    }

    pub(super) fn swap_clock(&mut self) {
        if let Method::Interval { clock, .. } = &mut self.method {
            *clock = 1 - *clock;
        }
    }

    pub(super) fn facts(&self, left: &Facts, right: &Facts) -> Facts {
        let mut facts = Facts { is_bounded: left.is_bounded && right.is_bounded, ..Facts::default() };
        for (side, input) in
            [left, right].into_iter().enumerate().take(1 + usize::from(self.kind.gives_right()))
        {
            let mut own = match &self.method {
                _ if self.kind.may_lack(side) => input.clone().without_time(),
                Method::Window { ends, .. } => input.clocked_by(&ends[side], 1),
                Method::Interval { times, clock, .. } => {
                    let mut own = input.clocked_by(&times[side], 0);
                    own.times.values_mut().filter(|_| side != *clock).for_each(|time| *time = Time::Rival);
                    own
                }
                Method::Temporal { times, .. } if side == 0 => input.clocked_by(&times[0], 0),
                Method::Temporal { .. } | Method::Regular => input.clone().without_time(),
            };
            // Only a column that was an event time can become the clock.
            own.times.retain(|name, time| {
                *time != Time::Rival || input.times.get(name) != Some(&Time::Processing)
            });
            own.columns.iter_mut().for_each(|column| column.is_nullable |= self.kind.may_lack(side));
            facts.columns.extend(own.columns);
            facts.times.extend(own.times);
            facts.bounds.extend(own.bounds);
        }
        if let Method::Temporal { wait: Some(wait), .. } = &self.method {
            facts.columns.push(column_of(&wait.flag, &truth()));
        }
        let takes_back = !matches!(self.kind, JoinKind::Inner | JoinKind::Semi) || right.is_updating;
        if left.is_updating || (self.method == Method::Regular && takes_back) {
            facts.updating()
        } else {
            facts
        }
    }
}

/// The condition as a key, if it is an equality of the two sides.
fn key_of(condition: &Condition, left: &Facts, keeps_right: bool, zone: &str) -> Option<Key> {
    let (left, test, right) = condition.equality(|name| left.has(name))?;
    Some(Key { values: key_values(left, right, keeps_right, zone)?, matches_nulls: test == Test::Same })
}

/// The two sides of an equality as values of one type, if that can be the type of a key.
pub(super) fn key_values(
    left: &Scalar,
    right: &Scalar,
    keeps_right: bool,
    zone: &str,
) -> Option<[Scalar; 2]> {
    let read = |text: &Scalar, number: &SqlType| scalar::text_beside_number(text.clone(), number, zone).ok();
    let (left, right) = match (&left.sql_type, &right.sql_type) {
        // Several texts spell one number, so a number cannot be looked up among texts.
        (number, SqlType::String) if number.is_numeric() && keeps_right => return None,
        (number, SqlType::String) if number.is_numeric() => (left.clone(), read(right, number)?),
        (SqlType::String, number) if number.is_numeric() => (read(left, number)?, right.clone()),
        _ => (left.clone(), right.clone()),
    };
    let common = scalar::common_type(&left.sql_type, &right.sql_type)?;
    if common == SqlType::Null || common.is_nested() {
        return None;
    }
    let cast = |value: &Scalar| scalar::cast(value.clone(), &common, zone).ok();
    let mut values = [cast(&left)?, cast(&right)?];
    if keeps_right && values[1].as_column().is_none() {
        // Versions are kept by the column as it is. A left value that its type cannot hold has no partner.
        let sql = format!("CASE WHEN TRY_CAST(_0 AS {0}) = _0 THEN TRY_CAST(_0 AS {0}) END", right.sql_type);
        values = [formula(&sql, &[&left], zone).ok()?, right];
    }
    Some(values)
}

impl Plan<'_> {
    /// Joins two nodes. The method is chosen here, unless it is temporal.
    pub(in crate::query) fn join(&mut self, mut inputs: [NodeId; 2], mut join: Join) -> Result<NodeId> {
        let is_temporal = matches!(join.method, Method::Temporal { .. });
        for side in [0, 1].into_iter().filter(|side| !join.kind.preserves(*side)) {
            // A filter before the versioning would bring back versions that have been replaced.
            let is_movable = |condition: &Condition| {
                self.reads_only(inputs[side], condition) && !(is_temporal && side == 1)
            };
            let (own, rest) = join.conditions.into_iter().partition(is_movable);
            join.conditions = rest;
            inputs[side] = self.filter(inputs[side], own)?;
        }
        if !is_temporal {
            let chosen = self.by_windows(inputs, &join).or_else(|| self.by_interval(inputs, &join));
            (join.method, join.implied) = chosen.unwrap_or((Method::Regular, Vec::new()));
        }
        if let Method::Interval { times, .. } | Method::Temporal { times, .. } = &join.method {
            inputs = [self.timed_by(inputs[0], &times[0])?, self.timed_by(inputs[1], &times[1])?];
        }
        let of_right = if join.kind.gives_right() { Renewal::Update } else { Renewal::Repeat };
        for (side, renewal) in [Renewal::Update, of_right].into_iter().enumerate() {
            if join.method == Method::Regular && join.ttl_us[side].is_some() {
                inputs[side] = self.renewed(inputs[side], renewal)?;
            }
        }
        self.add(Op::Join(join), inputs.to_vec())
    }

    fn reads_only(&self, node: NodeId, condition: &Condition) -> bool {
        let read = condition.holds.columns();
        !read.is_empty() && read.into_iter().all(|name| self.facts(node).has(name))
    }

    /// The join with the condition of a filter after it, if that gives the same rows.
    pub(super) fn absorb_in_join(
        &mut self,
        node: NodeId,
        join: &Join,
        condition: &Condition,
    ) -> Result<Option<NodeId>> {
        let (mut inputs, mut join) = ([self.nodes[node].inputs[0], self.nodes[node].inputs[1]], join.clone());
        let side = [0, 1].into_iter().find(|side| self.reads_only(inputs[*side], condition));
        let is_versioned = side == Some(1) && matches!(join.method, Method::Temporal { .. });
        let is_input = |name: &str| inputs.iter().any(|input| self.facts(*input).has(name));
        let reads_inputs = condition.holds.columns().into_iter().all(is_input);
        let is_shared = self.shared.contains(&node);
        if !is_shared {
            let is_dropped = inputs.map(|input| condition.rejects_nulls(|name| self.facts(input).has(name)));
            join.kind = join.kind.without(is_dropped);
        }
        // The join of a view is copied only for a condition that may give it a key or a bound, or that limits
        // a rank below it.
        let may_help = join.method == Method::Regular && condition.comparison.is_some();
        match side {
            Some(side) if join.kind.may_lack(side) || is_versioned => return Ok(None),
            Some(side) if is_shared => match self.absorb(inputs[side], condition)? {
                Some(input) => inputs[side] = input,
                None => return Ok(None),
            },
            Some(side) => inputs[side] = self.filter(inputs[side], vec![condition.clone()])?,
            None if (is_shared && !may_help) || !reads_inputs => return Ok(None),
            None if join.kind == JoinKind::Inner => join.conditions.push(condition.clone()),
            None => return Ok(None),
        }
        let joined = self.join(inputs, join)?;
        if is_shared {
            self.share(joined);
        }
        Ok(Some(joined))
    }

    fn by_windows(&self, inputs: [NodeId; 2], join: &Join) -> Option<(Method, Vec<usize>)> {
        let [left, right] = inputs.map(|input| self.facts(input));
        let find = |bound: Bound| {
            join.conditions.iter().enumerate().find_map(|(index, condition)| {
                let (own, _, other) = condition.equality(|name| left.has(name))?;
                let (own, other) = (own.as_column()?, other.as_column()?);
                let found = left.bounds.get(own).filter(|found| found.0 == bound)?;
                (right.bounds.get(other) == Some(found)).then(|| (index, [own.to_owned(), other.to_owned()]))
            })
        };
        let ((first, starts), (second, ends)) = (find(Bound::Start)?, find(Bound::End)?);
        let has_clock = |facts: &Facts, end: &String| matches!(facts.times.get(end), Some(Time::Event(_)));
        let have_clocks = has_clock(left, &ends[0]) && has_clock(right, &ends[1]);
        have_clocks.then(|| (Method::Window { starts, ends }, vec![first, second]))
    }

    fn by_interval(&self, inputs: [NodeId; 2], join: &Join) -> Option<(Method, Vec<usize>)> {
        let [left, right] = inputs.map(|input| self.facts(input));
        let kind_of = |facts: &Facts, name: &str| {
            let is_instant = matches!(facts.value(name)?.sql_type, SqlType::TimestampLtz(_));
            Some((*facts.times.get(name)? == Time::Processing, is_instant))
        };
        // Each comparison of two time attributes: its index, their names, its lower and its upper bound.
        let mut found = Vec::new();
        for (index, condition) in join.conditions.iter().enumerate() {
            let Some((own, test, other)) = condition.between(|name| left.has(name)) else { continue };
            let (Some(own_time), Some(other_time)) = (own.column(), other.column()) else { continue };
            if kind_of(left, own_time).is_none_or(|kind| Some(kind) != kind_of(right, other_time)) {
                continue;
            }
            let distance = own.shift.checked_sub(other.shift)?;
            let (lower, upper) = match test {
                Test::Equal | Test::Same => (Some(distance), Some(distance)),
                Test::AtMost => (Some(distance), None),
                Test::Less => (distance.checked_add(1), None),
                Test::AtLeast => (None, Some(distance)),
                Test::Greater => (None, distance.checked_sub(1)),
            };
            found.push((index, [own_time, other_time], lower, upper));
        }
        found.iter().find_map(|(_, times, ..)| {
            let same = || found.iter().filter(|other| other.1 == *times);
            let (lower_us, upper_us) =
                (same().filter_map(|one| one.2).max()?, same().filter_map(|one| one.3).min()?);
            let clock = usize::from(join.kind == JoinKind::Right);
            // Bounds that nothing fits stay conditions too.
            let implied = same().map(|one| one.0).filter(|_| lower_us <= upper_us).collect();
            let upper_us = upper_us.max(lower_us);
            Some((Method::Interval { times: times.map(str::to_owned), lower_us, upper_us, clock }, implied))
        })
    }

    /// Joins each row with the version of the right side that is valid at the time in its column `time`.
    pub(in crate::query) fn temporal_join(
        &mut self,
        [left, right]: [NodeId; 2],
        time: &str,
        mut join: Join,
        wait: Option<Wait>,
        history_us: Option<i64>,
    ) -> Result<NodeId> {
        let mut flat = self.flatten_as_of(right)?;
        let (versions, key, version_time) = self.versions(flat.base)?;
        if let Op::Rank(rank) = &self.nodes[flat.base].op {
            let first = |scalar: &Scalar| scalar.substitute(|name| (name == rank.column).then(|| number(1)));
            flat.values.values_mut().for_each(|value| *value = first(value));
            flat.conditions.iter_mut().for_each(|condition| *condition = condition.map(first));
        }
        let is_instant = |value: &Scalar| matches!(value.sql_type, SqlType::TimestampLtz(_));
        if self.facts(left).value(time).is_some_and(|time| is_instant(&time) != is_instant(&version_time)) {
            return Err(self
                .problem("one event time is a TIMESTAMP and the other a TIMESTAMP_LTZ; declare both alike"));
        }
        let declared: Vec<String> = key.iter().map(|value| value.text().replace('"', "")).collect();
        let mut items: super::Items = flat.values.into_iter().collect();
        let mut name_of = |value: &Scalar| match items.iter().find(|(_, own)| own.pieces == value.pieces) {
            Some((name, _)) => name.clone(),
            None => {
                let name = free_name("version", |name| {
                    self.facts(left).has(name) || items.iter().any(|i| i.0 == name)
                });
                items.push((name.clone(), value.clone()));
                name
            }
        };
        let (key, version_time): (Vec<String>, _) =
            (key.iter().map(&mut name_of).collect(), name_of(&version_time));
        if !flat.conditions.is_empty() {
            let is_visible = all_of(flat.conditions.iter().map(|condition| &condition.holds));
            join.conditions.push(Condition::plain(named(&name_of(&is_visible), &is_visible)));
        }
        let times = [time.to_owned(), version_time];
        let is_of_changes = self.facts(left).updates_at_any_time();
        let history_us = history_us.filter(|_| is_of_changes);
        join.method =
            Method::Temporal { times: times.clone(), key: key.clone(), wait, is_of_changes, history_us };
        if join.split(self.facts(left), self.zone).0.len() < key.len() {
            let reason =
                format!("ON must compare the whole key of the versions with '=': {}", declared.join(", "));
            return Err(self.problem(reason));
        }
        let right = self.project(versions, items)?;
        if is_of_changes {
            self.join_changes([left, right], &times, join)
        } else {
            self.join([left, right], join)
        }
    }

    /// The temporal join of rows that update. A version may come between a row and its retraction, so the
    /// retraction gets what the row has found, even if that was nothing. Only then can rows be left out.
    fn join_changes(
        &mut self,
        [left, right]: [NodeId; 2],
        times: &[String; 2],
        join: Join,
    ) -> Result<NodeId> {
        let (signed, sign) = self.signed(left, &times[0])?;
        let compared = join.conditions.iter().flat_map(|condition| condition.holds.columns());
        let own = compared.filter(|name| self.facts(left).has(name));
        let reads = own.chain([times[0].as_str()]).map(str::to_owned).collect();
        let is_inner = join.kind == JoinKind::Inner;
        let joined = self.join([signed, right], Join { kind: JoinKind::Left, ..join })?;
        let added = self.facts(joined).names().filter(|name| !self.facts(signed).has(name));
        let found = added.map(str::to_owned).collect();
        let sign = sign.as_column().unwrap_or_default().to_owned();
        let changes = self.add(Op::Unsigned { sign, reads, found }, vec![joined])?;
        let Some(version_time) = self.facts(changes).value(&times[1]).filter(|_| is_inner) else {
            return Ok(changes);
        };
        let has_version = formula("_0 IS NOT NULL", &[&version_time], self.zone)?;
        self.filter(changes, vec![Condition::plain(has_version)])
    }

    /// All versions of the rows of a node, with their key and their time.
    fn versions(&self, node: NodeId) -> Result<(NodeId, Vec<Scalar>, Scalar)> {
        let (facts, inputs) = (self.facts(node), &self.nodes[node].inputs);
        let found = match &self.nodes[node].op {
            Op::Scan { table, .. } => self.catalog.tables.get(table).and_then(|table| {
                let key: Vec<Scalar> =
                    table.primary_key.iter().filter_map(|name| facts.value(name)).collect();
                let time = facts.value(&table.watermark.as_ref()?.column)?;
                (!key.is_empty()).then_some((node, key, time))
            }),
            Op::Rank(rank) => match rank.ranking(self.facts(inputs[0])) {
                Ranking::Last(time) if self.facts(inputs[0]).times.get(time) != Some(&Time::Processing) => {
                    facts.value(time).map(|time| (inputs[0], rank.partition.clone(), time))
                }
                // The first row of a key is its only version.
                Ranking::First(time) if facts.times.get(time) != Some(&Time::Processing) => {
                    facts.value(time).map(|time| (node, rank.partition.clone(), time))
                }
                _ => None,
            },
            _ => None,
        };
        found.ok_or_else(|| {
            self.problem(
                "FOR SYSTEM_TIME AS OF needs a table with a PRIMARY KEY and a WATERMARK, or a view of \
                 the newest rows by ROW_NUMBER() OVER (PARTITION BY key ORDER BY event_time DESC) = 1",
            )
        })
    }
}

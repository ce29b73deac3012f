//! Temporal joins, sessions and ordered aggregates over the changelog `c`, against naive models. Its updates
//! keep the time of their row or move it either way, and jobs restart at other parallelisms.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::ChangeKind;

use crate::dice::Dice;
use crate::tables::{CHANGELOG, Needs, Row, Tables};
use crate::{job, variable};

/// Of sessions and windows. **Units**: seconds.
const GAP: i64 = 2;
const SIZE: i64 = 6;

const VERSIONS: &str = "CREATE VIEW versions AS SELECT * FROM t1
    QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) = 1;";
const CALLS: &str = "COUNT(*), SUM(v), FIRST_VALUE(v), LAST_VALUE(v), LISTAGG(CAST(v AS STRING), 'x')";

fn seeds() -> std::ops::Range<u64> {
    0..variable("WEIR_DIFFERENTIAL_SEEDS", weir_testkit::quick_or_long(25, 1000))
}

/// Most rows are changes. `v` follows from the time, so that the order of rows with one time does not matter.
fn draw(seed: u64, needs: Needs) -> Tables {
    let mut dice = Dice::new(seed).fork();
    let mut tables = Tables::draw(&mut dice, Needs { is_unsplit: true, ..needs });
    let mut times = BTreeMap::new();
    for arrival in &mut tables.arrivals {
        let Some(row) = &mut arrival.row else { continue };
        if arrival.table == 0 {
            (arrival.table, row.numbers[0]) = (CHANGELOG, Some(dice.between(0, 6)));
        }
        if row.kind == ChangeKind::Delete {
            continue;
        }
        if arrival.table == CHANGELOG {
            let before = times.get(&row.numbers[0]).copied().unwrap_or(row.ts);
            row.ts = dice.pick(&[row.ts, row.ts, row.ts - 2, row.ts - 5, before, before]);
            times.insert(row.numbers[0], row.ts);
        }
        row.numbers[1] = (arrival.table != CHANGELOG || !dice.one_in(5)).then_some(row.ts + 100);
    }
    // `c` has got the rows of `t0`, so it ends last.
    tables.arrivals.sort_by_key(|arrival| arrival.table == CHANGELOG && arrival.row.is_none());
    tables.set_marks();
    tables
}

/// One record of `c`: the row that it takes back, the one that it adds, and the watermark before it.
type Record<'a> = (Option<&'a Row>, Option<&'a Row>, i64);

/// The records of `c`, and the rows that they leave.
fn records(tables: &Tables) -> (Vec<Record<'_>>, Vec<&Row>) {
    let (mut records, mut live) = (Vec::new(), BTreeMap::new());
    for arrival in tables.arrivals.iter().filter(|arrival| arrival.table == CHANGELOG) {
        let Some(row) = &arrival.row else { continue };
        let added = Some(row).filter(|row| row.kind != ChangeKind::Delete);
        records.push((live.remove(&row.numbers[0]), added, arrival.marks[CHANGELOG]));
        live.extend(added.map(|row| (row.numbers[0], row)));
    }
    (records, live.into_values().collect())
}

fn word(value: Option<i64>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

fn run(seed: u64, tables: &Tables, query: &str) -> Vec<String> {
    let found = job::run(&(tables.declarations() + VERSIONS + query), tables, Dice::new(seed));
    found.unwrap_or_else(|why| panic!("seed {seed}: {why}\n{query}\n{tables}"))
}

fn check(seed: u64, tables: &Tables, query: &str, mut expected: Vec<String>) {
    expected.sort();
    assert_eq!(run(seed, tables, query), expected, "seed {seed}: {query}\n{tables}");
}

#[test]
fn rows_of_a_changelog_meet_the_version_of_their_time() {
    for seed in seeds() {
        let tables = draw(seed, Needs { is_punctual: true, ..Needs::default() });
        let versions =
            || tables.arrivals.iter().filter(|one| one.table == 1).filter_map(|one| one.row.as_ref());
        let version_of = |row: &Row| {
            let of_key =
                versions().filter(|version| version.numbers[0].is_some_and(|k| Some(k) == row.numbers[2]));
            of_key.filter(|version| version.ts <= row.ts).filter_map(|version| version.numbers[1]).max()
        };
        let is_inner = seed % 2 == 0;
        let result = |row: &Row| {
            let version = version_of(row).filter(|version| version % 4 != 0);
            (version.is_some() || !is_inner).then(|| format!("{} {}", word(row.numbers[1]), word(version)))
        };
        let query = format!(
            "{} SELECT c.v, r.v FROM c {} JOIN versions FOR SYSTEM_TIME AS OF c.ts r
            ON c.w = r.k AND r.v % 4 <> 0",
            // Many rows are older than this when they change.
            if seed % 3 == 0 { "SET 'table.exec.state.ttl' = '1 s';" } else { "" },
            if is_inner { "" } else { "LEFT" }
        );
        check(seed, &tables, &query, records(&tables).1.into_iter().filter_map(result).collect());
    }
}

/// Which version a row gets depends on timing here. The ledgers refuse a retraction with another one.
#[test]
fn retraction_has_the_version_of_its_row_although_a_late_one_has_come() {
    for seed in seeds() {
        let tables = draw(seed, Needs { is_in_lockstep: true, ..Needs::default() });
        let query = "SELECT c.k, r.v FROM c LEFT JOIN versions FOR SYSTEM_TIME AS OF c.ts r ON c.w = r.k";
        let found = run(seed, &tables, query);
        let keys = Vec::from_iter(found.iter().filter_map(|row| row.split(' ').next()));
        let expected = Vec::from_iter(records(&tables).1.iter().map(|row| word(row.numbers[0])));
        assert_eq!(keys, expected, "seed {seed}\n{tables}");
    }
}

/// The time, `w` and `v` of a row.
type Values = (i64, Option<i64>, Option<i64>);

fn values(row: &Row) -> Values {
    (row.ts, row.numbers[2], row.numbers[1])
}

/// The rows that are left of changes, in the order of time. `true` adds a row.
fn live_rows(changes: &[(bool, Values)]) -> Vec<Values> {
    let mut rows = Vec::from_iter(changes.iter().filter(|change| change.0).map(|change| change.1));
    for (_, gone) in changes.iter().filter(|change| !change.0) {
        if let Some(at) = rows.iter().position(|row| row == gone) {
            rows.remove(at);
        }
    }
    rows.sort_unstable();
    rows
}

/// The result of a window with [`CALLS`].
fn result(rows: &[Values], start: i64, end: i64) -> String {
    let values = Vec::from_iter(rows.iter().filter_map(|row| row.2));
    let numbers =
        [values.iter().copied().reduce(|sum, v| sum + v), values.first().copied(), values.last().copied()];
    let list = Vec::from_iter(values.iter().map(i64::to_string)).join("x");
    let list = if list.is_empty() { "-" } else { &list };
    format!("{} {start} {end} {} {} {list}", word(rows[0].1), rows.len(), numbers.map(word).join(" "))
}

fn grouped(window: &str) -> String {
    format!("SELECT w, window_start, window_end, {CALLS} FROM {window} GROUP BY w, window_start, window_end")
}

#[test]
fn ordered_aggregates_have_the_rows_that_were_live_at_the_end_of_their_window() {
    for seed in seeds() {
        let tables = draw(seed, Needs { is_in_lockstep: true, ..Needs::default() });
        let slide = if seed % 2 == 0 { SIZE } else { SIZE / 2 };
        let mut windows = BTreeMap::<_, Vec<_>>::new();
        for (gone, added, mark) in records(&tables).0 {
            for (is_added, row) in
                gone.map(|row| (false, row)).into_iter().chain(added.map(|row| (true, row)))
            {
                let starts = (row.ts - SIZE + 1..=row.ts).filter(|start| start % slide == 0);
                for start in starts.filter(|start| start + SIZE > mark) {
                    windows.entry((start, row.numbers[2])).or_default().push((is_added, values(row)));
                }
            }
        }
        let live = windows.iter().map(|((start, _), changes)| (*start, live_rows(changes)));
        let expected =
            live.filter(|(_, rows)| !rows.is_empty()).map(|(start, rows)| result(&rows, start, start + SIZE));
        let window =
            format!("HOP(TABLE c, DESCRIPTOR(ts), INTERVAL '{slide}' SECOND, INTERVAL '{SIZE}' SECOND)");
        check(seed, &tables, &grouped(&window), expected.collect());
    }
}

/// The changes of each session of changes. `None` if the cut of a batch decides whether one is late.
fn sessions_of_changes(tables: &Tables) -> Option<Vec<Vec<(bool, Values)>>> {
    let (mut open, mut closed) = (Vec::<Vec<(bool, Values)>>::new(), Vec::new());
    for (gone, added, mark) in records(tables).0 {
        closed.extend(open.extract_if(.., |changes| changes.iter().all(|(_, row)| row.0 + GAP <= mark)));
        let mut late: Option<Values> = None;
        for (is_added, row) in gone.map(|row| (false, row)).into_iter().chain(added.map(|row| (true, row))) {
            let row = values(row);
            let is_near = |other: &Values| other.1 == row.1 && (other.0 - row.0).abs() <= GAP;
            let near = open.extract_if(.., |changes| changes.iter().any(|(_, other)| is_near(other)));
            let mut changes = Vec::from_iter(near.flatten());
            if changes.is_empty() && row.0 + GAP <= mark {
                late = Some(row);
                continue;
            }
            if late.as_ref().is_some_and(is_near) {
                return None;
            }
            changes.push((is_added, row));
            open.push(changes);
        }
    }
    Some([closed, open].concat())
}

#[test]
fn sessions_split_where_rows_are_taken_back() {
    let mut splits = 0;
    for seed in seeds() {
        let tables = draw(seed, Needs { is_in_lockstep: true, ..Needs::default() });
        let Some(of_changes) = sessions_of_changes(&tables) else { continue };
        let mut expected = Vec::new();
        for rows in of_changes.iter().map(|changes| live_rows(changes)) {
            let sessions = Vec::from_iter(rows.chunk_by(|before, row| row.0 - before.0 <= GAP));
            splits += sessions.len().saturating_sub(1);
            expected
                .extend(sessions.iter().map(|rows| result(rows, rows[0].0, rows[rows.len() - 1].0 + GAP)));
        }
        let window = format!("SESSION(TABLE c PARTITION BY w, DESCRIPTOR(ts), INTERVAL '{GAP}' SECOND)");
        check(seed, &tables, &grouped(&window), expected);
    }
    assert!(splits > 0, "no session has split, so the seeds prove little");
}

/// The ledgers refuse a retraction with other random bytes than its row had.
#[test]
fn rows_of_a_changelog_are_taken_back_with_the_values_that_they_drew() {
    for seed in seeds().step_by(3) {
        let tables = draw(seed, Needs::default());
        let (name, column) = if seed % 2 == 0 { ("k", 0) } else { ("w", 2) };
        let expected = records(&tables).1.into_iter().map(|row| format!("{} 36", word(row.numbers[column])));
        check(seed, &tables, &format!("SELECT {name}, CHAR_LENGTH(UUID()) FROM c"), expected.collect());
    }
}

#[test]
fn no_two_rows_draw_the_same_id_across_restarts() {
    for seed in seeds() {
        let tables = draw(seed, Needs::default());
        let ids = "SELECT UUID() AS a, UUID() AS b FROM c";
        let query = format!("SELECT id FROM ({ids} UNION ALL {ids}), UNNEST(ARRAY[a, b]) AS u (id)");
        let distinct = BTreeSet::from_iter(run(seed, &tables, &query));
        assert_eq!(distinct.len(), 4 * records(&tables).1.len(), "seed {seed}\n{tables}");
    }
}

/// A `SET` with the path of the savepoint is enough to move every call to another line.
#[test]
fn kept_random_values_are_restored_into_a_script_with_another_layout() {
    let tables = draw(0, Needs::default()).declarations();
    let script = format!("{tables} SELECT MAX(UUID()), MIN(RAND()) FROM c WHERE RAND() < 0.5");
    let moved = format!("-- A note.\n{}", script.replace(", MIN", ",  MIN"));
    assert_eq!(job::last_refusals(&[script, moved]).concat(), "");
}

#[test]
fn restore_needs_the_same_kept_values_and_no_longer_history() {
    let tables = draw(0, Needs::default()).declarations();
    let script = |ttl: &str, columns: &str| {
        format!(
            "{tables} {VERSIONS} SELECT /*+ STATE_TTL('r' = '{ttl}') */ {columns}, UUID()
            FROM c JOIN versions FOR SYSTEM_TIME AS OF c.ts r ON c.w = r.k"
        )
    };
    let refusals = |ttl, columns| job::last_refusals(&[script("2 h", "r.v"), script(ttl, columns)]).concat();
    assert_eq!(refusals("2 h", "r.v"), "");
    for (found, reason) in
        [(refusals("3 h", "r.v"), "history"), (refusals("2 h", "r.v, c.s"), "kept results")]
    {
        assert!(found.contains(reason), "{found}");
    }
}

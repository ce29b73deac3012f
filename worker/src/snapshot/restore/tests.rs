//! Tests how sections of keyed rows become requests, and that all their rows come in order.

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array};
use weir_checkpoint::state_object::SectionHeader;
use weir_checkpoint::{MemoryCheckpoints, StateObjectWriter};

use super::*;
use crate::snapshot::packed;
use crate::snapshot::unread::KeyedRestore;

/// Enough for a section to be packed.
const ROWS: i64 = 2000;

/// An object with a section for each operator and table. Its rows count on from `first`, in two key groups.
fn object(path: &str, first: i64, owners: &[(&str, &str)]) -> (bytes::Bytes, Vec<KeyedSection>) {
    let mut writer = StateObjectWriter::new();
    for (start, (_, table)) in (first..).step_by(ROWS as usize).zip(owners) {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(start..start + ROWS));
        let groups = (0..ROWS as u32).map(|row| row % 2).collect();
        let rows = StateTable::keyed(*table, 1, groups, vec![("n", numbers)]).expect("one length");
        let mut payload = Vec::new();
        packed::write(&rows.batches[0], &mut payload).expect("plain rows");
        let table = (*table).to_owned();
        let header = SectionHeader { table, rows: ROWS as u64, first_key_group: 0, last_key_group: 1 };
        writer.append(header, &payload).expect("a section");
    }
    let (bytes, sections) = writer.finish(path);
    let keyed = |(section, (operator, table)): (SectionRef, &(&str, &str))| KeyedSection {
        operator: (*operator).into(),
        table: (*table).to_owned(),
        version: 1,
        section,
    };
    (bytes, sections.into_iter().zip(owners).map(keyed).collect())
}

fn reader(store: &MemoryCheckpoints, bytes: usize) -> SectionReader {
    let (range, fetches) = (KeyGroupRange { start: 1, end: 2 }, Fetches { count: 2, bytes });
    SectionReader { store: Arc::new(store.clone()), range, control: Handle::current(), fetches }
}

fn numbers(table: &StateTable) -> Vec<i64> {
    table
        .batches
        .iter()
        .flat_map(|rows| rows.column(1).as_primitive::<Int64Type>().values())
        .copied()
        .collect()
}

#[test]
fn only_tasks_with_much_memory_fetch_further_ahead() {
    let fetches = [(96 << 20, 1), (96 << 20, 8), (4 << 30, 64), (4 << 30, 4)].map(|(bytes, tasks)| {
        let Fetches { count, bytes } = fetches_for(bytes, tasks);
        (count, bytes >> 10)
    });
    assert_eq!(fetches, [(4, 768), (4, 96), (4, 512), (12, 2048)]);
}

#[test]
fn request_has_neighbours_of_one_table_up_to_its_size() {
    let counts = |sections: &[KeyedSection], bytes: usize| -> Vec<usize> {
        requests(sections, bytes).iter().map(Vec::len).collect()
    };
    let (_, mut five) = object("a", 0, &[("o", "t"); 5]);
    let two = (five[0].section.length + five[1].section.length) as usize;
    assert_eq!(counts(&five, usize::MAX), [5]);
    assert_eq!(counts(&five[..3], two), [2, 1]);
    assert_eq!(counts(&five[..2], two - 1), [1, 1]);
    assert_eq!(counts(&five, 0), [1; 5], "a section is never cut");
    five.remove(2);
    assert_eq!(counts(&five, usize::MAX), [2, 2], "nothing is read that is not needed");
    let (_, mixed) = object("a", 0, &[("o", "t"), ("o", "t"), ("o", "u"), ("p", "u")]);
    assert_eq!(counts(&mixed, usize::MAX), [2, 1, 1]);
}

#[tokio::test]
async fn own_rows_come_section_by_section_whatever_a_request_takes() {
    let (store, owners) = (MemoryCheckpoints::new(), [("o", "t"), ("o", "t"), ("o", "t"), ("p", "u")]);
    let mut sections = Vec::new();
    for (path, first) in [("a", 0), ("b", 4 * ROWS)] {
        let (bytes, own) = object(path, first, &owners);
        store.put_new(path, bytes).await.expect("stored");
        sections.extend(own);
    }
    for bytes in [0, 2 * sections[0].section.length as usize, usize::MAX] {
        let tables: Vec<_> = reader(&store, bytes).keyed_rows(&sections).try_collect().await.expect("whole");
        assert_eq!(tables.len(), sections.len());
        for ((operator, table), (first, keyed)) in tables.iter().zip((0..).zip(&sections)) {
            assert_eq!((operator, &table.name), (&keyed.operator, &keyed.table));
            assert_eq!(numbers(table), (first * ROWS + 1..(first + 1) * ROWS).step_by(2).collect::<Vec<_>>());
        }
    }
}

/// A checkpoint names the unread sections again: one that is counted wrongly is lost, or restored twice.
#[tokio::test]
async fn restore_goes_on_in_the_middle_of_a_request_and_after_one_that_has_failed() {
    let (store, (bytes, sections)) = (MemoryCheckpoints::new(), object("a", 0, &[("o", "t"); 4]));
    store.put_new("a", bytes.clone()).await.expect("stored");
    let (mut rows, mut firsts) = (KeyedRestore::new(sections, reader(&store, usize::MAX)), Vec::new());
    firsts.push(numbers(&rows.next().await.expect("whole").expect("one of four").1)[0]);
    rows.forget_fetched();
    store.damage("a", None);
    let error = rows.next().await.expect_err("the object is gone");
    assert_eq!((error.code, error.operator), ("checkpoint-not-found", Some("o".into())));
    assert_eq!(rows.unread().sections().len(), 3);
    store.damage("a", Some(bytes));
    while let Some((_, table)) = rows.next().await.expect("it is back") {
        firsts.push(numbers(&table)[0]);
    }
    assert_eq!(firsts, [0, 1, 2, 3].map(|section| section * ROWS + 1));
}

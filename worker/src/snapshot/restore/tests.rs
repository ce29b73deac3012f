//! Tests how sections of keyed rows become requests, and that all their rows come in order.

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array, StringArray};
use weir_checkpoint::state_object::SectionHeader;
use weir_checkpoint::{MemoryCheckpoints, StateObjectWriter};
use weir_state::packed;

use super::*;
use crate::snapshot::copies::CopiedStore;
use crate::snapshot::unread::KeyedRestore;

/// Enough for a section to be packed.
const ROWS: i64 = 2000;

/// An object with a section for each operator and table. Its rows count on from `first`, in two key groups.
fn object(path: &str, first: i64, owners: &[(&str, &str)]) -> (bytes::Bytes, Vec<KeyedSection>) {
    let mut writer = StateObjectWriter::new();
    for (start, (_, table)) in (first..).step_by(ROWS as usize).zip(owners) {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(start..start + ROWS));
        let groups = (0..ROWS as u32).map(|row| row % 2).collect();
        let texts: ArrayRef = Arc::new(StringArray::from(vec!["text"; ROWS as usize]));
        let columns = vec![("n", numbers), ("text", texts)];
        let rows = StateTable::keyed(table, 1, groups, columns).expect("one length");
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
        live: None,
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

async fn all_rows(reader: SectionReader, sections: &[KeyedSection]) -> Vec<(OperatorUid, StateTable)> {
    let tables = reader.keyed_rows(sections).map(|section| section?.unpack());
    tables.try_collect().await.expect("they are whole")
}

fn first_number(section: FetchedSection) -> i64 {
    numbers(&section.unpack().expect("it is whole").1)[0]
}

#[test]
fn only_tasks_with_much_memory_fetch_further_ahead() {
    let fetches = [(96 << 20, 1), (96 << 20, 8), (4 << 30, 64), (4 << 30, 4)].map(|(bytes, tasks)| {
        let Fetches { count, bytes } = fetches_for(bytes, tasks);
        (count, bytes >> 10)
    });
    assert_eq!(fetches, [(7, 1536), (4, 192), (6, 1024), (8, 8192)]);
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
        let tables = all_rows(reader(&store, bytes), &sections).await;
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
    firsts.push(first_number(rows.next().await.expect("whole").expect("one of four")));
    rows.forget_fetched();
    store.damage("a", None);
    let error = rows.next().await.map(drop).expect_err("the object is gone");
    assert_eq!((error.code, error.operator), ("checkpoint-not-found", Some("o".into())));
    assert_eq!(rows.unread().sections().len(), 3);
    store.damage("a", Some(bytes));
    while let Some(section) = rows.next().await.expect("it is back") {
        firsts.push(first_number(section));
    }
    assert_eq!(firsts, [0, 1, 2, 3].map(|section| section * ROWS + 1));
}

#[tokio::test]
async fn neighbours_are_one_read_of_the_store_and_their_rows_do_not_hold_on_to_it() {
    let (store, (bytes, sections)) = (MemoryCheckpoints::new(), object("a", 0, &[("o", "t"); 4]));
    store.put_new("a", bytes.clone()).await.expect("stored");
    let reader = SectionReader {
        store: Arc::new(CopiedStore::new(Arc::new(store.clone()), None, Arc::default())),
        range: KeyGroupRange { start: 0, end: 2 },
        ..reader(&store, usize::MAX)
    };
    let tables = all_rows(reader, &sections).await;
    assert_eq!((tables.len(), store.read_count()), (4, 1));
    for (_, table) in tables {
        let texts = table.batches[0].column(2).as_string::<i32>().value_data();
        assert!(!bytes.as_ptr_range().contains(&texts.as_ptr()));
    }
}

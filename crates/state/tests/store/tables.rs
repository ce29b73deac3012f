//! The contract of the database of a keyed table, and of its files.

use weir_state::store::table::{CHUNK_BYTES, KeyRange, TableFiles, TableStore};
use weir_state::{FOREVER, Result, StateError};

use super::*;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn value(expiry: i64, rest: &[u8]) -> Vec<u8> {
    [&expiry.to_le_bytes()[..], rest].concat()
}

fn ingest(table: &dyn TableStore, deleted: &[KeyRange], entries: &[(Vec<u8>, Vec<u8>)]) -> Result<()> {
    table.ingest(deleted, &mut |put| entries.iter().try_for_each(|(key, value)| put(key, value)))
}

fn scan(table: &dyn TableStore, range: &KeyRange, count: usize) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut found = Vec::new();
    table.scan(range, &mut |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        found.len() < count
    })?;
    Ok(found)
}

fn contents(table: &dyn TableStore) -> Result<Model> {
    Ok(scan(table, &(vec![]..vec![255; 9]), usize::MAX)?.into_iter().collect())
}

/// Uploads files and downloads them again.
fn copy(files: &dyn TableFiles, store: &dyn StateStore) -> Result<Box<dyn TableFiles>> {
    let mut copy = store.table_files();
    for (name, length) in files.list() {
        for index in 0..(length as usize).div_ceil(CHUNK_BYTES).max(1) {
            copy.append(&name, &files.chunk(&name, index)?)?;
        }
    }
    assert_eq!(copy.list(), files.list());
    Ok(copy)
}

/// Keys come twice and in any order, also within the deleted ranges, while compactions go on.
#[test]
fn tables_and_their_links_answer_like_a_map() -> Result<()> {
    let keys: Vec<Vec<u8>> = (0..16).map(|key| vec![key / 4 * 85, key % 4 * 85]).collect();
    for (name, store, _directory) in stores() {
        let (mut table, mut model, mut links) = (store.table_files().open()?, Model::new(), Vec::new());
        for round in 0..40u8 {
            let key = |draw: u8| keys[mix(u64::from(round) * 99 + u64::from(draw)) as usize % 16].clone();
            let deleted = Vec::from_iter((0..round % 3).map(|at| key(10 + at)..key(20 + at)));
            let entries = Vec::from_iter((0..round % 7).map(|at| (key(at), value(FOREVER, &[round, at]))));
            ingest(&*table, &deleted, &entries)?;
            model.retain(|key, _| !deleted.iter().any(|range| range.contains(key)));
            model.extend(entries);
            let (mut found, asked) = (Model::new(), Vec::from_iter(keys.iter().map(Vec::as_slice)));
            table.get(&asked, &mut |at, value| _ = found.insert(keys[at].clone(), value.to_vec()))?;
            assert_eq!(found, model, "{name}, round {round}");
            let range = key(30)..key(31);
            let within = found.into_iter().filter(|(key, _)| range.contains(key)).take(3);
            assert_eq!(scan(&*table, &range, 3)?, Vec::from_iter(within), "{name}, round {round}");
            if round % 5 == 4 {
                links.push((table.link()?, model.clone()));
            }
            if round == 20 {
                table = copy(&*table.link()?, &*store)?.open()?;
            }
        }
        drop(table);
        for (files, model) in links {
            assert_eq!(contents(&*copy(&*files, &*store)?.read()?)?, model, "{name}");
        }
    }
    Ok(())
}

#[test]
fn ingestion_that_fails_halfway_changes_nothing() -> Result<()> {
    for (name, store, _directory) in stores() {
        let (table, entries) = (store.table_files().open()?, [(vec![1, 1], value(FOREVER, &[]))]);
        ingest(&*table, &[], &entries)?;
        let failed = table.ingest(&[vec![0, 0]..vec![2, 0], vec![4, 0]..vec![5, 0]], &mut |put| {
            put(&[3, 3], &entries[0].1)?;
            put(&[2, 2], &entries[0].1)?;
            Err(StateError::KeyTwice)
        });
        assert!(matches!(failed, Err(StateError::KeyTwice)), "{name}");
        assert_eq!(contents(&*table)?, Model::from(entries), "{name}");
    }
    Ok(())
}

/// The entries of a large key mostly ascend, so no spill has keys between those of another.
#[test]
fn compactions_free_expired_entries_also_of_ascending_keys() -> Result<()> {
    for (name, store, _directory) in stores() {
        let table = store.table_files().open()?;
        ingest(&*table, &[], &[(vec![0, 1], value(9, &[])), (vec![0, 2], value(10, &[]))])?;
        let table = table.link()?.open()?;
        table.expire(10);
        let mut keys = (256..2000u16).map(|key| key.to_be_bytes().to_vec());
        let first = || scan(&*table, &(vec![0, 0]..vec![1, 0]), 9);
        while first()?.len() == 2 {
            let key = keys.next().unwrap_or_else(|| panic!("{name} keeps the expired entry"));
            ingest(&*table, &[], &[(key, value(FOREVER, &[]))])?;
        }
        assert_eq!(first()?, [(vec![0, 2], value(10, &[]))], "{name}");
    }
    Ok(())
}

#[test]
fn file_of_several_chunks_comes_back() -> Result<()> {
    let noise: Vec<[u8; 8]> = (0..CHUNK_BYTES as u64 / 7).map(|at| mix(at).to_le_bytes()).collect();
    let entries = [(vec![1, 1], value(FOREVER, noise.as_flattened()))];
    for (name, store, _directory) in stores() {
        let table = store.table_files().open()?;
        ingest(&*table, &[], &entries)?;
        let files = copy(&*table.link()?, &*store)?;
        assert!(files.list().iter().any(|(_, length)| *length > CHUNK_BYTES as u64), "{name}");
        assert!(contents(&*files.open()?)? == Model::from(entries.clone()), "{name}");
    }
    Ok(())
}

#[test]
fn files_with_other_names_are_refused() {
    for (name, store, _directory) in stores() {
        for file in ["OPTIONS-000007", "000004.log", "../1.sst", ".sst", ""] {
            let refused = store.table_files().append(file, &[1]);
            assert!(matches!(refused, Err(StateError::Incompatible { .. })), "{name}: {file}");
        }
    }
}

/// After a rescale from 1 to 4, the room of the other key groups is not worth an upload.
#[test]
fn cut_hides_rows_for_good_and_rewrites_no_file() -> Result<()> {
    let row = |group: u8, number: u32| {
        let noise = (0..32).flat_map(|word| mix(u64::from(number) * 32 + word).to_le_bytes());
        ([&[0, group][..], &number.to_be_bytes()].concat(), value(FOREVER, &Vec::from_iter(noise)))
    };
    let rows = Vec::from_iter((0..8000).map(|number| row((number / 2000) as u8, number)));
    for (name, store, _directory) in stores() {
        let table = store.table_files().open()?;
        ingest(&*table, &[], &rows)?;
        let before = table.link()?;
        let table = before.open()?;
        table.cut(&[vec![0, 0]..vec![0, 1], vec![0, 2]..vec![0, 4]])?;
        for _ in 0..60 {
            assert!(!table.reclaim(&(vec![0, 1]..vec![0, 2])), "{name}");
            std::thread::park_timeout(std::time::Duration::from_millis(5));
        }
        let after = table.link()?;
        let new = after.list().into_iter().filter(|file| !before.list().contains(file));
        assert!(new.map(|(_, length)| length).sum::<u64>() < 20_000, "{name}");
        // A later scale-down brings the key group back.
        let table = copy(&*after, &*store)?.open()?;
        ingest(&*table, &[], &[row(0, 7)])?;
        let expected = Model::from_iter(rows[2000..4000].iter().cloned().chain([row(0, 7)]));
        assert!(contents(&*table)? == expected, "{name}");
    }
    Ok(())
}

#[cfg(feature = "rocksdb")]
#[test]
fn cut_drops_files_of_other_key_groups_and_uncovers_no_older_row() -> Result<()> {
    let (_, store, _directory) = stores().pop().expect("the last is RocksDB");
    let table = store.table_files().open()?;
    let row = |group: u8, version: u8| (vec![0, group, 1], value(FOREVER, &[version]));
    ingest(&*table, &[], &[row(0, 1), row(1, 1)])?;
    // The step back begins a second file, which has only the other group.
    ingest(&*table, &[], &[row(0, 2), row(1, 2), row(1, 3)])?;
    let before = table.link()?;
    table.cut(std::slice::from_ref(&(vec![0, 1]..vec![0, 2])))?;
    let after = table.link()?.list();
    let is_dropped = |file: &&(String, u64)| file.0.ends_with(".sst") && !after.contains(file);
    assert_eq!(before.list().iter().filter(is_dropped).count(), 1);
    assert_eq!(contents(&*table)?, Model::from([row(0, 2)]));
    Ok(())
}

#[cfg(feature = "rocksdb")]
#[test]
fn quiet_table_frees_expired_rows_and_those_of_other_key_groups() -> Result<()> {
    let (_, store, _directory) = stores().pop().expect("the last is RocksDB");
    let row = |number: u32| {
        let key = [&[0, (number / 1000) as u8][..], &number.to_be_bytes()].concat();
        let noise = (0..32).flat_map(|word| mix(u64::from(number) * 32 + word).to_le_bytes());
        (key, value(i64::from(number % 1000), &Vec::from_iter(noise)))
    };
    let rows = Vec::from_iter((0..8000).map(row));
    for (horizon, group_count) in [(750, 8), (0, 1)] {
        let table = store.table_files().open()?;
        let size = || table.link().map(|files| files.list().iter().map(|(_, bytes)| bytes).sum::<u64>());
        let own = vec![0, 0]..vec![0, group_count];
        ingest(&*table, &[], &rows)?;
        ingest(&*table, std::slice::from_ref(&(own.end.clone()..vec![0, 8])), &[])?;
        let size_before = size()?;
        assert!(!table.reclaim(&own));
        table.expire(horizon);
        let has_shrunk = (0..6000).any(|_| {
            std::thread::park_timeout(std::time::Duration::from_millis(5));
            table.reclaim(&own)
        });
        assert!(has_shrunk && size()? < size_before / 3, "{} of {size_before} bytes", size()?);
        assert_eq!(contents(&*table)?.len(), usize::from(group_count) * (1000 - horizon as usize));
    }
    Ok(())
}

//! A run: rows on disk that never change, sorted by the hashes of their keys. The rows are in pages of a file
//! of the state store. Memory holds where each page begins, and a filter of the keys. `disk_rows` writes,
//! searches and merges runs. Only a run that is being restored grows.

use std::collections::VecDeque;
use std::hint::select_unpredictable;
use std::ops::Range;
use std::sync::Arc;

use arrow_buffer::ScalarBuffer;

use super::filter::{FilterBits, KeyFilter};
use super::page::{Page, PageRow, PageWriter};
use super::whole::{put_words, take_words};
use crate::store::StateFile;
use crate::{Result, StateError, StateStores};

/// A page is closed at this size. One look-up reads one page. **Units**: bytes.
const PAGE_BYTES: usize = if cfg!(test) { 100 } else { 2048 };
/// Pages that are read at once, and the bytes at which a step ends before: a page has at least one whole row.
const PAGES_AT_ONCE: usize = if cfg!(test) { 2 } else { 64 };
const READ_BYTES: u64 = if cfg!(test) { 150 } else { 1 << 20 };
/// What is written at once. **Units**: bytes.
const WRITE_BYTES: usize = if cfg!(test) { 300 } else { 256 << 10 };

/// Rows sorted by the hashes of their keys; no key twice.
#[derive(Debug)]
pub(super) struct KeyRun {
    /// Runs that were written together share a file, which is deleted with the last of them.
    file: Arc<dyn StateFile>,
    pages: Pages,
}

/// What memory holds of the pages of a run.
#[derive(Debug)]
pub(super) struct Pages {
    /// The hash of the first row of each page.
    firsts: Vec<u64>,
    /// Where each page begins in the file, and where the last one ends.
    offsets: Vec<u64>,
    filter: KeyFilter,
    row_count: usize,
    /// The hash of the last row.
    last: u64,
    /// When all rows have expired.
    end: i64,
}

impl Pages {
    fn new(stores: &StateStores, rows_max: usize, end: i64) -> Self {
        let filter = KeyFilter::for_keys(rows_max, stores);
        Pages { firsts: Vec::new(), offsets: Vec::new(), filter, row_count: 0, last: 0, end }
    }

    /// Takes what [`KeyRun::write_pages`] has written from the front.
    pub(super) fn read(bytes: &mut &[u8], stores: &StateStores) -> Option<Self> {
        let [row_count, last, end] = take_words(bytes)?.try_into().ok()?;
        let (firsts, offsets) = (take_words(bytes)?, take_words(bytes)?);
        let filter = KeyFilter::of_words(take_words(bytes)?, stores);
        Some(Pages { firsts, offsets, filter, row_count: row_count as usize, last, end: end as i64 })
    }

    /// Whether a row with this hash begins a new page. Rows with the same hash are on one page, so that a
    /// look-up reads one page.
    #[inline]
    fn is_full(&self, page: &PageWriter, hash: u64) -> bool {
        page.size() >= PAGE_BYTES && hash != self.last
    }

    #[inline]
    fn note(&mut self, hash: u64) {
        self.last = hash;
        self.row_count += 1;
    }

    fn shrink(&mut self) {
        self.firsts.shrink_to_fit();
        self.offsets.shrink_to_fit();
        self.filter.shrink(self.row_count);
    }
}

/// Writes a file of runs.
pub(super) struct FileWriter {
    file: Box<dyn StateFile>,
    /// Where the next page begins.
    at: u64,
    /// Pages that are not written yet.
    full: Vec<u8>,
}

impl FileWriter {
    /// Begins a file.
    ///
    /// **Errors**: the store cannot write.
    pub(super) fn new(stores: &StateStores) -> Result<Self> {
        Ok(FileWriter { file: stores.file()?, at: 0, full: Vec::with_capacity(WRITE_BYTES + 2 * PAGE_BYTES) })
    }

    fn push(&mut self, page: &mut PageWriter) -> Result<()> {
        let before = self.full.len();
        page.finish(&mut self.full);
        self.at += (self.full.len() - before) as u64;
        if self.full.len() >= WRITE_BYTES { self.write() } else { Ok(()) }
    }

    fn write(&mut self) -> Result<()> {
        self.file.append(&self.full)?;
        self.full.clear();
        Ok(())
    }

    /// The file, for the runs in it.
    ///
    /// **Errors**: the store cannot write.
    pub(super) fn finish(mut self) -> Result<Arc<dyn StateFile>> {
        self.write()?;
        Ok(Arc::from(self.file))
    }
}

/// Collects a run, row by row.
pub(super) struct RunBuilder {
    pages: Pages,
    page: PageWriter,
}

impl RunBuilder {
    /// Begins a run of at most `rows_max` rows, which have all expired at `end`.
    pub(super) fn new(stores: &StateStores, rows_max: usize, end: i64) -> Self {
        RunBuilder { pages: Pages::new(stores, rows_max, end), page: PageWriter::default() }
    }

    /// Adds a row. Its hash must not be less than that of the row before.
    ///
    /// **Errors**: the store cannot write.
    #[inline]
    pub(super) fn push(&mut self, row: PageRow<'_>, file: &mut FileWriter) -> Result<()> {
        if self.pages.is_full(&self.page, row.hash) {
            self.close_page(file)?;
        }
        self.pages.note(row.hash);
        self.page.push(row);
        Ok(())
    }

    fn close_page(&mut self, file: &mut FileWriter) -> Result<()> {
        self.pages.filter.insert_all(self.page.hashes());
        self.pages.firsts.extend(self.page.hashes().first());
        self.pages.offsets.push(file.at);
        file.push(&mut self.page)
    }

    /// The run, if it has rows.
    ///
    /// **Errors**: the store cannot write.
    pub(super) fn finish(mut self, file: &mut FileWriter) -> Result<Option<Pages>> {
        if self.pages.row_count == 0 {
            return Ok(None);
        }
        self.close_page(file)?;
        self.pages.offsets.push(file.at);
        self.pages.shrink();
        Ok(Some(self.pages))
    }
}

impl KeyRun {
    /// A run that was written to this file.
    pub(super) fn new(file: &Arc<dyn StateFile>, pages: Pages) -> Self {
        KeyRun { file: Arc::clone(file), pages }
    }

    /// A run in a file of its own, for about `rows_max` rows that [`KeyRun::extend`] adds.
    ///
    /// **Errors**: the store cannot write.
    pub(super) fn empty(stores: &StateStores, rows_max: usize) -> Result<Self> {
        let pages = Pages { offsets: vec![0], ..Pages::new(stores, rows_max, i64::MIN) };
        Ok(KeyRun { file: Arc::from(stores.file()?), pages })
    }

    /// Adds sorted rows, whose hashes are greater than all before and which have all expired at `end`.
    ///
    /// **Errors**: the store cannot write. The run has some of the rows then, and must not be extended again.
    pub(super) fn extend<'r>(&mut self, rows: impl Iterator<Item = PageRow<'r>>, end: i64) -> Result<()> {
        let file = Arc::get_mut(&mut self.file).expect("a run that grows has a file of its own");
        let (pages, mut page, mut rows) = (&mut self.pages, PageWriter::default(), rows.peekable());
        let (mut bytes, mut firsts, mut ends) = (Vec::new(), Vec::new(), Vec::new());
        pages.end = pages.end.max(end);
        while rows.peek().is_some() {
            let at = pages.offsets[pages.firsts.len()];
            while bytes.len() < WRITE_BYTES && rows.peek().is_some() {
                while let Some(row) = rows.next_if(|row| !pages.is_full(&page, row.hash)) {
                    pages.note(row.hash);
                    page.push(row);
                }
                pages.filter.insert_all(page.hashes());
                firsts.extend(page.hashes().first().copied());
                page.finish(&mut bytes);
                ends.push(at + bytes.len() as u64);
            }
            // Only pages that are written are known.
            file.append(&bytes)?;
            bytes.clear();
            pages.firsts.append(&mut firsts);
            pages.offsets.append(&mut ends);
        }
        Ok(())
    }

    /// Gives back the memory for rows that have not come.
    pub(super) fn shrink(&mut self) {
        self.pages.shrink();
    }

    pub(super) fn file(&self) -> &Arc<dyn StateFile> {
        &self.file
    }

    /// Appends what memory holds of it.
    pub(super) fn write_pages(&self, bytes: &mut Vec<u8>) {
        let Pages { firsts, offsets, filter, row_count, last, end } = &self.pages;
        for words in [&[*row_count as u64, *last, *end as u64][..], firsts, offsets, filter.words()] {
            put_words(words, bytes);
        }
    }

    /// Reads the last page. **Errors**: the file is another one, or was cut off.
    pub(super) fn check_end(&self) -> Result<()> {
        let pages = self.read(self.page_count().saturating_sub(1)..self.page_count())?;
        let first = pages.first().map(|page| page.hash(0));
        if first == self.pages.firsts.last().copied() { Ok(()) } else { Err(StateError::Damaged) }
    }

    pub(super) fn last_hash(&self) -> u64 {
        self.pages.last
    }

    pub(super) fn row_count(&self) -> usize {
        self.pages.row_count
    }

    pub(super) fn page_count(&self) -> usize {
        self.pages.firsts.len()
    }

    /// When all rows have expired.
    pub(super) fn end(&self) -> i64 {
        self.pages.end
    }

    /// Bytes of memory held.
    pub(super) fn size_bytes(&self) -> usize {
        let words = self.pages.firsts.capacity() + self.pages.offsets.capacity();
        size_of::<KeyRun>() + self.pages.filter.size_bytes() + words * size_of::<u64>()
    }

    /// Whether a key may be here. After scaling down a shard has many runs, each for a small part of its
    /// hashes, so most of their filters need not be asked.
    #[inline]
    pub(super) fn may_hold(&self, hash: u64, bits: FilterBits) -> bool {
        self.covers(hash) && self.pages.filter.may_hold(bits)
    }

    #[inline]
    fn covers(&self, hash: u64) -> bool {
        hash <= self.pages.last && self.pages.firsts.first().is_some_and(|first| *first <= hash)
    }

    /// [`KeyRun::may_hold`] is about to be asked of these keys.
    #[inline]
    pub(super) fn prefetch(&self, keys: impl Iterator<Item = (u64, FilterBits)>) {
        self.pages.filter.prefetch(keys.filter(|(hash, _)| self.covers(*hash)).map(|(_, bits)| bits));
    }

    /// Looks up keys, sorted by their hashes. Calls `hit` with the number of each key that is here, and the
    /// columns after it.
    ///
    /// **Errors**: the store cannot read.
    pub(super) fn find<'k>(
        &self,
        wanted: impl Iterator<Item = (u64, usize)>,
        key: impl Fn(usize) -> &'k [u8],
        mut hit: impl FnMut(usize, &[u8]),
    ) -> Result<()> {
        let page_of = |hash: u64| self.pages.firsts.partition_point(|first| *first <= hash).checked_sub(1);
        let mut wanted = wanted.map(|(hash, number)| (page_of(hash), hash, number)).peekable();
        let mut bytes = Vec::with_capacity(2 * PAGE_BYTES);
        while let Some((page_index, ..)) = wanted.peek().copied() {
            if let Some(page_index) = page_index {
                self.read_bytes(page_index..page_index + 1, &mut bytes)?;
            }
            let page = if page_index.is_some() { Some(self.page(bytes.as_slice())?) } else { None };
            while let Some((_, hash, number)) = wanted.next_if(|next| next.0 == page_index) {
                if let Some(after_key) = page.as_ref().and_then(|page| page.find(hash, key(number))) {
                    hit(number, after_key);
                }
            }
        }
        Ok(())
    }

    fn read_bytes(&self, pages: Range<usize>, into: &mut Vec<u8>) -> Result<()> {
        let (start, end) = (self.pages.offsets[pages.start], self.pages.offsets[pages.end]);
        into.resize((end - start) as usize, 0);
        Ok(self.file.read_at(start, into).inspect_err(|_| self.file.report_damage())?)
    }

    fn page<B: AsRef<[u8]>>(&self, bytes: B) -> Result<Page<B>> {
        Page::read(bytes).inspect_err(|_| self.file.report_damage())
    }

    /// Where the pages end that are read at once from `start` on.
    fn step_end(&self, start: usize, end: usize) -> usize {
        let most = end.min(start + PAGES_AT_ONCE);
        let is_full = |page: &usize| self.pages.offsets[*page] - self.pages.offsets[start] >= READ_BYTES;
        (start + 1..most).find(is_full).unwrap_or(most)
    }

    /// Some of its pages.
    ///
    /// **Errors**: the store cannot read.
    pub(super) fn read(&self, pages: Range<usize>) -> Result<Vec<Page<ScalarBuffer<u8>>>> {
        let mut bytes = Vec::new();
        self.read_bytes(pages.clone(), &mut bytes)?;
        let bytes = ScalarBuffer::from(bytes);
        let offsets = &self.pages.offsets[pages.start..=pages.end];
        let page = |bounds: &[u64]| {
            let [start, end] = [bounds[0], bounds[1]].map(|at| (at - offsets[0]) as usize);
            self.page(bytes.slice(start, end - start))
        };
        offsets.windows(2).map(page).collect()
    }
}

/// Cuts pages of a run into those that are read at once.
pub(super) fn read_steps(run: Arc<KeyRun>, pages: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    let mut next = pages.start;
    std::iter::from_fn(move || {
        let start = next;
        next = run.step_end(start, pages.end);
        (start < next).then_some(start..next)
    })
}

/// Reads a run from its first row to its last.
struct Cursor {
    run: Arc<KeyRun>,
    /// The first page that is not read yet.
    next_page: usize,
    pages: VecDeque<Page<ScalarBuffer<u8>>>,
    /// The current row, in the first of `pages`.
    row: usize,
    /// Its hash; the greatest after the last row.
    hash: u64,
}

impl Cursor {
    fn new(run: Arc<KeyRun>) -> Result<Self> {
        let mut cursor = Cursor { run, next_page: 0, pages: VecDeque::new(), row: 0, hash: 0 };
        cursor.fill()?;
        Ok(cursor)
    }

    /// Goes to the beginning of the first page, and reads more if there is none.
    fn fill(&mut self) -> Result<()> {
        if self.pages.is_empty() {
            let end = self.run.step_end(self.next_page, self.run.page_count());
            self.pages.extend(self.run.read(self.next_page..end)?);
            self.next_page = end;
        }
        self.hash = self.pages.front().map_or(u64::MAX, |page| page.hash(0));
        Ok(())
    }

    /// The current row, if there is one.
    #[inline]
    fn row_at(&self) -> Option<PageRow<'_>> {
        self.pages.front().map(|page| page.row_at(self.row))
    }

    #[inline]
    fn advance(&mut self) -> Result<()> {
        self.row += 1;
        if let Some(page) = self.pages.front().filter(|page| self.row < page.len()) {
            self.hash = page.hash(self.row);
            return Ok(());
        }
        self.row = 0;
        self.pages.pop_front();
        self.fill()
    }
}

/// The rows of some runs, sorted by their hashes. The runs come oldest first. Of a key that is in several
/// runs, the newest row counts.
pub(super) struct Merge {
    cursors: Vec<Cursor>,
    /// The cursors at the least key, the newest last.
    least: Vec<usize>,
}

impl Merge {
    /// Begins at the first row.
    ///
    /// **Errors**: the store cannot read.
    pub(super) fn new(runs: impl Iterator<Item = Arc<KeyRun>>) -> Result<Self> {
        Ok(Merge { cursors: runs.map(Cursor::new).collect::<Result<_>>()?, least: Vec::new() })
    }

    /// From the first to the last cursor with the least hash: mostly one. Which cannot be foreseen.
    #[inline]
    fn with_least_hash(&self) -> Range<usize> {
        let (mut least, mut found) = (u64::MAX, 0..0);
        for (at, cursor) in self.cursors.iter().enumerate() {
            found.start = select_unpredictable(cursor.hash < least, at, found.start);
            found.end = select_unpredictable(cursor.hash <= least, at + 1, found.end);
            least = least.min(cursor.hash);
        }
        found
    }

    /// Calls `take` with the next rows, at most `count`, and stops after the row that brings them to `bytes`.
    /// Whether there may be more.
    ///
    /// **Errors**: the store cannot read; those of `take`.
    pub(super) fn step(
        &mut self,
        (count, bytes): (usize, usize),
        mut take: impl FnMut(PageRow<'_>) -> Result<()>,
    ) -> Result<bool> {
        let mut taken_bytes = 0usize;
        for _ in 0..count {
            if taken_bytes >= bytes {
                break;
            }
            let mut best: Option<PageRow<'_>> = None;
            for at in self.with_least_hash() {
                let Some(row) = self.cursors[at].row_at() else { continue };
                let order = best.map(|best| (row.hash, row.key).cmp(&(best.hash, best.key)));
                if order.is_none_or(|order| order.is_le()) {
                    if order.is_none_or(|order| order.is_lt()) {
                        self.least.clear();
                    }
                    self.least.push(at);
                    best = Some(row);
                }
            }
            let Some(row) = best else { return Ok(false) };
            taken_bytes += row.key.len() + row.after_key.len();
            take(row)?;
            for at in self.least.drain(..) {
                self.cursors[at].advance()?;
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// The columns after a key, by hash and key. Many keys have the same hash.
    type Rows = BTreeMap<(u64, Vec<u8>), Vec<u8>>;

    fn rows() -> impl Strategy<Value = Rows> {
        let key = ((0u64..12).prop_map(|hash| hash.wrapping_sub(1)), prop::collection::vec(0u8..4, 0..4));
        prop::collection::btree_map(key, prop::collection::vec(any::<u8>(), 0..9), 0..80)
    }

    fn write(stores: &StateStores, rows: &Rows) -> Option<KeyRun> {
        let mut file = FileWriter::new(stores).expect("the store is there");
        // The run under test is not the first of its file.
        let mut before = RunBuilder::new(stores, 1, 0);
        before.push(PageRow { hash: 1, key: b"other", after_key: b"" }, &mut file).expect("there is room");
        before.finish(&mut file).expect("there is room");
        let mut run = RunBuilder::new(stores, rows.len(), 0);
        for ((hash, key), after_key) in rows {
            run.push(PageRow { hash: *hash, key, after_key }, &mut file).expect("there is room");
        }
        let run = run.finish(&mut file).expect("there is room");
        let file = file.finish().expect("there is room");
        run.map(|run| KeyRun::new(&file, run))
    }

    proptest! {
        /// Every key is found with its columns, and no other key is, also where many keys have the same hash.
        #[test]
        fn keys_are_found(rows in rows(), others in rows()) {
            let stores = StateStores::in_memory();
            let Some(run) = write(&stores, &rows) else { return Ok(()) };
            prop_assert_eq!(run.row_count(), rows.len());
            prop_assert!(rows.keys().all(|(hash, _)| run.may_hold(*hash, FilterBits::of(*hash))));
            let wanted: Vec<&(u64, Vec<u8>)> = rows
                .keys()
                .chain(others.keys())
                .collect::<std::collections::BTreeSet<_>>()
                .into_iter()
                .collect();
            let mut found = BTreeMap::new();
            let numbered = wanted.iter().enumerate().map(|(number, key)| (key.0, number));
            run.find(
                numbered,
                |number| &wanted[number].1,
                |number, after_key| {
                    found.insert(wanted[number].clone(), after_key.to_vec());
                },
            )
            .expect("it is there");
            prop_assert_eq!(&found, &rows);
            drop(run);
            prop_assert_eq!(stores.size_bytes(), 0);
        }

        /// Merged runs have the rows of all runs, once each and sorted. Rows of newer runs replace those of
        /// older ones.
        #[test]
        fn newer_rows_win(runs in prop::collection::vec(rows(), 1..5)) {
            let stores = StateStores::in_memory();
            let written = runs.iter().filter_map(|rows| write(&stores, rows)).map(Arc::new);
            let (mut merge, mut merged) = (Merge::new(written).expect("they are there"), Vec::new());
            let mut take = |row: PageRow<'_>| {
                merged.push(((row.hash, row.key.to_vec()), row.after_key.to_vec()));
                Ok(())
            };
            while merge.step((3, 20), &mut take).expect("they are there") {}
            let expected: Rows = runs.into_iter().flatten().collect();
            prop_assert_eq!(merged, expected.into_iter().collect::<Vec<_>>());
        }
    }
}

//! Any number of entries per key, in order: the lists, maps and ordered maps of keyed state (pure).
//!
//! ```text
//! list           SortedLists::push
//! map            get, put and take, by a key within the key: entries are pairs
//! ordered map    the same, and in order from any position on: rows by time for OVER, patterns and joins
//! ```
//! Entries have dense ids, so that columns can hold more about them, such as their rows in a
//! [`crate::ByteColumn`]. The owner says where an entry belongs, as with `partition_point` of slices:
//! `is_before` is true for all entries before a position and false from there on.
//!
//! Each key has a treap: a search tree whose nodes are also a heap by numbers that are as good as random,
//! which keeps it balanced. So a step of one hot key with a million entries costs as little as one of a
//! million keys with one entry each. A vector per key would move a million entries to insert the first. Most
//! keys have one entry: a root and a node.
//!
//! Rows of a stream mostly come and go in order. A list that only grows at its end ([`SortedLists::append`])
//! and shrinks at its beginning has no tree until it is searched: each level of one is a cache miss.
//!
//! **Source**: Seidel and Aragon, "Randomized search trees" (1996).

use weir_core::key_hash::mix;

use crate::grown_bytes;

/// No entry.
const NONE: u32 = u32::MAX;

/// So many entries of a list without a tree are looked at one by one, before it gets one.
const STEPS_MAX: usize = 8;

#[derive(Clone, Debug)]
struct Node<T> {
    value: T,
    /// The neighbours in order.
    previous: u32,
    next: u32,
}

/// The subtrees of smaller and of larger entries.
#[derive(Clone, Copy, Debug)]
struct Subtrees {
    left: u32,
    right: u32,
}

const LEAF: Subtrees = Subtrees { left: NONE, right: NONE };

/// The ends of the list of a key, and the top of its tree if it has one.
#[derive(Clone, Copy, Debug)]
struct Head {
    first: u32,
    last: u32,
    root: u32,
}

const EMPTY: Head = Head { first: NONE, last: NONE, root: NONE };

/// What points to the top of a subtree.
#[derive(Clone, Copy)]
enum Link {
    Root(u32),
    Left(u32),
    Right(u32),
}

/// Entries by key id, in order.
#[derive(Clone, Debug)]
pub struct SortedLists<T> {
    heads: Vec<Head>,
    nodes: Vec<Node<T>>,
    /// By entry, as far as entries have been in trees.
    subtrees: Vec<Subtrees>,
    free: Vec<u32>,
}

impl<T> Default for SortedLists<T> {
    fn default() -> Self {
        SortedLists { heads: Vec::new(), nodes: Vec::new(), subtrees: Vec::new(), free: Vec::new() }
    }
}

/// Of two nodes, the one with the higher priority is above.
#[inline]
fn priority(node: u32) -> u64 {
    mix(u64::from(node) ^ 0x9E37_79B9_7F4A_7C15)
}

#[inline]
fn entry(node: u32) -> Option<u32> {
    Some(node).filter(|node| *node != NONE)
}

impl<T: Default> SortedLists<T> {
    #[inline]
    fn head(&self, key: u32) -> Head {
        self.heads.get(key as usize).copied().unwrap_or(EMPTY)
    }

    fn set(&mut self, link: Link, node: u32) {
        match link {
            Link::Root(key) => self.heads[key as usize].root = node,
            Link::Left(parent) => self.subtrees[parent as usize].left = node,
            Link::Right(parent) => self.subtrees[parent as usize].right = node,
        }
    }

    /// An entry.
    #[inline]
    pub fn get(&self, entry: u32) -> &T {
        &self.nodes[entry as usize].value
    }

    /// An entry, to change it in place.
    #[inline]
    pub fn get_mut(&mut self, entry: u32) -> &mut T {
        &mut self.nodes[entry as usize].value
    }

    /// Whether the key has no entries.
    #[inline]
    pub fn is_empty(&self, key: u32) -> bool {
        self.head(key).first == NONE
    }

    /// Reads both ends of the lists of some keys, so that their cache misses overlap.
    pub fn prefetch(&self, keys: &[u32]) {
        let Some(bound) = self.nodes.len().checked_sub(1) else { return };
        let next = |node: u32| self.nodes[bound.min(node as usize)].next;
        let heads = keys.iter().map(|key| self.head(*key));
        std::hint::black_box(heads.fold(0, |all, head| all ^ next(head.first) ^ next(head.last)));
    }

    /// The first entry of a key for which `is_before` is false. The entries of a list that only
    /// [`SortedLists::append`] has made are looked at one by one: [`SortedLists::seek_mut`] is for those.
    #[inline]
    pub fn seek(&self, key: u32, is_before: impl Fn(u32, &T) -> bool) -> Option<u32> {
        let (mut node, mut found) = (self.head(key).root, NONE);
        if node == NONE {
            return self.of(key).find(|(id, value)| !is_before(*id, value)).map(|(id, _)| id);
        }
        while node != NONE {
            let below = self.subtrees[node as usize];
            if is_before(node, self.get(node)) {
                node = below.right;
            } else {
                (found, node) = (node, below.left);
            }
        }
        entry(found)
    }

    /// As [`SortedLists::seek`]. A list gets its tree if the entry is far from its beginning.
    #[inline]
    pub fn seek_mut(&mut self, key: u32, is_before: impl Fn(u32, &T) -> bool) -> Option<u32> {
        let Head { first: mut node, last, root } = self.head(key);
        if root == NONE {
            for _ in 0..STEPS_MAX {
                if node == NONE || !is_before(node, self.get(node)) {
                    return entry(node);
                }
                node = self.nodes[node as usize].next;
            }
            if is_before(last, self.get(last)) {
                return None;
            }
            self.build_tree(key);
        }
        self.seek(key, is_before)
    }

    /// Gives a list its tree, in time proportional to its length. It keeps it until it is empty.
    #[cold]
    fn build_tree(&mut self, key: u32) {
        self.subtrees.resize(self.nodes.len(), LEAF);
        // The way from the root to the last entry so far.
        let (mut spine, mut node) = (Vec::new(), self.head(key).first);
        while node != NONE {
            let mut left = NONE;
            while let Some(lower) = spine.pop_if(|top| priority(*top) < priority(node)) {
                left = lower;
            }
            self.subtrees[node as usize] = Subtrees { left, right: NONE };
            self.set(spine.last().map_or(Link::Root(key), |parent| Link::Right(*parent)), node);
            spine.push(node);
            node = self.nodes[node as usize].next;
        }
    }

    /// The first entry of a key.
    #[inline]
    pub fn first(&self, key: u32) -> Option<u32> {
        entry(self.head(key).first)
    }

    /// The last entry of a key.
    #[inline]
    pub fn last(&self, key: u32) -> Option<u32> {
        entry(self.head(key).last)
    }

    /// The next entry of the same key.
    #[inline]
    pub fn next(&self, id: u32) -> Option<u32> {
        entry(self.nodes[id as usize].next)
    }

    /// The entries of a key in order, from this one on.
    pub fn from(&self, entry: Option<u32>) -> impl Iterator<Item = (u32, &T)> {
        std::iter::successors(entry, |entry| self.next(*entry)).map(|entry| (entry, self.get(entry)))
    }

    /// All entries of a key in order.
    pub fn of(&self, key: u32) -> impl Iterator<Item = (u32, &T)> {
        self.from(self.first(key))
    }

    /// Makes a node that is in no list yet.
    #[inline]
    fn allocate(&mut self, key: u32, value: T) -> u32 {
        if key as usize >= self.heads.len() {
            self.heads.resize(key as usize + 1, EMPTY);
        }
        let node = Node { value, previous: NONE, next: NONE };
        let Some(free) = self.free.pop() else {
            self.nodes.push(node);
            return self.nodes.len() as u32 - 1;
        };
        self.nodes[free as usize] = node;
        free
    }

    /// Inserts an entry before the first one for which `is_before` is false. Returns its id.
    pub fn insert(&mut self, key: u32, value: T, is_before: impl Fn(u32, &T) -> bool) -> u32 {
        if self.head(key).root == NONE && !self.is_empty(key) {
            self.build_tree(key);
        }
        let new = self.allocate(key, value);
        if new as usize >= self.subtrees.len() {
            self.subtrees.resize(self.nodes.len(), LEAF);
        }
        let (mut link, mut node) = (Link::Root(key), self.head(key).root);
        let (mut previous, mut next) = (NONE, NONE);
        while node != NONE && priority(node) > priority(new) {
            let below = self.subtrees[node as usize];
            if is_before(node, self.get(node)) {
                (previous, link, node) = (node, Link::Right(node), below.right);
            } else {
                (next, link, node) = (node, Link::Left(node), below.left);
            }
        }
        self.set(link, new);
        // Splits the subtree below into entries before the new one and entries after it.
        let (mut front, mut back) = (Link::Left(new), Link::Right(new));
        while node != NONE {
            let below = self.subtrees[node as usize];
            if is_before(node, self.get(node)) {
                self.set(front, node);
                (previous, front, node) = (node, Link::Right(node), below.right);
            } else {
                self.set(back, node);
                (next, back, node) = (node, Link::Left(node), below.left);
            }
        }
        self.set(front, NONE);
        self.set(back, NONE);
        self.join(key, previous, new);
        self.join(key, new, next);
        new
    }

    /// Makes two entries neighbours. In the place of either there may be an end of the list.
    #[inline]
    fn join(&mut self, key: u32, previous: u32, next: u32) {
        match previous {
            NONE => self.heads[key as usize].first = next,
            _ => self.nodes[previous as usize].next = next,
        }
        match next {
            NONE => self.heads[key as usize].last = previous,
            _ => self.nodes[next as usize].previous = previous,
        }
    }

    /// Adds an entry after all others of its key.
    pub fn push(&mut self, key: u32, value: T) -> u32 {
        self.insert(key, value, |_, _| true)
    }

    /// As [`SortedLists::insert`], for entries that mostly belong at the end, in lists that are seldom
    /// searched. A list that has no tree gets one only for an entry that belongs far from its end.
    #[inline]
    pub fn append(&mut self, key: u32, value: T, is_before: impl Fn(u32, &T) -> bool) -> u32 {
        let Head { last: mut previous, root, .. } = self.head(key);
        let mut next = NONE;
        for _ in 0..if root == NONE { STEPS_MAX } else { 0 } {
            if previous == NONE || is_before(previous, self.get(previous)) {
                let new = self.allocate(key, value);
                self.join(key, previous, new);
                self.join(key, new, next);
                return new;
            }
            (next, previous) = (previous, self.nodes[previous as usize].previous);
        }
        self.insert(key, value, is_before)
    }

    /// Removes the first entry for which `is_before` is false. Its id will be given to another one.
    #[inline]
    pub fn remove(&mut self, key: u32, is_before: impl Fn(u32, &T) -> bool) -> Option<(u32, T)> {
        let found = self.seek_mut(key, &is_before)?;
        Some(self.remove_found(key, found, is_before))
    }

    /// As [`SortedLists::remove`] for the first entry of a key, which needs no search.
    #[inline]
    pub fn remove_first(&mut self, key: u32) -> Option<(u32, T)> {
        Some(self.remove_found(key, self.first(key)?, |_, _| false))
    }

    #[inline]
    fn remove_found(&mut self, key: u32, found: u32, is_before: impl Fn(u32, &T) -> bool) -> (u32, T) {
        if self.head(key).root != NONE {
            self.remove_from_tree(key, found, is_before);
        }
        let Node { previous, next, .. } = self.nodes[found as usize];
        self.join(key, previous, next);
        self.free.push(found);
        (found, std::mem::take(&mut self.nodes[found as usize].value))
    }

    fn remove_from_tree(&mut self, key: u32, found: u32, is_before: impl Fn(u32, &T) -> bool) {
        let (mut link, mut node) = (Link::Root(key), self.head(key).root);
        while node != found {
            let below = self.subtrees[node as usize];
            (link, node) = match is_before(node, self.get(node)) {
                true => (Link::Right(node), below.right),
                false => (Link::Left(node), below.left),
            };
        }
        let Subtrees { left: mut front, right: mut back } = self.subtrees[found as usize];
        while front != NONE && back != NONE {
            if priority(front) > priority(back) {
                self.set(link, front);
                (link, front) = (Link::Right(front), self.subtrees[front as usize].right);
            } else {
                self.set(link, back);
                (link, back) = (Link::Left(back), self.subtrees[back as usize].left);
            }
        }
        self.set(link, if front == NONE { back } else { front });
    }

    /// Number of entries of all keys.
    #[allow(clippy::len_without_is_empty, reason = "`is_empty` asks about one key")]
    pub fn len(&self) -> usize {
        self.nodes.len() - self.free.len()
    }

    /// Bytes of memory held.
    pub fn size_bytes(&self) -> usize {
        let free = self.free.capacity() * size_of::<u32>();
        grown_bytes(&self.heads) + grown_bytes(&self.nodes) + grown_bytes(&self.subtrees) + free
    }
}

/// Ordered maps: at most one value per key within the key.
impl<K: Ord + Clone + Default, V: Default> SortedLists<(K, V)> {
    /// The entry of `inner`.
    pub fn find(&self, key: u32, inner: &K) -> Option<u32> {
        self.seek(key, |_, pair| pair.0 < *inner).filter(|entry| self.get(*entry).0 == *inner)
    }

    /// Sets the value of `inner`. Returns the entry and the previous value.
    pub fn put(&mut self, key: u32, inner: K, value: V) -> (u32, Option<V>) {
        match self.find(key, &inner) {
            Some(entry) => (entry, Some(std::mem::replace(&mut self.get_mut(entry).1, value))),
            None => (self.insert(key, (inner.clone(), value), |_, pair| pair.0 < inner), None),
        }
    }

    /// Removes the value of `inner`.
    pub fn take(&mut self, key: u32, inner: &K) -> Option<(u32, V)> {
        self.find(key, inner)?;
        self.remove(key, |_, pair| pair.0 < *inner).map(|(entry, pair)| (entry, pair.1))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    impl<T> SortedLists<T> {
        fn depth(&self, node: u32) -> usize {
            if node == NONE {
                return 0;
            }
            let Subtrees { left, right } = self.subtrees[node as usize];
            1 + self.depth(left).max(self.depth(right))
        }
    }

    proptest! {
        /// Like a map of maps, in order from any position on, with stable ids.
        #[test]
        fn entries_are_those_of_a_map(
            steps in prop::collection::vec(
                (0u32..4, 0i64..30, prop::option::weighted(0.7, any::<i64>())),
                1..400,
            ),
        ) {
            let mut lists: SortedLists<(i64, i64)> = SortedLists::default();
            let mut model: BTreeMap<(u32, i64), (u32, i64)> = BTreeMap::new();
            for (key, inner, value) in steps {
                let known = model.get(&(key, inner)).copied();
                match value {
                    Some(value) => {
                        let (entry, before) = lists.put(key, inner, value);
                        prop_assert_eq!(before, known.map(|known| known.1));
                        prop_assert!(known.is_none_or(|known| known.0 == entry));
                        model.insert((key, inner), (entry, value));
                    }
                    None => {
                        prop_assert_eq!(lists.take(key, &inner), known);
                        model.remove(&(key, inner));
                    }
                }
                prop_assert_eq!(lists.len(), model.len());
                for key in 0..4 {
                    let found: Vec<_> = lists
                        .from(lists.seek(key, |_, pair| pair.0 < inner))
                        .map(|(id, pair)| (id, *pair))
                        .collect();
                    let expected = model.range((key, inner)..(key + 1, i64::MIN));
                    let expected: Vec<_> =
                        expected.map(|((_, inner), (entry, value))| (*entry, (*inner, *value))).collect();
                    prop_assert_eq!(found, expected);
                    let last = model
                        .range((key, i64::MIN)..(key + 1, i64::MIN))
                        .next_back()
                        .map(|(_, value)| value.0);
                    prop_assert_eq!((lists.last(key), lists.is_empty(key)), (last, last.is_none()));
                }
            }
        }
    }

    #[test]
    fn hot_key_costs_few_steps() {
        let mut lists = SortedLists::default();
        (0..100_000).for_each(|number| _ = lists.push(3, number));
        assert!(lists.of(3).map(|(_, number)| *number).eq(0..100_000));
        assert!(lists.depth(lists.head(3).root) < 60, "{}", lists.depth(lists.head(3).root));
    }

    #[test]
    fn list_in_order_gets_its_tree_when_it_is_searched() {
        let mut lists = SortedLists::default();
        (0..100_000).for_each(|number| _ = lists.append(3, number, |_, other| *other <= number));
        assert_eq!(lists.remove(3, |_, _| false), Some((0, 0)));
        assert_eq!(lists.seek_mut(3, |_, _| true), None);
        assert!(lists.subtrees.is_empty());
        assert_eq!(lists.seek_mut(3, |_, other| *other < 70_000), Some(70_000));
        assert!((10..60).contains(&lists.depth(lists.head(3).root)));
    }

    proptest! {
        /// Like sorted vectors, whenever a list gets its tree or loses it.
        #[test]
        fn appended_entries_are_in_order(
            steps in prop::collection::vec(
                (0u32..2, 0u8..10, prop_oneof![4 => 0i64..3, 1 => 0i64..60]),
                1..300,
            ),
        ) {
            let (mut lists, mut models) = (SortedLists::default(), [Vec::new(), Vec::new()]);
            for (now, (key, verb, behind)) in (0i64..).zip(steps) {
                let (model, time) = (&mut models[key as usize], now - behind);
                let at = model.partition_point(|(_, other)| *other < time);
                match verb {
                    0 => {
                        let found = lists.seek_mut(key, |_, other| *other < time);
                        prop_assert_eq!(found, model.get(at).map(|(id, _)| *id));
                    }
                    1 => {
                        let removed = (at < model.len()).then(|| model.remove(at));
                        prop_assert_eq!(lists.remove(key, |_, other| *other < time), removed);
                    }
                    2 | 3 => {
                        let removed = (!model.is_empty()).then(|| model.remove(0));
                        prop_assert_eq!(lists.remove(key, |_, _| false), removed);
                    }
                    _ => {
                        let id = lists.append(key, time, |_, other| *other <= time);
                        model.insert(model.partition_point(|(_, other)| *other <= time), (id, time));
                    }
                }
                prop_assert!(lists.of(key).map(|(id, time)| (id, *time)).eq(model.iter().copied()));
                prop_assert_eq!(lists.last(key), model.last().map(|(id, _)| *id));
            }
        }
    }
}

//! Counts what one operator has in the store, so that a worker knows whose state fills its disk. Files that
//! are only kept for a checkpoint or a faster restore are not counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// What one operator has spilled. Clones count together.
#[derive(Clone, Debug, Default)]
pub struct DiskAccount(Arc<Balance>);

#[derive(Debug, Default)]
struct Balance {
    bytes: AtomicU64,
    is_used: AtomicBool,
}

impl DiskAccount {
    /// What it has in the store now, roughly; `None` before its first spill. **Units**: bytes.
    pub fn bytes(&self) -> Option<u64> {
        self.0.is_used.load(Relaxed).then(|| self.0.bytes.load(Relaxed))
    }

    /// Counts so many bytes until the result is dropped.
    pub(crate) fn charge(&self, bytes: u64) -> DiskCharge {
        let mut charge = DiskCharge { account: self.clone(), bytes: 0, entry_count: 0 };
        charge.add(bytes, 0);
        charge
    }
}

/// The part of an account that one table or space has.
#[derive(Debug)]
pub(crate) struct DiskCharge {
    account: DiskAccount,
    bytes: u64,
    entry_count: u64,
}

impl DiskCharge {
    /// So many entries were written, of so many bytes together.
    pub(super) fn add(&mut self, bytes: u64, entry_count: u64) {
        self.bytes += bytes;
        self.entry_count += entry_count;
        self.account.0.bytes.fetch_add(bytes, Relaxed);
        self.account.0.is_used.store(true, Relaxed);
    }

    /// So many entries were deleted. Each counts with the average size, since its own would cost a read.
    pub(super) fn remove(&mut self, entry_count: u64) {
        let removed_count = entry_count.min(self.entry_count);
        let bytes = u128::from(self.bytes) * u128::from(removed_count) / u128::from(self.entry_count.max(1));
        self.bytes -= bytes as u64;
        self.entry_count -= removed_count;
        self.account.0.bytes.fetch_sub(bytes as u64, Relaxed);
    }
}

impl Drop for DiskCharge {
    fn drop(&mut self) {
        self.account.0.bytes.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StateStores;

    #[test]
    fn entries_of_a_space_count_for_its_operator_until_they_go() {
        let stores = StateStores::in_memory();
        let accounts = [DiskAccount::default(), DiskAccount::default()];
        let _neighbour = stores.clone().with_account(accounts[1].clone());
        let space = stores.with_account(accounts[0].clone()).space().unwrap();
        space.put(Vec::from_iter((0..4).map(|key| (vec![key], vec![0; 91])))).unwrap();
        assert_eq!(accounts.each_ref().map(DiskAccount::bytes), [Some(400), None]);
        space.delete(&[[0u8]]).unwrap();
        assert_eq!(accounts[0].bytes(), Some(300));
        space.put_replacing(vec![(vec![1], vec![0; 141])], 1).unwrap();
        assert_eq!(accounts[0].bytes(), Some(350));
        drop(space);
        assert_eq!(accounts[0].bytes(), Some(0));
    }
}

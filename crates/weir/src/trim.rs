//! Keeps memory that nobody uses from taking a worker beyond its `--memory`. The commands that run a worker
//! start it. It must not know state: when state went to disk for the size of the process, jobs crawled.
//!
//! Allocators keep freed pages for the next blocks, and a huge page is all there when one byte of it is
//! used. Both make jobs faster, and together they took 150 MiB that no budget saw. So both are allowed until
//! the process comes near its memory. There, freed pages go back to the system, and new pages are small.
//! A small process has no huge pages either: each of its threads would clear some that it hardly uses.
//!
//! Between two looks mimalloc reuses freed pages, 4 MiB at a time, also for one small block that lives long.
//! No later look gets the rest of them back. So a process that has reached its memory keeps no freed pages at
//! all, until it is no longer near. That is slower, and so the last resort.

#![allow(clippy::disallowed_methods, reason = "it watches the real process, which no simulation has")]

use std::time::Duration;

/// A process is near its memory when less than one part in this many is left.
const NEAR_PART: u64 = 4;
/// With less memory a process has no huge pages at all: at a restore, its threads took too many of them
/// before it came near. **Units**: bytes.
const HUGE_PAGES_FROM: u64 = 512 << 20;
/// With less memory, all threads share one heap of the C library. **Units**: bytes.
const OWN_HEAPS_FROM: u64 = 512 << 20;
/// With this memory, each of those heaps keeps up to 8 MiB that are freed. Otherwise the kernel clears new
/// pages for each burst of a Kafka producer. **Units**: bytes.
const SPARE_PAGES_FROM: u64 = 1 << 30;
/// How long mimalloc then keeps freed pages. With its default of a second, the kernel would clear the buffers
/// of each few bursts anew.
const SPARE_PAGES_KEPT_MS: std::ffi::c_long = 10_000;
/// The size from which a process gets huge pages. They would double the size of a small job from Kafka,
/// and add 0.3 CPU-seconds to its start. **Units**: bytes.
const LARGE_PROCESS: u64 = 256 << 20;
/// Longest time between two looks at a process that waits for huge pages.
const SMALL_PAUSE_MS: u64 = 100;
/// How fast a process grows at most, about. The further it is from its memory, the rarer the looks.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;
/// Growth after which freed pages are given back again.
const GROWN_BYTES: u64 = 1 << 20;
/// Least and longest time between two looks.
const PAUSE_MS: (u64, u64) = (20, 1000);

/// Lets the threads of a small process share a heap. Tasks move between threads, and the heap of each would
/// grow to the size of RocksDB's cache. It must be called before threads are started.
///
/// **Units**: bytes; the default of a worker when absent.
pub fn prepare(memory_bytes: Option<u64>) {
    let memory_bytes = memory_bytes.unwrap_or_else(weir_worker::memory::default_bytes);
    system::release_small_ranges();
    if memory_bytes < OWN_HEAPS_FROM {
        system::share_one_heap();
    } else if memory_bytes >= SPARE_PAGES_FROM {
        system::keep_spare_pages();
        if std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
            system::set_release_delay_ms(SPARE_PAGES_KEPT_MS);
        }
    }
}

/// For a process without state. Its buffers come and go in bursts, and the kernel would clear a huge page for
/// each few of them.
pub fn use_small_pages() {
    system::allow_huge_pages(false);
}

/// Watches this process until it ends. Does nothing where the system does not tell its size.
///
/// **Units**: bytes; the default of a worker when absent. **Errors**: no thread can be started.
pub fn start(memory_bytes: Option<u64>) -> std::io::Result<()> {
    let memory_bytes = memory_bytes.unwrap_or_else(weir_worker::memory::default_bytes);
    let near = memory_bytes - memory_bytes / NEAR_PART;
    let may_have_huge_pages = memory_bytes >= HUGE_PAGES_FROM && system::has_huge_pages();
    system::allow_huge_pages(false);
    let watch = move || {
        let (mut resident, mut kept) = (0, 0u64);
        let usual_delay_ms = system::release_delay_ms();
        loop {
            // Unknown while the process can open no more files.
            resident = weir_worker::memory::resident_bytes().unwrap_or(resident);
            if may_have_huge_pages {
                system::allow_huge_pages((LARGE_PROCESS..near).contains(&resident));
            }
            // A full worker that does not grow has little to give back, and asking locks the allocators.
            kept = kept.min(resident);
            if resident >= near.max(kept + GROWN_BYTES) {
                system::release_free_pages();
                kept = weir_worker::memory::resident_bytes().unwrap_or(resident);
            }
            if resident >= memory_bytes {
                system::set_release_delay_ms(0);
            } else if resident < near {
                system::set_release_delay_ms(usual_delay_ms);
            }
            let pause_ms = near.saturating_sub(resident) / GROWTH_BYTES_PER_MS;
            let longest_ms = if resident < LARGE_PROCESS { SMALL_PAUSE_MS } else { PAUSE_MS.1 };
            std::thread::sleep(Duration::from_millis(pause_ms.clamp(PAUSE_MS.0, longest_ms)));
        }
    };
    std::thread::Builder::new().name("weir-trim".to_owned()).spawn(watch).map(drop)
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "the allocators and the kernel are called through C")]
mod system {
    use std::ffi::c_long;

    use mimalloc::sys::{
        mi_collect, mi_option_allow_thp, mi_option_arena_purge_mult, mi_option_get, mi_option_purge_delay,
        mi_option_set, mi_option_set_default,
    };

    const UNUSED: libc::c_ulong = 0;
    /// The value of `mi_option_allow_thp` with which a huge page is split to release a part of it.
    const SPLIT_HUGE_PAGES: c_long = 1;

    /// By itself, mimalloc releases only whole huge pages, and waits four times its delay for that.
    pub(super) fn release_small_ranges() {
        // SAFETY: each stores one aligned word, which other threads only read. Either value will do.
        unsafe {
            mi_option_set_default(mi_option_allow_thp, SPLIT_HUGE_PAGES);
            mi_option_set_default(mi_option_arena_purge_mult, 1);
        }
    }

    /// For how long mimalloc keeps freed pages.
    pub(super) fn release_delay_ms() -> c_long {
        // SAFETY: it reads a number.
        unsafe { mi_option_get(mi_option_purge_delay) }
    }

    pub(super) fn set_release_delay_ms(delay_ms: c_long) {
        if release_delay_ms() != delay_ms {
            // Without a delay mimalloc no longer looks for pages that wait.
            release_free_pages();
            // SAFETY: it stores one aligned word, which other threads only read. Either value will do.
            unsafe { mi_option_set(mi_option_purge_delay, delay_ms) };
        }
    }

    /// Whether the process may have huge pages. Whoever started it can have forbidden them.
    pub(super) fn has_huge_pages() -> bool {
        // SAFETY: it reads a flag of the process.
        unsafe { libc::prctl(libc::PR_GET_THP_DISABLE, UNUSED, UNUSED, UNUSED, UNUSED) == 0 }
    }

    /// Huge pages that are there stay.
    pub(super) fn allow_huge_pages(is_allowed: bool) {
        let is_disabled = libc::c_ulong::from(!is_allowed);
        // SAFETY: it sets a flag of the process, which changes no content of memory.
        unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, is_disabled, UNUSED, UNUSED, UNUSED) };
    }

    pub(super) fn share_one_heap() {
        // SAFETY: it sets a limit for the heaps that are made from now on.
        #[cfg(target_env = "gnu")]
        unsafe {
            libc::mallopt(libc::M_ARENA_MAX, 1);
        }
    }

    /// glibc keeps twice the largest block that was freed. `mallopt` would end that adaptation.
    pub(super) fn keep_spare_pages() {
        // SAFETY: the block is freed once, and never used.
        unsafe { libc::free(std::hint::black_box(libc::malloc(4 << 20))) }
    }

    /// Those of mimalloc, and those of the C library, from which RocksDB and librdkafka allocate.
    pub(super) fn release_free_pages() {
        // SAFETY: any thread may call them at any time, and they touch no block that is in use.
        unsafe {
            #[cfg(target_env = "gnu")]
            libc::malloc_trim(0);
            mi_collect(true);
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    pub(super) fn has_huge_pages() -> bool {
        false
    }

    pub(super) fn allow_huge_pages(_is_allowed: bool) {}

    pub(super) fn release_small_ranges() {}

    pub(super) fn share_one_heap() {}

    pub(super) fn keep_spare_pages() {}

    pub(super) fn release_free_pages() {}

    pub(super) fn release_delay_ms() -> i64 {
        0
    }

    pub(super) fn set_release_delay_ms(_delay_ms: i64) {}
}

#[cfg(all(test, target_os = "linux"))]
#[allow(unsafe_code, reason = "an allocator is called with addresses")]
mod tests {
    use std::alloc::{GlobalAlloc, Layout};

    use super::system;

    #[test]
    fn freed_pages_go_back_to_the_system() {
        system::release_small_ranges();
        assert!(is_released(system::release_free_pages));
        system::set_release_delay_ms(0);
        assert!(is_released(|| ()));
    }

    #[test]
    fn freed_pages_between_live_blocks_go_back_to_the_system() {
        const BLOCK_COUNT: usize = 1024;
        const KEPT_ONE_IN: usize = 32;
        super::prepare(Some(256 << 20));
        let layout = Layout::from_size_align(64 << 10, 4096).expect("a small alignment");
        // SAFETY: each block is written before it is freed; `mincore` only looks at its addresses.
        let resident_count = unsafe {
            let blocks = [(); BLOCK_COUNT].map(|()| mimalloc::MiMalloc.alloc(layout));
            blocks.iter().for_each(|block| block.write_bytes(1, layout.size()));
            for (_, block) in blocks.iter().enumerate().filter(|(index, _)| index % KEPT_ONE_IN != 0) {
                mimalloc::MiMalloc.dealloc(*block, layout);
            }
            system::release_free_pages();
            let is_resident = |block: &&*mut u8| {
                let mut first_page = 0u8;
                assert_eq!(libc::mincore(block.cast(), 1, &raw mut first_page), 0);
                first_page & 1 == 1
            };
            blocks.iter().filter(is_resident).count()
        };
        assert!(resident_count < BLOCK_COUNT / 2, "{resident_count} blocks are resident");
    }

    #[test]
    fn threads_of_a_small_process_get_no_heaps_of_their_own() {
        const THREADS: usize = 8;
        super::prepare(Some(256 << 20));
        let all_alive = std::sync::Barrier::new(THREADS);
        let heap_of_thread = || {
            // SAFETY: the block is not used.
            let block = unsafe { libc::malloc(2048) };
            all_alive.wait();
            // Each heap begins at a multiple of 64 MiB.
            std::hint::black_box(block).addr() >> 26
        };
        let heaps: std::collections::BTreeSet<usize> = std::thread::scope(|scope| {
            let threads = [(); THREADS].map(|()| scope.spawn(heap_of_thread));
            threads.map(|thread| thread.join().expect("it ends")).into()
        });
        assert!(heaps.len() < THREADS, "{heaps:?}");
    }

    fn is_released(after_free: fn()) -> bool {
        let layout = Layout::from_size_align(4 << 20, 4096).expect("a small alignment");
        let mut pages = vec![0u8; layout.size() / 4096];
        // SAFETY: the block is written before it is freed; `mincore` only looks at its addresses.
        unsafe {
            let block = mimalloc::MiMalloc.alloc(layout);
            block.write_bytes(1, layout.size());
            mimalloc::MiMalloc.dealloc(block, layout);
            after_free();
            assert_eq!(libc::mincore(block.cast(), layout.size(), pages.as_mut_ptr()), 0);
        }
        pages.iter().filter(|page| *page & 1 == 1).count() < pages.len() / 2
    }
}

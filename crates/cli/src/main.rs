//! The `weir` binary: sets the allocator and calls `weir_cli::main`.

mod allocator;

/// The small blocks are fast when memory is allocated on one thread and freed on another, as batches are.
#[global_allocator]
static ALLOCATOR: allocator::LargeBlocks<mimalloc::MiMalloc> = allocator::LargeBlocks(mimalloc::MiMalloc);

fn main() {
    weir_cli::main()
}

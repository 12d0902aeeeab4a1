//! The allocator of the server, and of the baseline in the benchmark: mimalloc, configured to reserve memory in steps
//! of 128 MiB, and to return large blocks to the operating system (`src/stand-ins/allocator/reserve.c`).

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_long;

use libmimalloc_sys::{mi_malloc, mi_realloc};

/// The alignment that each block of mimalloc has.
const WORD: usize = size_of::<usize>();

/// Blocks up to this many bytes are always kept for reuse.
const KEPT_BLOCK_MIN: u64 = 2 << 20;

/// A block that is larger than one part in this many of the process's memory is returned to the operating system as
/// soon as it is freed.
const KEPT_BLOCK_PART: u64 = 128;

/// Up to this many bytes of memory, all threads share one arena of the C library's allocator. With more, each has its
/// own, so that concurrent reads don't wait for each other.
const SHARED_ARENA_MEMORY_MAX: u64 = 1 << 30;

unsafe extern "C" {
    safe fn rqlite_share_one_arena();
    safe fn rqlite_return_blocks_from(kib: c_long);
}

/// Adapts the allocator to a process that may use `memory` bytes.
///
/// mimalloc keeps a freed block for a while, because getting new memory from the system is slow. With little memory,
/// the large blocks that one request has freed would add up with those of the next request, and exceed the limit.
///
/// The same holds for the many small blocks that SQLite gets from the C library to prepare a long statement. Once they
/// are freed, they may stay in the arena of that thread, where no other thread can use them.
pub fn adapt_to(memory: u64) {
    let kib = (memory / KEPT_BLOCK_PART).max(KEPT_BLOCK_MIN) >> 10;
    rqlite_return_blocks_from(c_long::try_from(kib).unwrap_or(c_long::MAX));
    if memory <= SHARED_ARENA_MEMORY_MAX {
        rqlite_share_one_arena();
    }
}

/// mimalloc as Rust's allocator. Unlike [`mimalloc::MiMalloc`], it calls the slower functions for aligned blocks only
/// if a block needs them.
pub struct MiMalloc;

// SAFETY: all blocks come from mimalloc, whose plain and aligned functions accept each other's blocks. The plain
// functions serve only layouts that any block satisfies.
unsafe impl GlobalAlloc for MiMalloc {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are passed on, here and below.
        unsafe {
            if layout.align() <= WORD { mi_malloc(layout.size()).cast() } else { mimalloc::MiMalloc.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { mimalloc::MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as in `alloc`.
        unsafe { mimalloc::MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe {
            if layout.align() <= WORD {
                mi_realloc(block.cast(), size).cast()
            } else {
                mimalloc::MiMalloc.realloc(block, layout, size)
            }
        }
    }
}

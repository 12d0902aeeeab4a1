//! The allocator of the server, and of the baseline in the benchmark: mimalloc, which reserves memory in steps of
//! 128 MiB, and returns large blocks to the system (`reserve.c`).

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{mi_malloc, mi_realloc};

/// The alignment that each block of mimalloc has.
const WORD: usize = size_of::<usize>();

/// mimalloc as Rust's allocator. Unlike [`mimalloc::MiMalloc`], it calls the slower functions for aligned blocks only if a block
/// needs them.
pub struct MiMalloc;

// SAFETY: all blocks come from mimalloc, whose plain and aligned functions accept each other's blocks. The plain functions serve
// only layouts that any block satisfies.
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

//! Routes allocations through the memory profiler, but only while a profile is recorded. Even when it records nothing,
//! the profiler's allocator costs about as many instructions as mimalloc itself.

use std::alloc::{GlobalAlloc, Layout};
use std::sync::atomic::{AtomicUsize, Ordering};

use rustfs_mimalloc_profiling::SamplingAllocator;

/// Number of [`Sampling`] guards. Relaxed ordering is enough: a thread that frees a sampled block got it from a thread
/// that saw a guard, so it sees that guard too.
static SAMPLINGS: AtomicUsize = AtomicUsize::new(0);

/// The global allocator of a program that can record memory profiles.
pub struct ProfiledAllocator<A> {
    plain: A,
    sampling: SamplingAllocator<A>,
}

impl<A> ProfiledAllocator<A> {
    /// Uses `sampled` while a profile is recorded, and `plain` otherwise.
    ///
    /// # Safety
    /// Both must accept each other's blocks.
    pub const unsafe fn new(plain: A, sampled: A) -> Self {
        Self { plain, sampling: SamplingAllocator::with_allocator(sampled) }
    }
}

/// Lets the profiler see all allocations until this guard is dropped.
pub(crate) struct Sampling(());

impl Sampling {
    pub(crate) fn begin() -> Self {
        SAMPLINGS.fetch_add(1, Ordering::Relaxed);
        // The profiler refuses to start before it has seen an allocation.
        drop(std::hint::black_box(Box::new(0)));
        Self(())
    }
}

impl Drop for Sampling {
    fn drop(&mut self) {
        SAMPLINGS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Defines a method that calls the same method of the plain allocator, or of the profiler's.
macro_rules! forward {
    ($method:ident($($argument:ident: $kind:ty),*) -> $result:ty) => {
        #[inline]
        unsafe fn $method(&self, $($argument: $kind),*) -> $result {
            // This is a separate function so that the usual path doesn't have to save registers.
            #[cold]
            #[inline(never)]
            unsafe fn sample($($argument: $kind,)* allocator: &impl GlobalAlloc) -> $result {
                // SAFETY: the caller's guarantees are passed on.
                unsafe { allocator.$method($($argument),*) }
            }
            let is_sampled = SAMPLINGS.load(Ordering::Relaxed) > 0;
            // SAFETY: the caller's guarantees are passed on.
            unsafe { if is_sampled { sample($($argument,)* &self.sampling) } else { self.plain.$method($($argument),*) } }
        }
    };
}

// SAFETY: each call reaches one of the two allocators unchanged, and they accept each other's blocks.
unsafe impl<A: GlobalAlloc> GlobalAlloc for ProfiledAllocator<A> {
    forward!(alloc(layout: Layout) -> *mut u8);
    forward!(alloc_zeroed(layout: Layout) -> *mut u8);
    forward!(dealloc(block: *mut u8, layout: Layout) -> ());
    forward!(realloc(block: *mut u8, layout: Layout, size: usize) -> *mut u8);
}

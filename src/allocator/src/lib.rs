//! The allocator of the server, and of the baseline in the benchmark: mimalloc, which reserves memory in steps of
//! 128 MiB, and returns large blocks to the system (`reserve.c`).

pub use mimalloc::MiMalloc;

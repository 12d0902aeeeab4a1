//! Reads the number of instructions and allocations from a profile that callgrind wrote with `--compress-strings=no`.
//!
//! An allocation is a call into mimalloc or into the C library's allocator, which serves SQLite. Both are written in C,
//! so their functions keep their names whatever the Rust compiler inlines, and whatever wraps them.
//!
//! Source: valgrind 3.19 manual, "Callgrind Format Specification".

use anyhow::{Context, ensure};

/// The functions of the C library that return memory.
const FROM_LIBC: [&str; 6] = ["malloc", "calloc", "realloc", "memalign", "posix_memalign", "aligned_alloc"];

/// The sums over all threads.
#[derive(Debug, PartialEq)]
pub struct Totals {
    pub instructions: u64,
    /// A reallocation counts as one.
    pub allocations: u64,
}

/// Returns the totals of `profile`. It is an error if one of them is zero.
pub fn totals(profile: &str) -> anyhow::Result<Totals> {
    let mut caller = "";
    let mut callee = "";
    let mut totals = Totals { instructions: 0, allocations: 0 };
    for line in profile.lines() {
        if let Some(name) = line.strip_prefix("fn=") {
            caller = plain(name);
        } else if let Some(name) = line.strip_prefix("cfn=") {
            callee = plain(name);
        } else if let Some(calls) = line.strip_prefix("calls=") {
            if allocates(callee) && !is_in_allocator(caller) {
                totals.allocations += first_number(calls)?;
            }
        } else if let Some(events) = line.strip_prefix("totals: ") {
            totals.instructions = first_number(events)?;
        }
    }
    ensure!(totals.instructions > 0, "the profile has no instructions");
    ensure!(totals.allocations > 0, "the profile has no allocations; is the program stripped, or its allocator new?");
    Ok(totals)
}

/// Returns a function's name without the version of its symbol (`@@GLIBC_2.2.5`) and the depth of recursion (`'2`).
fn plain(name: &str) -> &str {
    name.split(['@', '\'']).next().unwrap_or(name)
}

fn allocates(function: &str) -> bool {
    // Functions such as `mi_malloc_size` only report a size, and allocate nothing.
    is_in_allocator(function) && (function.contains("alloc") || function == "memalign") && !function.ends_with("_size")
}

fn is_in_allocator(function: &str) -> bool {
    let is_mimalloc = function.trim_start_matches('_').starts_with("mi_");
    is_mimalloc || FROM_LIBC.contains(&function)
}

fn first_number(text: &str) -> anyhow::Result<u64> {
    let number = text.split(' ').next().and_then(|number| number.parse().ok());
    number.with_context(|| format!("the profile has {text:?} in place of a number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_from_outside_of_an_allocator_are_allocations() {
        check("__rustc::__rust_alloc", "mi_malloc_aligned", 7);
        check("rqlite_http::query::{{closure}}'2", "mi_zalloc", 7);
        check("__rustc::__rust_realloc", "mi_realloc_aligned'2", 7);
        check("sqlite3MemMalloc", "malloc", 7);
        check("sqlite3MemRealloc", "realloc@@GLIBC_2.2.5", 7);

        check("alloc::raw_vec::finish_grow", "__rustc::__rust_alloc", 0);
        check("mi_malloc_aligned", "mi_theap_malloc_aligned", 0);
        check("_mi_theap_realloc_zero", "mi_theap_umalloc", 0);
        check("realloc", "malloc", 0);
        check("__rustc::__rust_dealloc", "mi_free", 0);
        check("main", "mi_malloc_usable_size", 0);

        #[track_caller]
        fn check(caller: &str, callee: &str, want: u64) {
            let profile = format!(
                "events: Ir\nsummary: 900\n\nfn=main\n0 10\ncfn=calloc\ncalls=100 0 \n0 500\n\n\
                 fn={caller}\n0 20\ncfi=???\ncfn={callee}\ncalls=7 +35 \n* 370\n\ntotals: 900\n"
            );
            assert_eq!(totals(&profile).unwrap(), Totals { instructions: 900, allocations: 100 + want });
        }
    }

    #[test]
    fn a_count_of_zero_is_an_error() {
        let error = |profile| totals(profile).unwrap_err().to_string();
        assert!(error("fn=main\ncfn=malloc\ncalls=1 0\n0 5\n").contains("no instructions"));
        assert!(error("fn=main\ncfn=malloc\ncalls=1 0\n0 5\ntotals: 0\n").contains("no instructions"));
        assert!(error("fn=main\ncfn=0x00007b27e9\ncalls=1 0\n0 5\ntotals: 5\n").contains("no allocations"));
        assert!(error("totals: many").contains("in place of a number"));
    }
}

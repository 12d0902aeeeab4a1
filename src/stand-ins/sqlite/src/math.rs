//! The mathematical functions that SQLite calls. `src/stand-ins/sqlite/sqlite.c` declares them.
//!
//! The crate `libm` uses only basic operations such as addition and multiplication, which every processor rounds in the
//! same way. Its results therefore have the same bits on every machine.

/// Defines functions for C. The name `sin` becomes `rqlite_sin`.
macro_rules! export {
    ($($name:ident($($argument:ident),+))*) => {$(
        // SAFETY: no other symbol has this name; a duplicate would be a linker error.
        #[unsafe(export_name = concat!("rqlite_", stringify!($name)))]
        extern "C" fn $name($($argument: f64),+) -> f64 {
            libm::$name($($argument),+)
        }
    )*};
}

export! {
    acos(x) acosh(x) asin(x) asinh(x) atan(x) atan2(y, x) atanh(x) ceil(x) cos(x) cosh(x) exp(x) floor(x) fmod(x, y)
    log(x) log10(x) log2(x) pow(x, y) sin(x) sinh(x) sqrt(x) tan(x) tanh(x) trunc(x)
}

/// Sorts the values of `median()`. The order is total, so the result doesn't depend on the algorithm.
///
/// # Safety
/// `values` must point to `count` numbers that nothing else uses.
#[unsafe(no_mangle)]
unsafe extern "C" fn rqlite_sort(values: *mut f64, count: std::ffi::c_uint) {
    // SAFETY: see above.
    unsafe { std::slice::from_raw_parts_mut(values, count as usize) }.sort_unstable_by(f64::total_cmp);
}

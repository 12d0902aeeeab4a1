//! Patches SQLite (`src/stand-ins/sqlite/changes.rs`), and compiles it with the options in
//! `src/stand-ins/sqlite/sqlite.c`. C compiler flags from the environment, such as those of a distribution's package
//! build, can change the speed and the size of SQLite, but never a result.
#![allow(clippy::disallowed_methods)]

mod changes;

use std::path::{Path, PathBuf};
use std::{env, fs};

/// Flags that decide how the compiler treats floating-point numbers and the type `char`. They are passed after the
/// flags in `CFLAGS`, because the last of two conflicting flags wins.
const LAST_FLAGS: &[&str] = &[
    // These undo `-ffast-math` and `-Ofast`.
    "-fno-fast-math",
    "-fno-unsafe-math-optimizations",
    "-fno-associative-math",
    "-fno-reciprocal-math",
    "-fno-finite-math-only",
    "-fsigned-zeros",
    "-ftrapping-math",
    // No fused multiply-add, which rounds once instead of twice. This flag must come after `-fno-fast-math`, which
    // makes some versions of clang revert to their default.
    "-ffp-contract=off",
    // On ARM, `char` is unsigned by default.
    "-fsigned-char",
    // rustc's linker may be unable to read the object files that another compiler writes for link-time optimisation.
    "-fno-lto",
];

fn main() {
    assert!(
        env::var_os("LIBSQLITE3_SYS_USE_PKG_CONFIG").is_none_or(|value| value == "0"),
        "LIBSQLITE3_SYS_USE_PKG_CONFIG asks for the system's SQLite, which may compute something else than other nodes: \
         remove it from the environment"
    );
    let own_c = [
        "added.c",
        "depth.c",
        "depth.h",
        "pages.c",
        "rowids.c",
        "scans.c",
        "schema.c",
        "series.c",
        "shadows.c",
        "spelled.c",
        "sqlite.c",
        "statements.c",
        "switches.c",
        "watch.c",
        "work.c",
        "work.h",
    ];
    for file in ["build.rs", "changes.rs"].into_iter().chain(own_c) {
        println!("cargo::rerun-if-changed={file}");
    }
    // Don't compile SQLite for Clippy. Clippy links nothing, and has an output directory of its own, so it would cause
    // a second, useless compilation.
    if cfg!(clippy) {
        return;
    }
    let source = env::var_os("DEP_SQLITE3_INCLUDE").expect("libsqlite3-sys tells where its sqlite3.c is");
    let source = fs::read_to_string(Path::new(&source).join("sqlite3.c")).expect("sqlite3.c can be read");
    let directory = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    fs::write(directory.join("sqlite3.c"), changes::apply(source)).expect("OUT_DIR can be written to");
    let object = directory.join("sqlite.o");

    let mut build = cc::Build::new();
    build.include(&directory).warnings(false);
    let compiler = build.get_compiler();
    for flag in compiler.args().iter().filter_map(|flag| flag.to_str()) {
        // Check only the flag's name, without its value and without paths, because the project may be in a directory
        // whose name contains `SQLITE_`.
        let name = flag.split(['=', '/']).next().unwrap_or_default();
        assert!(
            !name.contains("SQLITE_"),
            "`{flag}` in CFLAGS would change what SQLite computes, and all nodes of a cluster must compute the same; \
             remove it, and see src/stand-ins/sqlite/sqlite.c for the options that are set"
        );
    }
    let mut command = compiler.to_command();
    command.args(LAST_FLAGS).args(["-c", "sqlite.c", "-o"]).arg(&object);
    let status = command.status().expect("a C compiler is installed");
    assert!(status.success(), "{command:?} failed: {status}");

    // Without `.cargo/config.toml`, libsqlite3-sys also provides a SQLite, with other options. `+whole-archive` links all
    // of ours, so no symbol remains that the linker would take from the other copy.
    build.object(object).link_lib_modifier("+whole-archive").compile("rqlite_sqlite");
}

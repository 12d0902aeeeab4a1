//! Passes the compiler's version to the crate.

fn main() {
    println!("cargo::rustc-env=RQLITE_RUSTC_VERSION={}", rustc_version().unwrap_or("unknown".to_string()));
    println!("cargo::rerun-if-changed=build.rs");
}

/// Returns the compiler's version: `1.95.0` if it calls itself `rustc 1.95.0 (59807616e 2026-04-14)`.
fn rustc_version() -> Option<String> {
    let rustc = std::env::var_os("RUSTC")?;
    let output = std::process::Command::new(rustc).arg("--version").output().ok()?;
    String::from_utf8(output.stdout).ok()?.split(' ').nth(1).map(str::to_string)
}

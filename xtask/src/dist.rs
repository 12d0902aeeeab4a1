//! `cargo xtask dist`: makes the packages of a release, and tries the Debian package in a copy of this system.

mod profile;

use std::env::consts::ARCH;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, ensure};

use crate::step::{cargo, output};
use crate::tool;

/// Where everything goes.
const DIRECTORY: &str = "target/dist";

/// The oldest C library that the programs run with: that of Debian 10 and RHEL 8.
const GLIBC: &str = "2.28";

/// The linker for that library, and its Python environment.
const ZIG: &str = "ziglang==0.15.2";
const ENVIRONMENT: &str = "target/zig";

/// Without the numbers of lines, the programs have a quarter of the size.
const WITHOUT_LINES: (&str, &str) = ("CARGO_PROFILE_RELEASE_DEBUG", "false");

pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    env::set_current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))?;
    if Path::new(DIRECTORY).exists() {
        fs::remove_dir_all(DIRECTORY)?;
    }
    // For the whole workspace, libraries have the features that the tests ask for, and aren't built again.
    cargo(&["build", "--workspace", "--example", "manuals"])?;
    let written = Command::new("target/debug/examples/manuals").arg(format!("{DIRECTORY}/manuals")).status();
    ensure!(written.context("the example `manuals` didn't start")?.success(), "cannot write the manuals");
    let target = format!("{ARCH}-unknown-linux-gnu");
    build(&target)?;

    let version = env!("CARGO_PKG_VERSION");
    let package = |version: &str| -> anyhow::Result<String> {
        let file = format!("{DIRECTORY}/rqlite_{version}_{ARCH}.deb");
        tool::run(
            "deb",
            "3.8.0",
            &["--no-build", "--no-strip", "--target", &target, "--deb-version", version, "--output", &file],
            &[],
        )?;
        Ok(file)
    };
    let debian = package(version)?;
    make_archive(version, &target)?;
    fs::copy("packaging/entrypoint.sh", format!("{DIRECTORY}/entrypoint.sh"))?;
    let python = format!("{ENVIRONMENT}/bin/python");
    let collected =
        Command::new("packaging/extensions.sh").args([&format!("{DIRECTORY}/extensions"), &python]).status();
    ensure!(
        collected.context("extensions.sh didn't start")?.success(),
        "cannot collect the SQLite extensions of the image"
    );
    if arguments.iter().any(|argument| argument == "--no-test") {
        return Ok(());
    }
    // A tilde comes before everything else in the order of versions.
    let older = package(&format!("{version}~older"))?;
    let tried = Command::new("packaging/debian/try.sh").args([&older, &debian]).status();
    ensure!(tried.context("try.sh didn't start")?.success(), "the Debian package doesn't work");
    fs::remove_file(older).context("the older package is there")
}

fn build(target: &str) -> anyhow::Result<()> {
    let profile = profile::record(target, &[WITHOUT_LINES])?;
    if !Path::new(ENVIRONMENT).join("bin/pip").exists() {
        let made = Command::new("python3").args(["-m", "venv", ENVIRONMENT]).status()?;
        ensure!(made.success(), "cannot make {ENVIRONMENT}");
    }
    let installed = Command::new(format!("{ENVIRONMENT}/bin/pip")).args(["install", "-q", ZIG]).status()?;
    ensure!(installed.success(), "cannot install {ZIG} from PyPI");
    let bin = fs::canonicalize(ENVIRONMENT)?.join("bin");
    let path = format!("{}:{}", bin.display(), env::var("PATH")?);
    let commit = output(Command::new("git").args(["rev-parse", "--short", "HEAD"]))?;
    let variables = [
        ("PATH", path.as_str()),
        WITHOUT_LINES,
        // The history names it, for restores with the same SQLite.
        ("RQLITE_COMMIT", commit.as_str()),
    ];
    // The profile was recorded with this setting, which zigbuild switches off. Without it, each crate that uses a procedural
    // macro gets other symbols, and the profile no longer fits.
    let as_recorded = "target-applies-to-host=true";
    let (with_glibc, optimised) = (format!("{target}.{GLIBC}"), profile.config());
    let common = ["--release", "--target", &with_glibc, "--config", as_recorded, "--config", &optimised];
    let zig = |verb, more: &[&str]| tool::run_verb("zigbuild", "0.25.0", verb, &[&common, more].concat(), &variables);
    zig("build", &["--bin", "rqlite"])?;
    // The server keeps the names of its functions, for reports of crashes and for profiles. Zig would remove them together
    // with the debug information of libraries.
    zig("rustc", &["--bin", "rqlited", "--", "-Cstrip=none"])?;
    let server = format!("target/{target}/release/rqlited");
    let stripped = Command::new("strip").args(["--strip-debug", &server]).status();
    ensure!(stripped.context("strip didn't start")?.success(), "cannot strip {server}");
    profile.check(&server)
}

/// Puts the programs and their manuals into an archive, for systems without Debian's packages.
fn make_archive(version: &str, target: &str) -> anyhow::Result<()> {
    let name = format!("rqlite-{version}-{ARCH}-linux");
    let root = Path::new(DIRECTORY).join(&name);
    for (directory, files) in [
        ("bin", vec![format!("target/{target}/release/rqlited"), format!("target/{target}/release/rqlite")]),
        (
            "share",
            fs::read_dir(format!("{DIRECTORY}/manuals"))?
                .map(|file| Ok(file?.path().display().to_string()))
                .collect::<anyhow::Result<_>>()?,
        ),
        (".", vec!["LICENSE".into(), "README.md".into(), "packaging/debian/rqlited.service".into()]),
    ] {
        fs::create_dir_all(root.join(directory))?;
        for file in files {
            let path = Path::new(&file);
            fs::copy(path, root.join(directory).join(path.file_name().context("it is a file")?))
                .context(file.clone())?;
        }
    }
    let archive = format!("{name}.tar.gz");
    let mut pack = Command::new("tar");
    pack.args(["-C", DIRECTORY, "--owner=0", "--group=0", "-czf", &format!("{DIRECTORY}/{archive}"), &name]);
    ensure!(pack.status()?.success(), "cannot make {archive}");
    fs::remove_dir_all(root).context("the directory is there")
}

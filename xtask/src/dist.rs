//! `cargo xtask dist`: makes the packages of a release, and tests the Debian package in a copy of this system.

mod profile;

use std::env::consts::ARCH;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, bail};

use crate::packages::{install, install_from_pypi, is_installed};
use crate::step::{ROOT, cargo, output, run_to};
use crate::tool;

/// The output directory.
const DIRECTORY: &str = "target/dist";

/// The oldest C library that the programs run with: that of Debian 10 and RHEL 8.
const GLIBC: &str = "2.28";

/// Zig, which links against that version of glibc, and the Python environment into which Zig is installed.
const ZIG: &str = "ziglang==0.15.2";
const ENVIRONMENT: &str = "target/zig";

/// The profile in `Cargo.toml` with which the programs are built.
const CARGO_PROFILE: &str = "packages";

/// The versions of cargo-deb and cargo-zigbuild.
const DEB: &str = "3.8.0";
const ZIGBUILD: &str = "0.25.0";

/// The tools that build the Debian package and those that test it, each with the Debian package that provides it.
const BUILD_TOOLS: [(&str, &str); 2] = [("dpkg-shlibdeps", "dpkg-dev"), ("xz", "xz-utils")];
const TEST_TOOLS: [(&str, &str); 4] =
    [("systemctl", "systemd"), ("ps", "procps"), ("ip", "iproute2"), ("curl", "curl")];

pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    env::set_current_dir(ROOT)?;
    if Path::new(DIRECTORY).exists() {
        fs::remove_dir_all(DIRECTORY)?;
    }
    let is_tested = match arguments {
        [] => true,
        [flag] if flag == "--no-test" => false,
        _ => bail!("the only argument is --no-test"),
    };
    let test_tools: &[_] = if is_tested { &TEST_TOOLS } else { &[] };
    install_tools(&[&BUILD_TOOLS, test_tools].concat())?;
    // Built with the release profile, these two packages reuse the libraries that `cargo build --release` has compiled.
    cargo(&["build", "--release", "--package", "bench", "--package", "manuals"])?;
    run_to("write the manuals", Command::new("target/release/manuals").arg(format!("{DIRECTORY}/manuals")))?;
    let target = format!("{ARCH}-unknown-linux-gnu");
    build(&target)?;

    let version = env!("CARGO_PKG_VERSION");
    let package = |version: &str, compression: &[&str]| -> anyhow::Result<String> {
        let file = format!("{DIRECTORY}/rqlite_{version}_{ARCH}.deb");
        let built = ["--no-build", "--no-strip", "--profile", CARGO_PROFILE, "--target", &target];
        // Use the system's compressor: cargo-deb is built without optimisation, so its own compression is slow.
        let written = ["--compress-system", "--deb-version", version, "--output", &file];
        tool::run("deb", DEB, &[&built[..], &written, compression].concat(), &[])?;
        Ok(file)
    };
    let debian = package(version, &[])?;
    make_archive(version, &target)?;
    fs::copy("packaging/entrypoint.sh", format!("{DIRECTORY}/entrypoint.sh"))?;
    let python = format!("{ENVIRONMENT}/bin/python");
    let extensions = format!("{DIRECTORY}/extensions");
    run_to(
        "collect the image's SQLite extensions",
        Command::new("packaging/extensions.sh").args([extensions, python]),
    )?;
    if !is_tested {
        return Ok(());
    }
    // In a Debian version, a tilde sorts before everything else, so this package counts as an older version.
    let older = package(&format!("{version}~older"), &["--fast"])?;
    run_to("install and run the Debian package", Command::new("packaging/debian/try.sh").args([&older, &debian]))?;
    fs::remove_file(older).context("the older package is there")
}

/// Installs everything first, so that a missing tool doesn't end the run after the long builds.
fn install_tools(programs: &[(&str, &str)]) -> anyhow::Result<()> {
    let missing = programs.iter().filter(|(program, _)| !is_installed(program));
    let missing: Vec<&str> = missing.map(|(_, package)| *package).collect();
    if !missing.is_empty() {
        install(&missing).with_context(|| format!("packages need {}", missing.join(" and ")))?;
    }
    install_from_pypi(ENVIRONMENT, &[ZIG])?;
    tool::install("zigbuild", ZIGBUILD)?;
    tool::install("deb", DEB)
}

/// Returns the path of a program that was built for packages.
fn program(target: &str, name: &str) -> String {
    format!("target/{target}/{CARGO_PROFILE}/{name}")
}

fn build(target: &str) -> anyhow::Result<()> {
    let profile = profile::record(target)?;
    let bin = fs::canonicalize(ENVIRONMENT)?.join("bin");
    let path = format!("{}:{}", bin.display(), env::var("PATH")?);
    let commit = output(Command::new("git").args(["rev-parse", "--short", "HEAD"]))?;
    let variables = [
        ("PATH", path.as_str()),
        // The log archive records the commit, so that a restore can use the same SQLite.
        ("RQLITE_COMMIT", commit.as_str()),
    ];
    // The PGO profile was recorded with this setting, but zigbuild switches it off. Without the setting, each crate
    // that uses a procedural macro gets different symbols, which the profile doesn't match.
    let as_recorded = "target-applies-to-host=true";
    let with_glibc = format!("{target}.{GLIBC}");
    let optimised = profile.config();
    let common = ["--profile", CARGO_PROFILE, "--target", &with_glibc, "--config", as_recorded, "--config", &optimised];
    let zig = |verb, more: &[&str]| tool::run_verb("zigbuild", ZIGBUILD, verb, &[&common, more].concat(), &variables);
    zig("build", &["--bin", "rqlite"])?;
    // The server keeps its function names, for crash reports and for profiling. Zig would strip them together with the
    // libraries' debug information, so `strip` removes only the debug information afterwards.
    zig("rustc", &["--bin", "rqlited", "--", "-Cstrip=none"])?;
    let server = program(target, "rqlited");
    run_to(&format!("strip {server}"), Command::new("strip").args(["--strip-debug", &server]))?;
    profile.check(&server)
}

/// Puts the programs and their manuals into an archive, for systems without Debian's packages.
fn make_archive(version: &str, target: &str) -> anyhow::Result<()> {
    let name = format!("rqlite-{version}-{ARCH}-linux");
    let root = Path::new(DIRECTORY).join(&name);
    for (directory, files) in [
        ("bin", vec![program(target, "rqlited"), program(target, "rqlite")]),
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
    run_to(&format!("make {archive}"), &mut pack)?;
    fs::remove_dir_all(root).context("the directory is there")
}

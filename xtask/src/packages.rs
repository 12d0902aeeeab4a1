//! Installs packages from Debian and PyPI for other verbs.

use std::process::{Command, Stdio};
use std::{env, fs};

use anyhow::{Context, ensure};

use crate::step::run_to;

pub const TARGET: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target");

/// The name of something that a verb can install, and the function that installs it.
pub type Installer = (&'static str, fn() -> anyhow::Result<()>);

/// Runs the installers with these names, or all of them if there are no names.
pub fn run_installers(installers: &[Installer], names: &[String]) -> anyhow::Result<()> {
    let known: Vec<&str> = installers.iter().map(|(name, _)| *name).collect();
    for name in names {
        ensure!(known.contains(&name.as_str()), "cannot install {name}; choose from {}", known.join(", "));
    }
    for &(name, installer) in installers {
        if names.is_empty() || names.iter().any(|wanted| wanted == name) {
            installer()?;
        }
    }
    Ok(())
}

/// Installs the Debian package of each program that is missing. `programs` pairs a program's name with its package.
pub fn install_missing(programs: &[(&str, &str)]) -> anyhow::Result<()> {
    let missing = programs.iter().filter(|(program, _)| !is_installed(program));
    let missing: Vec<&str> = missing.map(|(_, package)| *package).collect();
    if missing.is_empty() {
        return Ok(());
    }
    install(&missing)
        .with_context(|| format!("the tests need {}: install it, then run this again", missing.join(" and ")))
}

/// Unpacks a Debian package in `target/PACKAGE`, unless its `program` is there already. The package isn't installed,
/// because that could start a service.
pub fn unpack(package: &str, program: &str) -> anyhow::Result<()> {
    let directory = format!("{TARGET}/{package}");
    if fs::exists(format!("{directory}/{program}"))? {
        return Ok(());
    }
    fs::create_dir_all(&directory)?;
    let download = || succeeds(Command::new("apt-get").args(["download", "-q", package]).current_dir(&directory));
    if !download() {
        apt_get(&["update", "-q"])?;
        ensure!(download(), "cannot download Debian's package {package}, which the tests need");
    }
    let unpack = "dpkg --extract *.deb . && rm *.deb";
    run_to(&format!("unpack {package}"), Command::new("sh").args(["-c", unpack]).current_dir(&directory))
}

pub fn is_installed(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

pub fn succeeds(command: &mut Command) -> bool {
    command.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// Makes a Python environment in the folder `environment` with these packages, unless it is there already.
pub fn install_from_pypi(environment: &str, packages: &[&str]) -> anyhow::Result<()> {
    if !succeeds(Command::new("python3").args(["-c", "import ensurepip"])) {
        install(&["python3", "python3-venv"]).context("python3-venv is missing: install it, then run this again")?;
    }
    let installed = format!("{environment}/installed");
    let wanted = packages.join(" ");
    if fs::read_to_string(&installed).is_ok_and(|versions| versions == wanted) {
        return Ok(());
    }
    eprintln!("── pip install {wanted}");
    run_to("make a Python environment", Command::new("python3").args(["-m", "venv", "--clear", environment]))?;
    let mut pip = Command::new(format!("{environment}/bin/pip"));
    run_to(&format!("install {wanted} from PyPI"), pip.args(["install", "-q", "--no-compile"]).args(packages))?;
    fs::write(installed, wanted).context("cannot note what is installed")
}

/// Installs packages with apt-get, if the system has it.
pub fn install(programs: &[&str]) -> anyhow::Result<()> {
    ensure!(is_installed("apt-get"), "this system has no apt-get");
    apt_get(&["update", "-q"])?;
    apt_get(&[&["install", "-q", "-y", "--no-install-recommends"], programs].concat())
}

pub fn apt_get(arguments: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new(if is_root() { "apt-get" } else { "sudo" });
    if !is_root() {
        command.arg("apt-get");
    }
    eprintln!("── apt-get {}", arguments.join(" "));
    run_to(&format!("run apt-get {}", arguments.join(" ")), command.args(arguments))
}

fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt;
    fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

/// Installs Node.js, and puts these packages into `directory`, unless they are there already.
pub fn install_from_npm(directory: &str, packages: &[&str]) -> anyhow::Result<()> {
    install_missing(&[("node", "nodejs"), ("npm", "npm")])?;
    let installed = format!("{directory}/installed");
    let wanted = packages.join(" ");
    if fs::read_to_string(&installed).is_ok_and(|versions| versions == wanted) {
        return Ok(());
    }
    let mut npm = Command::new("npm");
    // Skip the packages' install scripts. None of our programs needs them, and Prisma's script would download engines
    // from outside the registry.
    npm.args(["install", "--silent", "--no-audit", "--no-fund", "--ignore-scripts"]);
    npm.args(["--prefix", directory]).args(packages);
    run_to(&format!("install {wanted}"), &mut npm)?;
    fs::write(installed, wanted).context("cannot note what is installed")
}

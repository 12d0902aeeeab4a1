//! `cargo xtask mutants [NAME...]`: checks that the tests find bugs. Each `sim/mutants/NN-name.patch` adds one bug, and
//! names the checks that must fail with it.
//!
//! ```text
//! what the bug is, in a line or more        (ignored)
//! check: test FILTER                        one of these tests of sim's `it` binary must fail
//! check: unit FILTER                        one of these unit tests of the server must fail
//! check: real FILTER                        one of these tests of the real program must fail
//! check: seeds N                            one of the first N seeds of the simulation must fail
//! check: seeds N from M                     the same, but M is tried first, because it is known to fail
//! check: open N                             no check is known to find the bug; tries N seeds if NAME is given
//! --- a/src/...                             the bug, behind `if crate::planted(NN)`
//! ```
//!
//! Without a NAME all patches are checked, otherwise those whose names contain one of the words. A single copy of the
//! tree, under `target/mutants/`, contains all bugs, so it is built only once. All bugs are off, and `PLANTED=NN`
//! switches one on. `PLANTED=NN,MM` switches on several, so that one run of all tests shows which new bugs they find.
//!
//! The patches are applied in the order of their numbers, and each may build on those before it. A test finds patches
//! that no longer apply. They must be updated by hand.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use crate::step::plain_cargo;

/// Code that is added to `src/lib.rs`, for the bugs to call.
const PLANTED: &str = r#"
/// Whether the bug with this number is switched on.
pub fn planted(number: u32) -> bool {
    static PLANTED: std::sync::OnceLock<Vec<u32>> = std::sync::OnceLock::new();
    let read = || std::env::var("PLANTED").unwrap_or_default().split(',').flat_map(str::parse).collect();
    PLANTED.get_or_init(read).contains(&number)
}
"#;

struct Mutant {
    number: u32,
    name: String,
    patch: PathBuf,
    checks: Vec<Check>,
}

#[derive(Clone)]
enum Check {
    Test(String),
    Unit(String),
    Real(String),
    Seeds { count: u64, first: u64 },
    Open(u64),
}

/// The copy of the tree, which includes changes that aren't committed.
struct Scratch {
    tree: PathBuf,
    target: PathBuf,
}

/// The programs that run with one bug switched on.
struct Programs {
    simulation: PathBuf,
    tests: PathBuf,
    units: PathBuf,
    real: PathBuf,
    /// Working directory for the tests.
    directory: PathBuf,
    /// Seeds that have been run without any bug.
    healthy: Mutex<BTreeSet<u64>>,
}

pub fn run(words: &[String]) -> anyhow::Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("xtask has a parent")?;
    let mutants = read(&root.join("sim/mutants"))?;
    let scratch = Scratch { tree: root.join("target/mutants/tree"), target: root.join("target/mutants/target") };
    scratch.renew(root, &mutants)?;
    // The tests look there for the programs that they need.
    std::os::unix::fs::symlink(root.join("target"), scratch.tree.join("target"))?;
    scratch.adopt_dependencies(&root.join("target/debug"))?;
    let programs = crate::test::prepare(|| scratch.build())?;

    let is_wanted = |mutant: &&Mutant| words.is_empty() || words.iter().any(|word| mutant.name.contains(word.as_str()));
    let wanted = mutants.iter().filter(is_wanted);
    let all = wanted.flat_map(|mutant| mutant.checks.iter().map(move |check| (mutant, check)));
    let (open, mut checks): (Vec<_>, Vec<_>) = all.partition(|(_, check)| matches!(check, Check::Open(_)));
    if words.is_empty() {
        open.iter().for_each(|(mutant, _)| println!("{:<44} open", mutant.name));
    } else {
        checks.extend(open);
    }
    ensure!(!checks.is_empty(), "no such mutant");
    // What takes longest comes first, so that no core is idle at the end.
    checks.sort_by_key(|(_, check)| (!matches!(check, Check::Real(_)), !matches!(check, Check::Seeds { .. })));
    let (left, survivors) = (Mutex::new(checks.into_iter()), Mutex::new(Vec::new()));
    let work = || -> anyhow::Result<()> {
        loop {
            let next = left.lock().expect("no check panics").next();
            let Some((mutant, check)) = next else { return Ok(()) };
            let started = Instant::now();
            let caught =
                programs.check(mutant.number, check, !words.is_empty()).with_context(|| mutant.name.clone())?;
            if caught.is_none() {
                survivors.lock().expect("no check panics").push(mutant.name.clone());
            }
            let (name, check, seconds) = (&mutant.name, check.text(), started.elapsed().as_secs());
            println!("{name:<44} {check:<28} {seconds:>4} s  {}", caught.as_deref().unwrap_or("SURVIVED"));
        }
    };
    thread::scope(|scope| {
        // With a bug, many tests of the real program only wait until they give up.
        let workers: Vec<_> = (0..2 * thread::available_parallelism()?.get()).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("no check panics"))
    })?;
    let survivors = survivors.into_inner()?;
    ensure!(survivors.is_empty(), "checks passed although a bug was there: {}", survivors.join(", "));
    Ok(())
}

fn read(directory: &Path) -> anyhow::Result<Vec<Mutant>> {
    let mut mutants = Vec::new();
    for entry in fs::read_dir(directory)? {
        let patch = entry?.path();
        let text = fs::read_to_string(&patch)?;
        let checks: anyhow::Result<Vec<Check>> = text
            .lines()
            .take_while(|line| !line.starts_with("--- "))
            .filter_map(|line| line.strip_prefix("check: "))
            .map(|line| match line.split_once(' ') {
                Some(("test", filter)) => Ok(Check::Test(filter.into())),
                Some(("unit", filter)) => Ok(Check::Unit(filter.into())),
                Some(("real", filter)) => Ok(Check::Real(filter.into())),
                Some(("seeds", seeds)) => {
                    let (count, first) = seeds.split_once(" from ").unwrap_or((seeds, "0"));
                    let (count, first) = (count.parse()?, first.parse()?);
                    ensure!(first < count, "check: {line}");
                    Ok(Check::Seeds { count, first })
                }
                Some(("open", count)) => Ok(Check::Open(count.parse()?)),
                _ => bail!("check: {line}"),
            })
            .collect();
        let checks = checks.with_context(|| patch.display().to_string())?;
        ensure!(!checks.is_empty(), "{}: no check", patch.display());
        let name = patch.file_stem().context("a patch has a name")?.to_string_lossy().into_owned();
        let number =
            name.split('-').next().unwrap_or_default().parse().with_context(|| format!("{name}: no number"))?;
        mutants.push(Mutant { number, name, patch, checks });
    }
    mutants.sort_by_key(|mutant| mutant.number);
    Ok(mutants)
}

impl Check {
    fn text(&self) -> String {
        match self {
            Self::Test(filter) => format!("test {filter}"),
            Self::Unit(filter) => format!("unit {filter}"),
            Self::Real(filter) => format!("real {filter}"),
            Self::Seeds { count, .. } => format!("seeds {count}"),
            Self::Open(count) => format!("open {count}"),
        }
    }
}

impl Scratch {
    /// Makes the copy equal to `root` with all bugs. They are planted in another copy first, so that cargo sees no change in a file that
    /// ends up as it was.
    fn renew(&self, root: &Path, mutants: &[Mutant]) -> anyhow::Result<()> {
        let listed = git(root, &["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
        // Cargo also applies the root's `.cargo/config.toml` to the copy. With a second one, the flags in it would be added twice, and
        // everything would be built again.
        let names = listed.split('\0').filter(|name| !name.is_empty() && !name.starts_with(".cargo/"));
        // Git still lists a file that was deleted, if that isn't committed.
        let names = names.map(PathBuf::from).filter(|name| root.join(name).is_file()).collect();
        let planted = self.tree.with_file_name("planted");
        mirror(root, &names, &planted)?;
        mutants.iter().try_for_each(|mutant| apply(&mutant.patch, &planted))?;
        fs::OpenOptions::new().append(true).open(planted.join("src/lib.rs"))?.write_all(PLANTED.as_bytes())?;
        mirror(&planted, &names, &self.tree)
    }

    /// Starts with the build output of the tree itself. It contains the same dependencies, which take a quarter of an
    /// hour to build.
    fn adopt_dependencies(&self, built: &Path) -> anyhow::Result<()> {
        if self.target.exists() || !built.exists() {
            return Ok(());
        }
        fs::create_dir_all(&self.target)?;
        // Links are enough, because the build replaces files and never changes them. There are two exceptions: the output of
        // build scripts, so that of the server's own one isn't shared, and the times by which cargo knows what is up to date.
        let copy = |how: &str, from: &Path, to: &Path| {
            let copied = Command::new("cp").arg(how).arg(from).arg(to).status()?;
            ensure!(copied.success(), "cp: {copied}");
            Ok(())
        };
        copy("-al", built, &self.target)?;
        fs::remove_dir_all(self.target.join("debug/.fingerprint"))?;
        copy("-a", &built.join(".fingerprint"), &self.target.join("debug"))?;
        // With the same file, a build of one tree would wait for the other's.
        fs::remove_file(self.target.join("debug/.cargo-lock"))?;
        for entry in fs::read_dir(self.target.join("debug/build"))? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("rqlite-") {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(())
    }

    fn build(&self) -> anyhow::Result<Programs> {
        // Build the whole workspace, as `cargo test --workspace` does. For a single package, the dependencies would
        // have other features, and would be built again.
        let what = ["test", "--no-run", "--quiet", "--workspace", "--lib", "--bin", "sim", "--test", "it"];
        let mut cargo = plain_cargo();
        cargo.args(what).args(["--message-format", "json"]).stderr(Stdio::inherit());
        let built = cargo.current_dir(&self.tree).env("CARGO_TARGET_DIR", &self.target).output()?;
        ensure!(built.status.success(), "the tree with the bugs doesn't build");
        let artifacts = built.stdout.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok());
        let artifacts: Vec<Value> = artifacts.collect();
        let program = |directory: &Path, name: &str, is_test: bool| {
            let manifest = directory.join("Cargo.toml");
            let is_wanted = |artifact: &&Value| {
                artifact["manifest_path"].as_str().map(Path::new) == Some(&manifest)
                    && artifact["target"]["name"] == name
                    && artifact["profile"]["test"] == is_test
                    && artifact["executable"].is_string()
            };
            let artifact = artifacts.iter().find(is_wanted).with_context(|| format!("{name} was not built"))?;
            Ok::<_, anyhow::Error>(PathBuf::from(artifact["executable"].as_str().context("the path isn't text")?))
        };
        let directory = self.tree.join("sim");
        Ok(Programs {
            simulation: program(&directory, "sim", false)?,
            tests: program(&directory, "it", true)?,
            units: program(&self.tree, "rqlite", true)?,
            real: program(&self.tree, "it", true)?,
            directory,
            healthy: Mutex::default(),
        })
    }
}

/// Makes the directory `to` have the files with these `names` in `from`, and no others. Doesn't write files that are already equal.
fn mirror(from: &Path, names: &BTreeSet<PathBuf>, to: &Path) -> anyhow::Result<()> {
    for name in names {
        let (content, copy) = (fs::read(from.join(name))?, to.join(name));
        if !fs::read(&copy).is_ok_and(|old| old == content) {
            fs::create_dir_all(copy.parent().context("a file has a directory")?)?;
            fs::write(&copy, content)?;
        }
    }
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(to.join(&directory))? {
            let entry = entry?;
            let name = directory.join(entry.file_name());
            match entry.file_type()?.is_dir() {
                true => directories.push(name),
                false if !names.contains(&name) => fs::remove_file(entry.path())?,
                false => {}
            }
        }
    }
    Ok(())
}

fn apply(patch: &Path, tree: &Path) -> anyhow::Result<()> {
    // `git apply` would take the paths as relative to the root of the repository, which contains this copy.
    let arguments = ["-p1", "--batch", "--no-backup-if-mismatch", "--input"];
    let output = Command::new("patch").args(arguments).arg(patch).current_dir(tree).output()?;
    ensure!(output.status.success(), "{} doesn't apply:\n{}", patch.display(), text(&output));
    Ok(())
}

impl Programs {
    /// Runs a check with the bug `number`. Returns what failed, or `None` if nothing did. `is_named`: somebody has asked for this very bug.
    fn check(&self, number: u32, check: &Check, is_named: bool) -> anyhow::Result<Option<String>> {
        let run = |number: u32, program: &Path, arguments: &[&str]| {
            let mut command = Command::new(program);
            command.args(arguments).current_dir(&self.directory).env("RUST_BACKTRACE", "0");
            command.env("PLANTED", number.to_string()).output()
        };
        let tests = match check {
            Check::Unit(_) => &self.units,
            Check::Real(_) => &self.real,
            _ => &self.tests,
        };
        match check {
            Check::Test(filter) | Check::Unit(filter) | Check::Real(filter) => {
                let ran = run(number, tests, &[filter])?;
                ensure!(!text(&ran).contains("running 0 tests"), "there is no such test: {filter}");
                if ran.status.success() {
                    return Ok(None);
                }
                // A test of the simulation does the same here as in `cargo xtask test`. But that may not have run since a bug and its test
                // were written.
                if is_named || !matches!(check, Check::Test(_)) {
                    ensure!(run(0, tests, &[filter])?.status.success(), "{filter} fails without the bug too");
                }
                Ok(Some(failures(&text(&ran))))
            }
            Check::Seeds { count, .. } | Check::Open(count) => {
                let first = if let Check::Seeds { first, .. } = check { *first } else { 0 };
                for (tried, seed) in (1..).zip((first..*count).chain(0..first)) {
                    let arguments = ["--seed", &seed.to_string()];
                    let ran = run(number, &self.simulation, &arguments)?;
                    if !ran.status.success() {
                        if self.healthy.lock().expect("no check panics").insert(seed) {
                            let healthy = run(0, &self.simulation, &arguments)?;
                            ensure!(healthy.status.success(), "seed {seed} fails without the bug too");
                        }
                        let text = text(&ran);
                        let verdict = text.lines().rfind(|line| !line.trim().is_empty());
                        let verdict: String = verdict.unwrap_or_default().chars().take(160).collect();
                        return Ok(Some(format!("{tried} seeds tried: {verdict}")));
                    }
                }
                Ok(None)
            }
        }
    }
}

/// Returns the names of the failed tests, and in which case the first of them failed.
fn failures(output: &str) -> String {
    let tests: BTreeSet<&str> = output
        .lines()
        .filter_map(|line| line.strip_prefix("---- ").and_then(|line| line.strip_suffix(" stdout ----")))
        .map(|name| name.rsplit("::").next().unwrap_or(name))
        .collect();
    let case = output.lines().find(|line| line.starts_with("── ") || line.contains("minimal failing input"));
    let names: Vec<&str> = tests.into_iter().collect();
    match case {
        Some(case) => format!("{} ({})", names.join(", "), case.trim_start_matches("── ")),
        None => names.join(", "),
    }
}

fn git(root: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new("git").args(arguments).current_dir(root).output()?;
    ensure!(output.status.success(), "git: {}", text(&output));
    Ok(String::from_utf8(output.stdout)?)
}

fn text(output: &Output) -> String {
    format!("{}\n{}", String::from_utf8_lossy(&output.stderr), String::from_utf8_lossy(&output.stdout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutant_still_fits_the_tree() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let mutants = read(&root.join("sim/mutants")).unwrap();
        // If the tree was a directory inside another repository, `git apply --check` would check nothing.
        let top = git(root, &["rev-parse", "--show-toplevel"]).unwrap();
        assert_eq!(Path::new(top.trim()).canonicalize().unwrap(), root.canonicalize().unwrap());
        assert!(mutants.len() > 20);
        // Check all patches as one, because each may build on those before it.
        let all: Vec<u8> = mutants.iter().flat_map(|mutant| fs::read(&mutant.patch).unwrap()).collect();
        let mut git = Command::new("git");
        git.args(["apply", "--check", "-"]).current_dir(root).stdin(Stdio::piped());
        let mut checking = git.spawn().unwrap();
        checking.stdin.take().unwrap().write_all(&all).unwrap();
        assert!(checking.wait().unwrap().success(), "a patch no longer applies");
    }
}

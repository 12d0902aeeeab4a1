//! Reads the planted bugs in `sim/mutants`.
//!
//! ```text
//! what the bug is, in a line or more        (ignored)
//! check: test FILTER                        one of these tests of sim's `it` binary must fail
//! check: unit CRATE FILTER                  one of these unit tests must fail; CRATE is a folder in `src`, or `rqlite`
//! check: real FILTER                        one of these tests of the real program must fail
//! check: seeds N                            one of the first N seeds of the simulation must fail
//! check: seeds N from M                     the same, but M is tried first, because it is known to fail
//! check: open N                             no check is known to find the bug; tries N seeds if NAME is given
//! --- a/src/...                             the bug, behind `if crate::planted(NN)`
//! ```

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use anyhow::{Context, bail, ensure};

use super::patch::Patch;

pub struct Mutant {
    pub number: u32,
    pub name: String,
    pub file: PathBuf,
    pub patch: Patch,
    pub checks: Vec<Check>,
}

pub enum Check {
    Tests { suite: Suite, filter: String },
    Seeds { count: u64, first: u64 },
    Open(u64),
}

/// A program with tests.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Suite {
    Simulated,
    Real,
    /// The unit tests of this crate.
    Unit(String),
}

/// Returns all bugs in the order of their numbers. Each patch may build on those before it.
pub fn read(root: &Path) -> anyhow::Result<Vec<Mutant>> {
    let mut mutants = Vec::new();
    for entry in fs::read_dir(root.join("sim/mutants"))? {
        let file = entry?.path();
        mutants.push(Mutant::read(&file).with_context(|| file.display().to_string())?);
    }
    mutants.sort_by_key(|mutant| mutant.number);
    Ok(mutants)
}

/// Returns the bugs that `words` name, each by its number or by a part of its name. Without any words, these are all.
pub fn select<'a>(mutants: &'a [Mutant], words: &[String]) -> anyhow::Result<Vec<&'a Mutant>> {
    let is_named = |mutant: &Mutant, word: &String| {
        word.parse().map_or(mutant.name.contains(word.as_str()), |number: u32| number == mutant.number)
    };
    for word in words {
        ensure!(mutants.iter().any(|mutant| is_named(mutant, word)), "sim/mutants has no bug {word}");
    }
    Ok(mutants.iter().filter(|mutant| words.is_empty() || words.iter().any(|word| is_named(mutant, word))).collect())
}

impl Mutant {
    /// Returns a seed that is known to fail with this bug.
    pub fn seed(&self) -> Option<u64> {
        self.checks.iter().find_map(|check| if let Check::Seeds { first, .. } = check { Some(*first) } else { None })
    }

    fn read(file: &Path) -> anyhow::Result<Self> {
        let patch = Patch::parse(&fs::read_to_string(file)?)?;
        let lines = patch.description.lines().filter_map(|line| line.strip_prefix("check: "));
        let checks = lines.map(|line| Check::parse(line).with_context(|| format!("check: {line}")));
        let checks: Vec<Check> = checks.collect::<anyhow::Result<_>>()?;
        ensure!(!checks.is_empty(), "no check");
        let name = file.file_stem().context("a patch has a name")?.to_string_lossy().into_owned();
        let number = name.split('-').next().unwrap_or_default().parse().context("no number")?;
        Ok(Self { number, name, file: file.into(), patch, checks })
    }
}

impl Check {
    fn parse(line: &str) -> anyhow::Result<Self> {
        let tests = |suite, filter: &str| Self::Tests { suite, filter: filter.into() };
        let seeds = |count: &str, first: &str| {
            let (count, first) = (count.parse()?, first.parse()?);
            ensure!(first < count, "the first seed isn't one of them");
            Ok(Self::Seeds { count, first })
        };
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["test", filter] => Ok(tests(Suite::Simulated, filter)),
            ["real", filter] => Ok(tests(Suite::Real, filter)),
            ["unit", name, filter] => Ok(tests(Suite::Unit(name.into()), filter)),
            ["seeds", count] => seeds(count, "0"),
            ["seeds", count, "from", first] => seeds(count, first),
            ["open", count] => Ok(Self::Open(count.parse()?)),
            _ => bail!("xtask/src/mutants/mutant.rs lists the kinds of checks"),
        }
    }

    /// Returns the tests that have to be built for this check. The simulation is built with its tests.
    pub fn suite(&self) -> &Suite {
        match self {
            Self::Tests { suite, .. } => suite,
            Self::Seeds { .. } | Self::Open(_) => &Suite::Simulated,
        }
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tests { suite: Suite::Simulated, filter } => write!(f, "test {filter}"),
            Self::Tests { suite: Suite::Real, filter } => write!(f, "real {filter}"),
            Self::Tests { suite: Suite::Unit(name), filter } => write!(f, "unit {name} {filter}"),
            Self::Seeds { count, .. } => write!(f, "seeds {count}"),
            Self::Open(count) => write!(f, "open {count}"),
        }
    }
}

impl Suite {
    /// Returns the folder of its package, from the root of the workspace.
    pub fn package(&self) -> PathBuf {
        match self {
            Self::Simulated => "sim".into(),
            Self::Unit(name) if name != "rqlite" => Path::new("src").join(name),
            Self::Real | Self::Unit(_) => PathBuf::new(),
        }
    }

    /// Returns its first source file, from the folder of its package.
    pub fn source(&self) -> &'static str {
        match self {
            Self::Simulated | Self::Real => "tests/it/main.rs",
            Self::Unit(name) if name != "rqlite" => "lib.rs",
            Self::Unit(_) => "src/lib.rs",
        }
    }

    /// Returns the name of its crate.
    pub fn target(&self) -> String {
        match self {
            Self::Simulated | Self::Real => "it".into(),
            Self::Unit(name) if name != "rqlite" => format!("rqlite_{name}"),
            Self::Unit(name) => name.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::step::ROOT;

    #[test]
    fn a_number_names_one_bug_and_each_word_must_name_some() {
        let mutants = read(Path::new(ROOT)).unwrap();
        let numbers = |words: &str| {
            let words: Vec<String> = words.split(' ').map(String::from).collect();
            Some(select(&mutants, &words).ok()?.iter().map(|mutant| mutant.number).collect::<Vec<_>>())
        };
        assert_eq!(numbers("28 06 no-gate"), Some(vec![6, 17, 28]));
        assert_eq!(numbers("28 nope"), None);
    }
}

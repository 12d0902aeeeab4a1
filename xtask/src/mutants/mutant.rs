//! Reads the planted bugs in `sim/mutants`.
//!
//! ```text
//! What the bug is, in a line or more.
//!
//! found by: durability      the check that must fail, as it names itself in a run's verdict
//! seed: 3                   the first seed that was seen to find the bug
//!
//! diff --git a/src/...      the bug, behind `if rqlite_base::planted(NN)`
//! ```

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

/// The patch that adds the function `planted`. It contains no bug, and is applied before all other patches.
pub const SWITCH: &str = "sim/mutants/switch.patch";

pub struct Mutant {
    pub number: u32,
    pub name: String,
    pub file: PathBuf,
    pub found_by: String,
    pub seed: u64,
}

/// Returns all bugs in the order of their numbers.
pub fn read(root: &Path) -> anyhow::Result<Vec<Mutant>> {
    let mut mutants = Vec::new();
    for entry in fs::read_dir(root.join("sim/mutants"))? {
        let file = entry?.path();
        if !file.ends_with(SWITCH) {
            mutants.push(Mutant::read(&file).with_context(|| file.display().to_string())?);
        }
    }
    mutants.sort_by_key(|mutant| mutant.number);
    Ok(mutants)
}

/// Returns the bugs that `words` name, each by its number or by a part of its name. Returns all bugs if `words` is
/// empty.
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
    fn read(file: &Path) -> anyhow::Result<Self> {
        let text = fs::read_to_string(file)?;
        let field = |name: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
            value.with_context(|| format!("it has no line `{name}: ...`"))
        };
        let name = file.file_stem().context("a patch has a name")?.to_string_lossy().into_owned();
        let number =
            name.split('-').next().unwrap_or_default().parse().context("its name doesn't begin with a number")?;
        let seed = field("seed")?.parse().context("its seed isn't a number")?;
        Ok(Self { number, name, file: file.into(), found_by: field("found by")?.into(), seed })
    }

    /// Whether the last line of a run says that this bug's check has failed.
    pub fn is_found_in(&self, verdict: &str) -> bool {
        verdict.contains(&format!(" FAILED: {}: ", self.found_by))
    }

    /// Writes `seed` into the patch.
    pub fn note(&self, seed: u64) -> anyhow::Result<()> {
        let line = |seed: u64| format!("\nseed: {seed}\n");
        Ok(fs::write(&self.file, fs::read_to_string(&self.file)?.replacen(&line(self.seed), &line(seed), 1))?)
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
        assert_eq!(numbers("28 04 redirect"), Some(vec![4, 28, 29]));
        assert_eq!(numbers("28 nope"), None);
    }

    #[test]
    fn each_invariant_has_a_bug() {
        let mutants = read(Path::new(ROOT)).unwrap();
        let files = fs::read_dir(Path::new(ROOT).join("sim/src/checks/invariants")).unwrap();
        let mut names: Vec<String> =
            files.map(|file| file.unwrap().path().file_stem().unwrap().to_string_lossy().replace('_', " ")).collect();
        names.retain(|name| name != "mod" && !mutants.iter().any(|mutant| mutant.found_by == *name));
        assert!(names.is_empty(), "no planted bug shows that these invariants can fail in a run: {names:?}");
    }
}

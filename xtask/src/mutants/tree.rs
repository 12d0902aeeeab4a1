//! The files of the checkout in memory, with changes that aren't committed. The bugs are planted in them, and then they are
//! written to a copy of the checkout.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use super::mutant::Mutant;
use super::patch::Patch;

/// Code that is added to each crate with bugs, for them to call.
const PLANTED: &str = r#"
/// Whether the bug with this number is switched on.
fn planted(number: u32) -> bool {
    static PLANTED: std::sync::OnceLock<Vec<u32>> = std::sync::OnceLock::new();
    let read = || std::env::var("PLANTED").unwrap_or_default().split(',').flat_map(str::parse).collect();
    PLANTED.get_or_init(read).contains(&number)
}
"#;

pub struct Tree {
    root: PathBuf,
    files: BTreeMap<PathBuf, Vec<u8>>,
    /// The files that differ from those of the checkout.
    changed: BTreeSet<PathBuf>,
}

impl Tree {
    pub fn read(root: &Path) -> anyhow::Result<Self> {
        let listed = git(root, &["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
        // Cargo also applies the root's `.cargo/config.toml` to the copy. With a second one, the flags in it would be added twice, and
        // everything would be built again.
        let names = listed.split('\0').filter(|name| !name.starts_with(".cargo/"));
        // Git still lists a file that was deleted, if that isn't committed.
        let names = names.map(PathBuf::from).filter(|name| root.join(name).is_file());
        let files = names.map(|name| fs::read(root.join(&name)).map(|content| (name, content)));
        Ok(Self { root: root.into(), files: files.collect::<Result<_, _>>()?, changed: BTreeSet::new() })
    }

    /// Returns the checkout with all bugs.
    pub fn planted(root: &Path, mutants: &[Mutant]) -> anyhow::Result<Self> {
        let mut tree = Self::read(root)?;
        let stale = mutants.iter().filter(|mutant| tree.apply(&mutant.patch).is_err());
        let stale: Vec<&str> = stale.map(|mutant| mutant.name.as_str()).collect();
        ensure!(stale.is_empty(), "run `cargo xtask mutants --carry`, because these don't apply: {}", stale.join(", "));
        let library = |path: &PathBuf| {
            path.ancestors().map(|folder| folder.join("lib.rs")).find(|library| tree.files.contains_key(library))
        };
        for library in tree.changed.iter().filter_map(library).collect::<BTreeSet<_>>() {
            tree.append(library, PLANTED)?;
        }
        Ok(tree)
    }

    /// Applies all of `patch`, or nothing.
    pub fn apply(&mut self, patch: &Patch) -> anyhow::Result<()> {
        let mut files: BTreeMap<&PathBuf, String> = BTreeMap::new();
        for diff in &patch.diffs {
            let text = files.get(&diff.path).map_or(self.text(&diff.path), |text| Ok(text))?;
            files.insert(&diff.path, diff.apply(text).context("a hunk doesn't match")?);
        }
        files.into_iter().for_each(|(path, text)| self.replace(path.clone(), text));
        Ok(())
    }

    pub fn text(&self, path: &Path) -> anyhow::Result<&str> {
        Ok(str::from_utf8(self.files.get(path).with_context(|| format!("there is no {}", path.display()))?)?)
    }

    /// Returns all files with Rust code.
    pub fn sources(&self) -> impl Iterator<Item = (&Path, &str)> {
        let sources = self.files.iter().filter(|(path, _)| path.extension().is_some_and(|ending| ending == "rs"));
        sources.filter_map(|(path, content)| Some((path.as_path(), str::from_utf8(content).ok()?)))
    }

    pub fn replace(&mut self, path: PathBuf, text: String) {
        self.changed.insert(path.clone());
        self.files.insert(path, text.into());
    }

    pub fn append(&mut self, path: PathBuf, more: &str) -> anyhow::Result<()> {
        let text = [self.text(&path)?, more].concat();
        self.replace(path, text);
        Ok(())
    }

    /// Makes the directory `to` have these files, and no others. Cargo goes by the times of files, so one that is already equal
    /// isn't written.
    pub fn write(&self, to: &Path) -> anyhow::Result<()> {
        for (name, content) in &self.files {
            let copy = to.join(name);
            let old = fs::read(&copy).ok();
            if old.as_ref() == Some(content) {
                continue;
            }
            fs::create_dir_all(copy.parent().context("a file has a directory")?)?;
            fs::write(&copy, content)?;
            // So what the checkout has built from this file is up to date for the copy too.
            if old.is_none() && !self.changed.contains(name) {
                File::open(&copy)?.set_modified(fs::metadata(self.root.join(name))?.modified()?)?;
            }
        }
        let mut directories = vec![PathBuf::new()];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(to.join(&directory))? {
                let entry = entry?;
                let name = directory.join(entry.file_name());
                if !entry.file_type()?.is_dir() {
                    if !self.files.contains_key(&name) {
                        fs::remove_file(entry.path())?;
                    }
                } else if self.files.keys().any(|file| file.starts_with(&name)) {
                    directories.push(name);
                } else {
                    // Cargo would take an empty folder in `src` for a broken package.
                    fs::remove_dir_all(entry.path())?;
                }
            }
        }
        Ok(())
    }
}

pub fn git(root: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new("git").args(arguments).current_dir(root).output()?;
    ensure!(output.status.success(), "git: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::mutant;

    #[test]
    fn every_mutant_still_fits_the_tree() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let mutants = mutant::read(root).unwrap();
        assert!(mutants.len() > 20);
        Tree::planted(root, &mutants).unwrap();
    }
}

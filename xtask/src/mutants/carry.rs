//! `cargo xtask mutants --carry`: rewrites the patches that no longer apply, so that they plant the same bugs in the code as
//! it is now.
//!
//! A hunk contains the code that it was made for, so this needs no commit at which the patch applied. It looks for that
//! code in the hunk's file, under its new name if git knows one, and in all other files of the server. A patch is
//! rewritten only if all its hunks can be merged ([`super::merge`]).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};

use super::merge::Pattern;
use super::mutant::{self, Mutant};
use super::patch::{self, Hunk};
use super::tree::{Tree, git};

/// What a patch does to the code as it is now.
#[derive(Default)]
struct Carried {
    /// The files that it changes, with the bug.
    files: BTreeMap<PathBuf, String>,
    has_changed_lines: bool,
}

pub fn run(root: &Path) -> anyhow::Result<()> {
    let mut tree = Tree::read(root)?;
    let (mut rewritten, mut left) = (0, Vec::new());
    let mutants = mutant::read(root)?;
    for mutant in &mutants {
        if tree.apply(&mutant.patch).is_ok() {
            continue;
        }
        let Carried { files, has_changed_lines } = match carry(root, &tree, mutant, &left) {
            Ok(carried) => carried,
            Err(conflict) => {
                println!("── {} is left as it was: {conflict:#}\n", mutant.name);
                left.push(mutant);
                continue;
            }
        };
        let mut text = mutant.patch.description.clone();
        for (path, planted) in files {
            text += &patch::write(&path, tree.text(&path)?, &planted);
            tree.replace(path, planted);
        }
        fs::write(&mutant.file, text)?;
        rewritten += 1;
        if has_changed_lines {
            println!("── {} is carried, but its own lines have changed: see whether it is the same bug\n", mutant.name);
        }
    }
    println!("rewrote {rewritten} of {} patches", mutants.len());
    let left: Vec<&str> = left.iter().map(|mutant| mutant.name.as_str()).collect();
    ensure!(left.is_empty(), "edit the lines with - and + in these patches, then run this again: {}", left.join(", "));
    Ok(())
}

/// Merges a bug into `tree`, which has the bugs before it, except those that are `left`.
fn carry(root: &Path, tree: &Tree, mutant: &Mutant, left: &[&Mutant]) -> anyhow::Result<Carried> {
    let expected: String = mutant.patch.diffs.iter().flat_map(|diff| &diff.hunks).map(Hunk::before).collect();
    if let Some(earlier) = left.iter().find(|earlier| expected.contains(&format!("planted({})", earlier.number))) {
        bail!("it builds on {}", earlier.name);
    }
    let mut carried = Carried::default();
    for diff in &mutant.patch.diffs {
        let home = new_name(root, &diff.path)?;
        let text = carried.files.get(&home).map(String::as_str).or(tree.text(&home).ok());
        match text.and_then(|text| diff.apply(text)) {
            Some(planted) => drop(carried.files.insert(home, planted)),
            None => diff.hunks.iter().try_for_each(|hunk| carried.merge(tree, &home, hunk))?,
        }
    }
    Ok(carried)
}

impl Carried {
    /// Merges `hunk` where the code is most like what it expects. If files are equally good, it stays in its `home`.
    fn merge(&mut self, tree: &Tree, home: &Path, hunk: &Hunk) -> anyhow::Result<()> {
        let pattern = Pattern::of(hunk);
        let sources = tree.sources().filter(|(path, _)| path.starts_with("src") || *path == home);
        let sources = sources.map(|(path, text)| (path, self.files.get(path).map_or(text, String::as_str)));
        let mut places: Vec<_> = sources.filter_map(|(path, text)| Some((path, pattern.find(text)?))).collect();
        places.sort_by_key(|(path, place)| (place.cost, *path != home));
        let [(path, place), others @ ..] = &places[..] else { bail!("no code is like this any more:\n{hunk}") };
        let conflict = |what: &str| {
            let (line, lines) = place.lines();
            format!("{what}\n{hunk}{}:{line} has:\n{lines}", path.display())
        };
        let has_rival = place.has_rival || *path != home && others.iter().any(|(_, other)| place.is_close_to(other));
        ensure!(!has_rival, conflict("several places are like this one:"));
        let planted = place.merge().with_context(|| conflict("the code has changed where the bug changes it:"))?;
        self.has_changed_lines |= place.has_changed_lines();
        let path = path.to_path_buf();
        self.files.insert(path, planted);
        Ok(())
    }
}

/// Returns what git takes for the present name of a file, or `path` itself.
fn new_name(root: &Path, path: &Path) -> anyhow::Result<PathBuf> {
    if root.join(path).exists() {
        return Ok(path.into());
    }
    let old = path.to_str().context("the path isn't text")?;
    // The newest commit that has to do with the file either contains it, or has removed it.
    let last = git(root, &["rev-list", "-1", "HEAD", "--", old])?;
    let has_it = |commit: &String| git(root, &["cat-file", "-e", &format!("{commit}:{old}")]).is_ok();
    let Some(commit) = ["HEAD".into(), format!("{}^", last.trim())].into_iter().find(has_it) else {
        return Ok(path.into());
    };
    let renames = git(root, &["diff", "--find-renames", "--diff-filter=R", "--name-status", &commit, "--", "*.rs"])?;
    let new = renames.lines().find_map(|line| line.split_once('\t')?.1.strip_prefix(old)?.strip_prefix('\t'));
    Ok(new.unwrap_or(old).into())
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    const SYNC: &str = "/// Makes the log durable.
pub fn sync(log: &mut Log) -> Result<(), Error> {
    log.write_gathered()?;
    crate::disk::sync(&log.file)?;
    log.tell_waiting();
    Ok(())
}
";
    const FULL: &str = "/// Whether there is room for another entry.
pub fn is_full(queue: &Queue, limit: usize) -> bool {
    let used = queue.entries.len() + queue.reserved;
    used > limit
}
";
    const LOG: &str = "src/log.rs";
    const NO_SYNC: (&str, &str) =
        ("crate::disk::sync(&log.file)?;", "if !planted(1) { crate::disk::sync(&log.file)?; }");
    const NEVER_FULL: (&str, &str) = ("used > limit", "used > if planted(2) { usize::MAX } else { limit }");

    #[test]
    fn a_patch_that_applies_is_not_rewritten() {
        let repository = Repository::new(SYNC, &[NO_SYNC]);
        let before = repository.patch(1);
        repository.write(LOG, &format!("{FULL}\n{SYNC}"));
        run(repository.root()).unwrap();
        assert_eq!(repository.patch(1), before);
    }

    #[test]
    fn a_bug_follows_its_file_and_not_a_copy() {
        let repository = Repository::new(SYNC, &[NO_SYNC]);
        repository.write("src/copy.rs", &format!("{SYNC}{}", FULL.repeat(3)));
        repository.git(&["mv", LOG, "src/writer.rs"]);
        repository.commit();
        run(repository.root()).unwrap();
        assert!(repository.planted("src/writer.rs").contains(NO_SYNC.1));
        assert!(repository.patch(1).starts_with("A bug.\n\ncheck: seeds 1\n\ndiff --git a/src/writer.rs"));
    }

    #[test]
    fn a_bug_follows_its_code_through_changes_that_are_not_committed() {
        let repository = Repository::new(&format!("{SYNC}\n{FULL}"), &[NO_SYNC, NEVER_FULL]);
        let (narrow, moved) =
            (|code: &str| code.replace("pub ", "pub(crate) "), |code: &str| code.replace("crate::", "base::"));
        repository.write(LOG, &narrow(&format!("{SYNC}\n{FULL}")));
        run(repository.root()).unwrap();
        repository.write(LOG, &narrow(FULL));
        repository.write("src/sync.rs", &moved(&narrow(SYNC)));
        run(repository.root()).unwrap();
        assert_eq!(repository.planted("src/sync.rs"), moved(&narrow(&SYNC.replace(NO_SYNC.0, NO_SYNC.1))));
        assert_eq!(repository.planted(LOG), narrow(&FULL.replace(NEVER_FULL.0, NEVER_FULL.1)));
    }

    #[test]
    fn a_conflict_leaves_its_patch_and_those_that_build_on_it_until_it_is_mended() {
        let early = ("used > limit", "used + usize::from(planted(1)) == limit");
        let reserved = ("queue.reserved;", "queue.reserved * usize::from(!planted(2));");
        let no_sync = (NO_SYNC.0, "if !planted(3) { crate::disk::sync(&log.file)?; }");
        let repository = Repository::new(&format!("{SYNC}\n{FULL}"), &[early, reserved, no_sync]);
        let before = [1, 2, 3].map(|number| repository.patch(number));
        repository.write(LOG, &format!("{SYNC}\n{FULL}").replace("used > limit", "used < limit").replace("pub ", ""));
        let error = run(repository.root()).unwrap_err().to_string();
        assert!(error.ends_with(": 1-bug, 2-bug"), "{error}");
        assert_eq!([1, 2, 3].map(|number| repository.patch(number) == before[number - 1]), [true, true, false]);

        repository.write("sim/mutants/1-bug.patch", &before[0].replace("-    used > limit", "-    used < limit"));
        run(repository.root()).unwrap();
        let planted = repository.planted(LOG);
        assert!([early, reserved, no_sync].iter().all(|(_, bug)| planted.contains(bug)), "{planted}");
    }

    #[test]
    fn no_half_of_a_bug_is_carried() {
        let code = format!("{SYNC}\n{FULL}");
        let both = code.replace("/// Makes", "const BUG: u32 = 1;\n/// Makes").replace(NEVER_FULL.0, NEVER_FULL.1);
        let repository = Repository::new(&code, &[(&code, &both)]);
        let before = repository.patch(1);
        repository.write(LOG, SYNC);
        assert!(run(repository.root()).is_err());
        assert_eq!(repository.patch(1), before);
    }

    struct Repository(TempDir);

    impl Repository {
        /// Commits `code` as [`LOG`], with a patch for each of these replacements.
        fn new(code: &str, bugs: &[(&str, &str)]) -> Self {
            let (repository, mut code) = (Self(TempDir::new().unwrap()), code.to_string());
            repository.write(LOG, &code);
            for (number, (old, new)) in (1..).zip(bugs) {
                let planted = code.replace(old, new);
                let text = format!("A bug.\n\ncheck: seeds 1\n\n{}", patch::write(Path::new(LOG), &code, &planted));
                repository.write(&format!("sim/mutants/{number}-bug.patch"), &text);
                code = planted;
            }
            repository.git(&["init"]);
            repository.commit();
            repository
        }

        fn root(&self) -> &Path {
            self.0.path()
        }

        fn write(&self, name: &str, text: &str) {
            let path = self.root().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        fn git(&self, arguments: &[&str]) {
            git(self.root(), arguments).unwrap();
        }

        fn commit(&self) {
            self.git(&["add", "."]);
            let author = ["-c", "user.name=A", "-c", "user.email=a@localhost", "-c", "commit.gpgsign=false"];
            self.git(&[&author[..], &["commit", "-m", "Change"]].concat());
        }

        fn patch(&self, number: usize) -> String {
            fs::read_to_string(self.root().join(format!("sim/mutants/{number}-bug.patch"))).unwrap()
        }

        /// Returns a file with all bugs.
        fn planted(&self, name: &str) -> String {
            let mut tree = Tree::read(self.root()).unwrap();
            mutant::read(self.root()).unwrap().iter().for_each(|mutant| tree.apply(&mutant.patch).unwrap());
            tree.text(Path::new(name)).unwrap().into()
        }
    }
}

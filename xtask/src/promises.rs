//! Checks that each promise (a guarantee stated in `docs/guide` or `docs/reference`) names the tests or invariants that
//! check it, and that those tests and invariants exist.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::documents::texts;

const RULES: &str = "docs/design/hazards.md#promises";
const INVARIANTS: &str = "sim/src/checks/invariants";

/// Begins the HTML comment that follows a promise. The comment has the promise's name and its checks. Readers of the
/// page don't see it.
const MARK: &str = "<!-- promise: ";
/// Marks an item that promises nothing under faults.
const NO_PROMISE: &str = "<!-- no promise -->";
/// Sections in which each item needs a mark.
const SECTIONS: [&str; 2] = ["What is promised", "What to expect"];

/// Returns the name and the checks of each promise in a page.
fn marks(page: &str) -> Vec<(&str, Vec<&str>)> {
    let contents = page.split(MARK).skip(1).map(|rest| rest.split_once("-->").expect("a mark ends with -->").0);
    let words = contents.map(str::split_whitespace);
    words.map(|mut words| (words.next().expect("a promise has a name"), words.collect())).collect()
}

/// Returns the names of the tests in a formatted source file, without their modules.
fn tests(source: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut lines = source.lines().map(str::trim);
    while let Some(line) = lines.next() {
        if line == "#[test]" || line.starts_with("#[tokio::test") {
            let is_code = |line: &&str| !line.starts_with("//");
            names.extend(lines.by_ref().filter(is_code).find_map(|line| line.split_once("fn ")?.1.split('(').next()));
        } else if line == "scenarios! {" {
            // This macro makes a test of each line: `NAME` or `NAME: SEED`.
            let list = lines.by_ref().take_while(|line| *line != "}");
            let scenarios = list.filter(|line| !line.is_empty() && !line.starts_with("//"));
            names.extend(scenarios.filter_map(|line| line.split(':').next()));
        }
    }
    names
}

/// Returns everything that a mark may name: each test, each invariant as `invariants::NAME`, and each function of the
/// simulation as `random::NAME`.
fn checks(texts: &BTreeMap<PathBuf, String>) -> BTreeSet<String> {
    let mut checks = BTreeSet::new();
    for (path, source) in texts.iter().filter(|(path, _)| path.extension().is_some_and(|ending| ending == "rs")) {
        checks.extend(tests(source).into_iter().map(String::from));
        if path.starts_with("sim/src") {
            let functions = source.split("fn ").skip(1).filter_map(|rest| rest.split_once('('));
            checks.extend(functions.map(|(name, _)| format!("random::{name}")));
        }
        if path.parent() == Some(Path::new(INVARIANTS)) && !path.ends_with("mod.rs") {
            checks.insert(format!("invariants::{}", path.file_stem().unwrap().display()));
        }
    }
    checks
}

/// Returns the rows of tables and the items of lists in [`SECTIONS`].
fn items(page: &str) -> Vec<String> {
    let mut items: Vec<String> = Vec::new();
    let mut is_wanted = false;
    let mut is_header = true;
    for line in page.lines() {
        if let Some(title) = line.strip_prefix('#') {
            is_wanted = SECTIONS.contains(&title.trim_start_matches('#').trim());
        } else if line.starts_with("|---") {
            is_header = false;
        } else if !line.starts_with('|') {
            is_header = true;
        }
        let begins = line.starts_with("- ") || line.starts_with("| ") && !is_header;
        if is_wanted && begins {
            items.push(line.into());
        } else if is_wanted
            && line.starts_with("  ")
            && let Some(last) = items.last_mut()
        {
            *last += line;
        }
    }
    items
}

fn pages(texts: &BTreeMap<PathBuf, String>) -> impl Iterator<Item = (&PathBuf, &String)> {
    texts.iter().filter(|(path, _)| path.starts_with("docs/guide") || path.starts_with("docs/reference"))
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs git: `cargo xtask test` runs it")]
fn every_promise_names_checks_that_exist() {
    let texts = texts();
    let existing = checks(&texts);
    let mut count = 0;
    let mut wrong = Vec::new();
    for (path, page) in pages(&texts) {
        for (promise, named) in marks(page) {
            count += 1;
            if named.is_empty() {
                wrong.push(format!("{}: {promise} names no check", path.display()));
            }
            for check in named.into_iter().filter(|check| !existing.contains(*check)) {
                wrong.push(format!("{}: {promise} names {check}, which is not a test or an invariant", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{RULES} says how to mark a promise:\n{}", wrong.join("\n"));
    assert!(count > 50, "only {count} promises were found");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs git: `cargo xtask test` runs it")]
fn random_runs_check_each_promise_or_the_design_says_why_not() {
    let texts = texts();
    let all = pages(&texts).flat_map(|(_, page)| marks(page));
    let is_random = |check: &&str| check.starts_with("invariants::") || check.starts_with("random::");
    let directed: BTreeSet<&str> =
        all.filter(|(_, named)| !named.iter().any(is_random)).map(|(name, _)| name).collect();
    let design = &texts[Path::new("docs/design/simulation.md")];
    let (_, table) = design.split_once("### Promises that random runs don't check").unwrap();
    let explained = table.lines().filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();
    assert_eq!(directed, explained, "see {RULES}");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs git: `cargo xtask test` runs it")]
fn no_promise_is_overlooked() {
    let texts = texts();
    let mut missing = Vec::new();
    for (path, page) in pages(&texts) {
        let unmarked = items(page).into_iter().filter(|item| !item.contains(MARK) && !item.contains(NO_PROMISE));
        missing.extend(unmarked.map(|item| format!("{}: {item}", path.display())));
    }
    assert!(missing.is_empty(), "{RULES} says how to mark a promise:\n{}", missing.join("\n"));
}

#[test]
fn marks_and_items_are_found() {
    let page = "# A page\nIt never ends.<!-- promise: end invariants::once a_test --> So\n\n## What is promised\n\n\
                | a | b |\n|---|---|\n| c | d |\n\n- one\n  more\n- two\n\n## Other\n- three\n";
    assert_eq!(marks(page), [("end", vec!["invariants::once", "a_test"])]);
    assert_eq!(items(page), ["| c | d |", "- one  more", "- two"]);
}

#[test]
fn tests_and_scenarios_are_found_but_no_other_functions() {
    let source = "fn code() {}\nscenarios! {\n    s1_one\n\n    // Why.\n    s2_two: 3\n}\n#[test]\nfn outer() {}\n\
                  mod tests {\n    #[tokio::test(start_paused = true)]\n    #[ignore]\n    async fn inner() {}\n\
                  fn helper() {}\n}\n";
    assert_eq!(tests(source), ["s1_one", "s2_two", "outer", "inner"]);
}

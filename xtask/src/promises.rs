//! Checks that each promise to users has a row in `docs/design/promises.md`, with a check and a planted bug.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::documents::texts;

const TABLE: &str = "docs/design/promises.md";
/// Comes right after a promise. Readers don't see it.
const MARK: &str = "<!-- promise: ";
/// Marks an item that promises nothing under faults.
const NO_PROMISE: &str = "<!-- no promise -->";
/// Sections in which each item needs a mark.
const SECTIONS: [&str; 2] = ["What is promised", "What to expect"];

struct Row<'a> {
    sentence: String,
    checks: Vec<&'a str>,
    bugs: Vec<&'a str>,
}

/// Returns the rows of the table by their names, which are those of the marks.
fn rows(table: &str) -> BTreeMap<&str, Row<'_>> {
    table.lines().filter_map(row).collect()
}

fn row(line: &str) -> Option<(&str, Row<'_>)> {
    let cells: Vec<&str> = line.strip_prefix("| [")?.split(" | ").collect();
    let [name, sentence, checks, bugs] = cells[..] else { panic!("a row has four cells: {line}") };
    let (name, _) = name.split_once(']')?;
    let checks = checks.split('`').skip(1).step_by(2).collect();
    let bugs = bugs.trim_end_matches(" |").split(", ").collect();
    Some((name, Row { sentence: plain(sentence), checks, bugs }))
}

/// Returns `text` without links, and with single spaces.
fn plain(text: &str) -> String {
    let mut parts = text.split("](");
    let mut plain = parts.next().unwrap_or_default().to_string();
    for part in parts {
        plain += part.split_once(')').map_or(part, |(_, rest)| rest);
    }
    plain.replace('[', "").split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the names of the marks in a page, each with the text before it.
fn marks(page: &str) -> Vec<(&str, String)> {
    let mark = |(at, _): (usize, &str)| {
        let (name, _) = page[at + MARK.len()..].split_once(" -->").expect("a mark ends with -->");
        let text = page[..at].rsplit("\n\n").next().unwrap_or_default();
        (name, plain(text))
    };
    page.match_indices(MARK).map(mark).collect()
}

/// Returns the rows of tables and the items of lists in [`SECTIONS`].
fn items(page: &str) -> Vec<String> {
    let mut items: Vec<String> = Vec::new();
    let (mut is_wanted, mut is_header) = (false, true);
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
fn every_promise_has_a_check_and_a_planted_bug() {
    let texts = texts();
    let rows = rows(&texts[Path::new(TABLE)]);
    let mut wrong = Vec::new();
    let mut marked = BTreeSet::new();
    for (path, page) in pages(&texts) {
        for (name, before) in marks(page) {
            marked.insert(name.to_string());
            match rows.get(name) {
                None => wrong.push(format!("{}: {name} has no row", path.display())),
                Some(row) if !before.ends_with(&row.sentence) => {
                    wrong.push(format!("{}: {name} isn't what the page says any more", path.display()));
                }
                Some(_) => {}
            }
        }
    }
    let code = texts.iter().filter(|(path, _)| path.extension().is_some_and(|ending| ending == "rs"));
    let code: Vec<(&PathBuf, &String)> = code.collect();
    let exists = |check: &str| {
        let files =
            ["checks/invariants", "clients"].map(|folder| PathBuf::from(format!("sim/src/{folder}/{check}.rs")));
        let [function, scenario] = [format!("fn {check}("), format!("name: \"{check}\"")];
        code.iter().any(|(path, text)| files.contains(path) || text.contains(&function) || text.contains(&scenario))
    };
    let mutants = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sim/mutants");
    let patches = std::fs::read_dir(mutants).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let planted: BTreeSet<String> = patches.map(|name| name.split('-').next().unwrap().to_string()).collect();
    for (name, row) in &rows {
        let unknown = row
            .checks
            .iter()
            .filter(|check| !exists(check))
            .chain(row.bugs.iter().filter(|bug| !planted.contains(**bug)));
        wrong.extend(unknown.map(|unknown| format!("{name}: there is no {unknown}")));
        if row.checks.is_empty() {
            wrong.push(format!("{name} has no check"));
        }
        if !marked.contains(*name) {
            wrong.push(format!("{name} isn't marked in any page"));
        }
    }
    assert!(wrong.is_empty(), "see {TABLE}:\n{}", wrong.join("\n"));
    assert!(rows.len() > 50);
}

#[test]
fn no_promise_is_overlooked() {
    let texts = texts();
    let mut missing = Vec::new();
    for (path, page) in pages(&texts) {
        let unmarked = items(page).into_iter().filter(|item| !item.contains(MARK) && !item.contains(NO_PROMISE));
        missing.extend(unmarked.map(|item| format!("{}: {item}", path.display())));
    }
    assert!(missing.is_empty(), "{TABLE} says how to mark a promise:\n{}", missing.join("\n"));
}

#[test]
fn marks_and_items_are_found() {
    let page = "# A page\nIt [never](x.md)\nends.<!-- promise: end --> So\n\n## What is promised\n\n| a | b |\n|---|---|\n| c | d |\n\n- one\n  more\n- two\n\n## Other\n- three\n";
    assert_eq!(marks(page), [("end", "# A page It never ends.".to_string())]);
    assert_eq!(items(page), ["| c | d |", "- one  more", "- two"]);
}

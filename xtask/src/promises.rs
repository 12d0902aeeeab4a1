//! Makes the table in `docs/design/promises.md` of the marks in the pages for users, and of the planted bugs that these name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::documents::texts;
use crate::mutants::mutant::{self, Check};
use crate::step::ROOT;

const TABLE: &str = "docs/design/promises.md";
const BEGIN: &str = "<!-- begin of the generated table -->\n";

/// Comes right after a promise. Readers don't see it.
const MARK: &str = "<!-- promise: ";
/// Marks an item that promises nothing under faults.
const NO_PROMISE: &str = "<!-- no promise -->";
/// Sections in which each item needs a mark.
const SECTIONS: [&str; 2] = ["What is promised", "What to expect"];

const REFERRING: [&str; 7] = ["It ", "They ", "So ", "Then ", "This ", "That ", "But "];

/// Returns `text` without links, and with single spaces.
fn plain(text: &str) -> String {
    let mut parts = text.split("](");
    let mut plain = parts.next().unwrap_or_default().to_string();
    for part in parts {
        plain += part.split_once(')').map_or(part, |(_, rest)| rest);
    }
    plain.replace('[', "").split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the content of each mark in a page, with the sentence before it. In a table, that is the row so far.
fn marks(page: &str) -> Vec<(&str, String)> {
    let mark = |(at, _): (usize, &str)| {
        let (content, _) = page[at + MARK.len()..].split_once(" -->").expect("a mark ends with -->");
        let before = ["\n\n", "\n- ", "\n|", "-->"]
            .iter()
            .fold(&page[..at], |text, end| text.rsplit(end).next().unwrap_or(text));
        let text = plain(before);
        let text = text.trim_start_matches("- ");
        // A sentence that refers to the one before it needs that one too.
        let is_start = |at: &usize| !REFERRING.iter().any(|word| text[*at..].starts_with(word));
        let start = text.rmatch_indices(". ").map(|(at, _)| at + 2).find(is_start).filter(|_| !text.contains(" | "));
        (content, text[start.unwrap_or(0)..].replace(" | ", ": ").replace("**", ""))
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
fn the_table_has_every_promise_with_its_bugs_and_checks() {
    let (texts, mutants) = (texts(), mutant::read(Path::new(ROOT)).unwrap());
    let mut table = String::from("| promise | what the page says | planted bugs | found by |\n|---|---|---|---|\n");
    for (path, page) in pages(&texts) {
        for (content, sentence) in marks(page) {
            let (name, bugs) =
                content.split_once(' ').unwrap_or_else(|| panic!("the promise {content} names no planted bug"));
            let bug = |bug: &str| mutants.iter().find(|mutant| bug.parse() == Ok(mutant.number)).expect(content);
            let check = |check: &Check| match check {
                Check::Tests { filter, .. } => format!("`{filter}`"),
                Check::Seeds { .. } => "random seeds".into(),
                Check::Open(_) => panic!("nothing finds a bug of {content}"),
            };
            let checks: BTreeSet<String> = bugs.split(' ').flat_map(|number| &bug(number).checks).map(check).collect();
            let (page, checks) = (path.strip_prefix("docs").unwrap().display(), Vec::from_iter(checks).join(", "));
            table += &format!("| [{name}](../{page}) | {sentence} | {} | {checks} |\n", bugs.replace(' ', ", "));
        }
    }
    assert!(table.lines().count() > 50);
    let (head, found) = texts[Path::new(TABLE)].split_once(BEGIN).unwrap();
    if std::env::var("INSTA_UPDATE").is_ok_and(|mode| mode == "always") {
        return std::fs::write(Path::new(ROOT).join(TABLE), [head, BEGIN, &table].concat()).unwrap();
    }
    assert!(found == table, "{TABLE} is out of date; it says how to write it again");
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
    let page = "# A page\nSo. One. It [never](x.md)\nends.<!-- promise: end 7 --> So\n\n## What is promised\n\n| a | b |\n|---|---|\n| c | d |\n\n- one\n  more\n- two\n\n## Other\n- three\n";
    assert_eq!(marks(page), [("end 7", "One. It never ends.".to_string())]);
    assert_eq!(items(page), ["| c | d |", "- one  more", "- two"]);
}

//! Checks the documents: what the code and the documents refer to has to exist in this repository.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use crate::step::ROOT;

/// Prefixes of strings that look like source paths, but aren't.
const NOT_SOURCE: [&[&str]; 5] = [
    // What a build or a node makes.
    &["target/", "raft/vote", "takeover/rqlite"],
    // Media types.
    &["application/", "text/"],
    // Go's packages.
    &["database/sql", "encoding/", "net/http"],
    // A key in Consul and etcd.
    &["rqlite/leader"],
    // SQLite's source.
    &["src/complete.c"],
];

/// Returns the text files of the repository that people read, by their paths.
pub fn texts() -> BTreeMap<PathBuf, String> {
    let endings = [".rs", ".md", ".proto", ".toml", ".ts", ".tsx"];
    let is_read = |name: &&String| endings.iter().any(|ending| name.ends_with(ending));
    let text = |name: &String| Some((name.into(), fs::read_to_string(Path::new(ROOT).join(name)).ok()?));
    files().iter().filter(is_read).filter_map(text).collect()
}

/// Returns the paths of all files of the repository.
fn files() -> Vec<String> {
    let listed = Command::new("git").arg("ls-files").current_dir(ROOT).output().unwrap();
    String::from_utf8(listed.stdout).unwrap().lines().map(String::from).collect()
}

/// Returns the names under which the headings and anchors of a Markdown page can be linked to.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = page.lines().filter(|line| line.starts_with('#')).map(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let kept = title.chars().filter(|character| character.is_alphanumeric() || " -_".contains(*character));
        kept.collect::<String>().replace(' ', "-")
    });
    let named = page.split("<a id=\"").skip(1).filter_map(|rest| Some(rest.split_once('"')?.0.to_string()));
    headings.chain(named).collect()
}

/// Returns the references to pages in `text`: links in Markdown, and paths that begin with `docs/`.
fn references<'a>(path: &Path, text: &'a str) -> Vec<&'a str> {
    let links = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
    let links = links.filter(|link| path.extension().is_some_and(|ending| ending == "md") && !link.contains("://"));
    let ends = |character: char| !(character.is_alphanumeric() || "/.-_#".contains(character));
    let paths = text.match_indices("docs/").map(|(at, _)| text[at..].split(ends).next().unwrap_or_default());
    let paths = paths.filter(|found| found.contains(".md")).map(|found| found.trim_end_matches('.'));
    links.chain(paths).collect()
}

/// Returns `path` without `.` and `..`.
fn normalized(path: &Path) -> PathBuf {
    let mut parts = Vec::new();
    for part in path.components() {
        match part {
            Component::ParentDir => drop(parts.pop()),
            Component::CurDir => {}
            other => parts.push(other),
        }
    }
    parts.into_iter().collect()
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs git: `cargo xtask test` runs it")]
fn every_reference_leads_somewhere() {
    let texts = texts();
    let mut dead = Vec::new();
    for (path, text) in &texts {
        for reference in references(path, text) {
            let (page, anchor) = reference.split_once('#').unwrap_or((reference, ""));
            let folder = if page.starts_with("docs/") { Path::new("") } else { path.parent().unwrap() };
            let target = if page.is_empty() { path.clone() } else { normalized(&folder.join(page)) };
            let exists = match texts.get(&target) {
                Some(page) => anchor.is_empty() || anchors(page).contains(anchor),
                None => anchor.is_empty() && Path::new(ROOT).join(&target).exists(),
            };
            if !exists {
                dead.push(format!("{}: {reference}", path.display()));
            }
        }
    }
    assert!(dead.is_empty(), "dead references:\n{}", dead.join("\n"));
    assert!(texts.len() > 300);
}

/// Returns what `line` has in backticks and is a source file (`log.rs`), a module (`src/undo`) or a script of CI.
fn cited_sources(line: &str) -> Vec<&str> {
    let is_file = |cited: &str| {
        match Path::new(cited).extension().and_then(|ending| ending.to_str()) {
            Some("rs" | "proto" | "ts" | "tsx") => true,
            // A C file without a directory is one of SQLite's files, which aren't in this repository.
            Some("c" | "h") => cited.contains('/'),
            _ => cited.ends_with("Cargo.toml") || cited.starts_with(".ci/"),
        }
    };
    let is_name = |part: &str| part.len() > 1 && part.chars().all(|character| matches!(character, 'a'..='z' | '_'));
    let is_module = |cited: &str| cited.contains('/') && cited.split('/').all(is_name);
    let is_path =
        |cited: &&str| cited.chars().all(|character| character.is_ascii_alphanumeric() || "/._-".contains(character));
    let is_ours = |cited: &&str| !NOT_SOURCE.into_iter().flatten().any(|beginning| cited.starts_with(beginning));
    let between = line.rsplit_once('`').into_iter().flat_map(|(before, _)| before.split('`').skip(1));
    let paths = between.filter(is_path).filter(is_ours).map(|cited| cited.trim_end_matches('/'));
    paths.filter(|cited| is_file(cited) || is_module(cited)).collect()
}

/// Returns whether the path of `file`, or of a folder that it is in, ends with `cited`. `.rs` may be left out.
fn is_meant(file: &str, cited: &str) -> bool {
    Path::new(file).ancestors().chain(file.strip_suffix(".rs").map(Path::new)).any(|path| path.ends_with(cited))
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs git: `cargo xtask test` runs it")]
fn every_cited_source_file_exists() {
    let files = files();
    let mut missing = Vec::new();
    // The changelog may name files that no longer exist.
    for (path, text) in texts().iter().filter(|(path, _)| !path.ends_with("CHANGELOG.md")) {
        let is_page = path.extension().is_some_and(|ending| ending == "md");
        let is_comment = |line: &str| ["//", "/*", "* ", "# "].iter().any(|mark| line.trim_start().starts_with(mark));
        let cited = text.lines().filter(|line| is_page || is_comment(line)).flat_map(cited_sources);
        let unknown = cited.filter(|cited| !files.iter().any(|file| file.contains(cited) && is_meant(file, cited)));
        missing.extend(unknown.map(|cited| format!("{}: {cited}", path.display())));
    }
    assert!(missing.is_empty(), "cited, but not in the repository:\n{}", missing.join("\n"));
}

#[test]
fn source_paths_are_distinguished_from_others() {
    let line =
        "`db/check`, `log.rs` and `src/raft/`, not db/wal, `tmp/`, `TIMELINE/INDEX`, `raft/peers.json` or `text/plain`";
    assert_eq!(cited_sources(line), ["db/check", "log.rs", "src/raft"]);
    let file = "src/storage/db/check.rs";
    assert!(["db/check", "check.rs", "storage/db", file].iter().all(|cited| is_meant(file, cited)));
    assert!(!["b/check", "src/db", "db/check.c"].iter().any(|cited| is_meant(file, cited)));
}

/// Hazards and known bugs have numbers. In a comment a number means nothing without a link to its page.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs git: `cargo xtask test` runs it")]
fn no_comment_has_a_bare_number() {
    let mut bare = Vec::new();
    for (path, text) in texts().iter().filter(|(path, _)| path.extension().is_some_and(|ending| ending == "rs")) {
        for comment in text.lines().filter(|line| line.trim_start().starts_with("//")) {
            let words = comment.split(|character: char| !(character.is_alphanumeric() || character == '#'));
            let is_number = |word: &&str| {
                // Amazon's S3 looks like the number of a known bug.
                let digits = word.strip_prefix(['H', 'S']).filter(|_| *word != "S3");
                digits.is_some_and(|digits| !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()))
            };
            bare.extend(words.filter(is_number).map(|word| format!("{}: {word}", path.display())));
        }
    }
    assert!(bare.is_empty(), "numbers without a link:\n{}", bare.join("\n"));
}

#[test]
fn anchors_are_those_of_the_page() {
    let page = "# The log, and `more`\n<a id=\"s1\"></a>S1\n## H12\n";
    assert_eq!(anchors(page), ["h12", "s1", "the-log-and-more"].map(String::from).into());
}

/// Other programs read the log archive by the reference alone.
#[test]
fn the_reference_has_the_numbers_of_the_fields_of_log_entries() {
    let read = |path: &str| fs::read_to_string(Path::new(ROOT).join(path)).unwrap();
    let definitions = read("src/db/command/command.proto") + &read("src/raft/raft.proto");
    let message = |name: &str| Some(definitions.split_once(&format!("message {name} {{"))?.1.split_once("\n}")?.0);
    let mut of_command = 0;
    for row in read("docs/reference/archive-format.md").lines().filter_map(|line| line.strip_prefix("| `")) {
        let parts: Vec<&str> = row.split('`').collect();
        let Some(fields) = message(parts[0]) else { continue };
        for pair in parts[1..].chunks_exact(2) {
            if let Some(Ok(number)) = pair[0].split_whitespace().last().map(str::parse::<u32>) {
                assert!(fields.contains(&format!(" {} = {number};", pair[1])), "{}.{}", parts[0], pair[1]);
                of_command += usize::from(parts[0] == "Command");
            }
        }
    }
    assert_eq!(of_command, message("Command").unwrap().matches(" = ").count(), "a kind of command is missing");
}

//! Reads, applies and writes unified diffs. A hunk applies only where all its lines match. The counts of lines in its
//! header are ignored, so that it can be edited by hand.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use similar::TextDiff;

pub struct Patch {
    /// The text before the first diff.
    pub description: String,
    pub diffs: Vec<Diff>,
}

/// The changes in one file.
pub struct Diff {
    pub path: PathBuf,
    pub hunks: Vec<Hunk>,
}

pub struct Hunk {
    /// The line at which it was made, from 1. That decides between places that match equally well.
    line: usize,
    pub parts: Vec<Part>,
}

/// Lines of a hunk that follow each other.
pub enum Part {
    Context(String),
    Change { removed: String, added: String },
}

impl Patch {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let mut patch = Self { description: String::new(), diffs: Vec::new() };
        let mut lines = text.lines().filter(|line| !line.starts_with("diff --git ") && !is_index(line)).peekable();
        while let Some(line) = lines.next() {
            if line.starts_with("--- ")
                && let Some(path) = lines.peek().and_then(|next| next.strip_prefix("+++ b/"))
            {
                patch.diffs.push(Diff { path: path.into(), hunks: Vec::new() });
                lines.next();
            } else if let Some(diff) = patch.diffs.last_mut() {
                diff.push(line).with_context(|| format!("in the line `{line}`"))?;
            } else {
                patch.description.extend([line, "\n"]);
            }
        }
        ensure!(!patch.diffs.is_empty() && patch.diffs.iter().all(|diff| !diff.hunks.is_empty()), "no diff");
        Ok(patch)
    }
}

/// Whether this is the line in which git names the two versions of a file.
fn is_index(line: &str) -> bool {
    line.strip_prefix("index ").is_some_and(|rest| rest.ends_with(" 100644"))
}

/// Returns the text of the diff from `before` to `after`.
pub fn write(path: &Path, before: &str, after: &str) -> String {
    let (old, new) = (format!("a/{}", path.display()), format!("b/{}", path.display()));
    format!("diff --git {old} {new}\n{}", TextDiff::from_lines(before, after).unified_diff().header(&old, &new))
}

impl Diff {
    fn push(&mut self, line: &str) -> anyhow::Result<()> {
        if let Some(header) = line.strip_prefix("@@ ") {
            let line = header.split_once('+').and_then(|(_, new)| new.split([',', ' ']).next()?.parse().ok());
            self.hunks.push(Hunk { line: line.context("no line number")?, parts: Vec::new() });
            return Ok(());
        }
        let parts = &mut self.hunks.last_mut().context("no hunk has begun")?.parts;
        // Editors remove the space from an empty line.
        let (mark, line) = line.split_at_checked(1).unwrap_or((" ", line));
        let line = format!("{line}\n");
        match (mark, parts.last_mut()) {
            (" ", Some(Part::Context(text))) => *text += &line,
            (" ", _) => parts.push(Part::Context(line)),
            ("-", Some(Part::Change { removed, .. })) => *removed += &line,
            ("-", _) => parts.push(Part::Change { removed: line, added: String::new() }),
            ("+", Some(Part::Change { added, .. })) => *added += &line,
            ("+", _) => parts.push(Part::Change { removed: String::new(), added: line }),
            _ => bail!("it is no part of a hunk"),
        }
        Ok(())
    }

    /// Returns `text` with these changes, or `None` if a hunk doesn't match.
    pub fn apply(&self, text: &str) -> Option<String> {
        self.hunks.iter().try_fold(text.to_string(), |text, hunk| hunk.apply(&text))
    }
}

impl Hunk {
    /// Returns the lines that it expects.
    pub fn before(&self) -> String {
        self.parts.iter().map(|part| part.sides().0).collect()
    }

    fn apply(&self, text: &str) -> Option<String> {
        let (before, after): (_, String) = (self.before(), self.parts.iter().map(|part| part.sides().1).collect());
        let starts = [0].into_iter().chain(text.match_indices('\n').map(|(end, _)| end + 1));
        let matches = starts.zip(1..).filter(|(start, _)| text[*start..].starts_with(&before));
        let (start, _) = matches.min_by_key(|(_, line)| self.line.abs_diff(*line))?;
        Some([&text[..start], &after, &text[start + before.len()..]].concat())
    }
}

impl Part {
    /// Returns its lines without the bug, and with it.
    pub fn sides(&self) -> (&str, &str) {
        match self {
            Self::Context(text) => (text, text),
            Self::Change { removed, added } => (removed, added),
        }
    }
}

impl fmt::Display for Hunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut write = |mark, text: &str| text.lines().try_for_each(|line| writeln!(f, "{mark}{line}"));
        self.parts.iter().try_for_each(|part| match part {
            Part::Context(text) => write(' ', text),
            Part::Change { removed, added } => write('-', removed).and_then(|()| write('+', added)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hunk_applies_at_the_nearest_place_where_all_lines_match() {
        let patch = Patch::parse("A bug.\n\n--- a/f\n+++ b/f\n@@ -4,9 +4,9 @@ fn f\n a\n\n-b\n+c\n").unwrap();
        assert_eq!(patch.description, "A bug.\n\n");
        let apply = |text| patch.diffs[0].apply(text);
        assert_eq!(apply("a\n\nb\nx\na\n\nb\n").as_deref(), Some("a\n\nb\nx\na\n\nc\n"));
        assert_eq!(apply("xa\n\nb\n"), None);
        assert_eq!(apply("a\nb\n"), None);
    }

    #[test]
    fn what_is_written_can_be_applied() {
        let (before, after) = ("a\n-- b\n\nc\n", "a\n\nd\nc\ne\n");
        let patch = Patch::parse(&write(Path::new("src/f.rs"), before, after)).unwrap();
        assert_eq!(patch.diffs[0].path, Path::new("src/f.rs"));
        assert_eq!(patch.diffs[0].apply(before).as_deref(), Some(after));
    }
}

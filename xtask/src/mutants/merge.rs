//! Merges a hunk into code that has changed since the hunk was made.
//!
//! This is a three-way merge, whose base is the lines that the hunk expects. It compares tokens instead of lines, so it
//! doesn't matter how lines are wrapped, or what else has changed in them. It is a conflict if a token has changed that the
//! hunk removes, or if it isn't clear where the hunk's tokens belong.

use std::collections::BTreeSet;
use std::ops::Range;

use similar::{Algorithm, DiffTag, capture_diff_slices};

use super::patch::{Hunk, Part};

/// What it costs if a token of the hunk is missing in the code, or is another one there.
const MISSING: u32 = 4;
const REPLACED: u32 = 5;
/// What a token costs that only the code has. It costs less between two lines, so that a new statement is seen as a whole.
const NEW: u32 = 3;
const NEW_BETWEEN_LINES: u32 = 2;
/// A place is considered if it costs no more than a hunk of which this many percent are missing.
const MOST_MISSING: u32 = 40;
/// Two places are too similar to choose if their costs differ by less than this.
const MARGIN: u32 = 2 * REPLACED;

/// A word, a path such as `a::b`, a string, a comment, or one other character.
#[derive(Clone, Copy)]
struct Token<'a> {
    /// The white space before it.
    space: &'a str,
    text: &'a str,
}

/// The parts of a hunk. Each has a line break before it, so that its first token begins a line, as it does in a file.
pub struct Pattern(Vec<Lines>);

/// One part of a [`Pattern`].
struct Lines {
    before: String,
    /// `None` if the hunk doesn't change them.
    after: Option<String>,
}

/// The place in a file that is most like what a hunk expects.
pub struct Place<'a> {
    /// 0 if all tokens are equal.
    pub cost: u32,
    /// Whether another place in the file is about as good.
    pub has_rival: bool,
    pattern: &'a Pattern,
    text: &'a str,
    expected: Vec<Token<'a>>,
    code: Vec<Token<'a>>,
    /// For each expected token, the token of the code that stands in its place. That may be another word.
    counterparts: Vec<Option<usize>>,
}

impl Pattern {
    pub fn of(hunk: &Hunk) -> Self {
        let lines = |part: &Part| match part {
            Part::Context(text) => Lines { before: format!("\n{text}"), after: None },
            Part::Change { removed, added } => {
                Lines { before: format!("\n{removed}"), after: Some(format!("\n{added}")) }
            }
        };
        Self(hunk.parts.iter().map(lines).collect())
    }

    /// Looks in `text` for the lines that the hunk expects.
    pub fn find<'a>(&'a self, text: &'a str) -> Option<Place<'a>> {
        let expected: Vec<Token> = self.0.iter().flat_map(|lines| tokens(&lines.before)).collect();
        // Most files can be ruled out without a comparison.
        let words: BTreeSet<&str> = expected.iter().map(|token| token.text).filter(|text| text.len() > 2).collect();
        if 2 * words.iter().filter(|word| text.contains(**word)).count() < words.len() {
            return None;
        }
        let code = tokens(text);
        let costs = costs(&expected, &code);
        let ends = || costs[expected.len()].iter().copied().enumerate();
        let (end, cost) = ends().min_by_key(|(_, cost)| *cost)?;
        if expected.is_empty() || 100 * cost > MOST_MISSING * MISSING * expected.len() as u32 {
            return None;
        }
        let has_rival = ends().any(|(other, its)| other.abs_diff(end) > expected.len() / 2 && its < cost + MARGIN);
        let counterparts = counterparts(&expected, &code, &costs, end);
        Some(Place { cost, has_rival, pattern: self, text, expected, code, counterparts })
    }
}

impl Place<'_> {
    /// Returns the whole text with the hunk's changes, or `None` if they are in conflict with those of the code.
    pub fn merge(&self) -> Option<String> {
        let (mut code, mut edits) = (self.code.clone(), Vec::new());
        for (lines, added) in self.changes() {
            let [old, new] = [&self.expected[lines.clone()], &added]
                .map(|side| side.iter().map(|token| token.text).collect::<Vec<_>>());
            for step in capture_diff_slices(Algorithm::Myers, &old, &new) {
                let (tag, old, new) = step.as_tag_tuple();
                let old = lines.start + old.start..lines.start + old.end;
                if tag == DiffTag::Equal {
                    // The bug may have indented a line, or wrapped it.
                    for (at, token) in
                        old.zip(&added[new]).filter(|(at, token)| self.expected[*at].space != token.space)
                    {
                        if let Some(there) = self.counterparts[at] {
                            code[there].space = token.space;
                        }
                    }
                } else if old.is_empty() {
                    let there = self.gap(old.start, &lines)?;
                    edits.push((there..there, added[new].to_vec()));
                } else {
                    edits.push((self.unchanged(old)?, added[new].to_vec()));
                }
            }
        }
        for (range, added) in edits.into_iter().rev() {
            code.splice(range, added);
        }
        Some(join(&code) + &self.text[self.text.trim_end().len()..])
    }

    /// Whether `other`, which costs no less, is about as good.
    pub fn is_close_to(&self, other: &Self) -> bool {
        other.cost < self.cost + MARGIN
    }

    /// Whether the code differs in the very lines that the hunk changes, and not only around them.
    pub fn has_changed_lines(&self) -> bool {
        self.changes().any(|(lines, _)| !lines.is_empty() && self.unchanged(lines).is_none())
    }

    /// Returns the number of its first line, from 1, and its lines.
    pub fn lines(&self) -> (usize, String) {
        let line = |there: &usize| join(&self.code[..=*there]).lines().count();
        let found = || self.counterparts.iter().flatten();
        let (first, last) = (found().next().map_or(1, line), found().next_back().map_or(1, line));
        (first, self.text.split_inclusive('\n').take(last).skip(first - 1).collect())
    }

    /// Returns the expected tokens of the lines that the hunk changes, each time with those that it has in their place.
    fn changes(&self) -> impl Iterator<Item = (Range<usize>, Vec<Token<'_>>)> {
        let mut first = 0;
        self.pattern.0.iter().filter_map(move |lines| {
            let range = first..first + tokens(&lines.before).len();
            first = range.end;
            Some((range, tokens(lines.after.as_ref()?)))
        })
    }

    /// Returns where the code has these expected tokens, if it has all of them, and nothing between them.
    fn unchanged(&self, range: Range<usize>) -> Option<Range<usize>> {
        let first = self.counterparts[range.start]?;
        let there = first..first + range.len();
        let is_equal = |(at, there): (usize, usize)| {
            self.counterparts[at] == Some(there) && self.expected[at].text == self.code[there].text
        };
        range.zip(there.clone()).all(is_equal).then_some(there)
    }

    /// Returns where tokens belong that the hunk adds before the expected token `at`. `lines` are the tokens of the lines that
    /// it changes there.
    fn gap(&self, at: usize, lines: &Range<usize>) -> Option<usize> {
        let (left, right) = (at.checked_sub(1), Some(at).filter(|at| *at < self.expected.len()));
        [left, right].into_iter().flatten().find_map(|at| self.unchanged(at..at + 1))?;
        let (left, right) = match (left, right) {
            (Some(left), Some(right)) => (self.counterparts[left].map(|left| left + 1), self.counterparts[right]),
            (Some(left), None) => return Some(self.counterparts[left]? + 1),
            (None, right) => return self.counterparts[right?],
        };
        match lines {
            // What begins or ends the changed lines stays with them, whatever is next to them now.
            _ if !lines.is_empty() && at == lines.start => right,
            _ if !lines.is_empty() && at == lines.end => left,
            _ => left.filter(|_| left == right),
        }
    }
}

/// Returns, for all `i` and `j`, the least that it costs if the first `i` expected tokens end before token `j` of the code.
///
/// Source: Sellers, "The theory and computation of evolutionary distances: pattern recognition", 1980.
fn costs(expected: &[Token], code: &[Token]) -> Vec<Vec<u32>> {
    let mut rows = vec![vec![0; code.len() + 1]];
    for (i, token) in expected.iter().enumerate() {
        let (above, new) = (&rows[i], cost_of_new(expected.get(i + 1)));
        let mut row = vec![above[0] + MISSING];
        for (j, other) in code.iter().enumerate() {
            row.push((above[j] + cost_of_pair(token, other)).min(above[j + 1] + MISSING).min(row[j] + new));
        }
        rows.push(row);
    }
    rows
}

/// Follows the cheapest way back through `costs`, from token `end` of the code.
fn counterparts(expected: &[Token], code: &[Token], costs: &[Vec<u32>], end: usize) -> Vec<Option<usize>> {
    let (mut counterparts, mut i, mut j) = (vec![None; expected.len()], expected.len(), end);
    while i > 0 && j > 0 {
        if costs[i][j] == costs[i - 1][j - 1] + cost_of_pair(&expected[i - 1], &code[j - 1]) {
            (i, j) = (i - 1, j - 1);
            counterparts[i] = Some(j);
        } else if costs[i][j] == costs[i - 1][j] + MISSING {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    counterparts
}

fn cost_of_pair(expected: &Token, found: &Token) -> u32 {
    if expected.text == found.text { 0 } else { REPLACED }
}

fn cost_of_new(before: Option<&Token>) -> u32 {
    if before.is_none_or(|token| token.space.contains('\n')) { NEW_BETWEEN_LINES } else { NEW }
}

/// Splits lines into tokens. No token has a line break in it, so a line gives the same ones wherever a text begins.
fn tokens(mut text: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    loop {
        let (space, rest) = text.split_at(text.len() - text.trim_start().len());
        let Some(line) = rest.lines().next() else {
            return tokens;
        };
        let (token, rest) = rest.split_at(token_length(line));
        tokens.push(Token { space, text: token });
        text = rest;
    }
}

fn token_length(line: &str) -> usize {
    if line.starts_with("//") {
        return line.len();
    }
    if let Some(string) = line.strip_prefix('"') {
        let ends = |(at, _): &(usize, &str)| (at - string[..*at].trim_end_matches('\\').len()).is_multiple_of(2);
        return string.match_indices('"').find(ends).map_or(1, |(at, _)| at + 2);
    }
    let word = |text: &str| text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
    match word(line) {
        0 => line.chars().next().map_or(0, char::len_utf8),
        length => match line[length..].strip_prefix("::") {
            Some(rest) if word(rest) > 0 => length + 2 + token_length(rest),
            _ => length,
        },
    }
}

fn join(tokens: &[Token]) -> String {
    let (mut text, mut last) = (String::new(), "");
    for token in tokens {
        // A comment mustn't swallow what has come to stand behind it, and two words mustn't become one.
        let is_word = |c: char| c.is_alphanumeric() || c == '_';
        if last.starts_with("//") && !token.space.contains('\n') {
            text.push('\n');
        } else if token.space.is_empty() && last.ends_with(is_word) && token.text.starts_with(is_word) {
            text.push(' ');
        }
        text.extend([token.space, token.text]);
        last = token.text;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::patch::Patch;

    const WRAP: &str = " fn sync(&mut self) {
     self.flush(ALL);
-    crate::disk::sync(self.file);
+    if !planted(1) {
+        crate::disk::sync(self.file);
+    }
     self.tell(waiting);
 }
";
    const REPLACE: &str = " /// Ends a load.
 pub fn end(&mut self, load: Load) {
-    self.finish(load.id, load.bytes);
+    self.finish(load.id, if planted(2) { 0 } else { load.bytes });
     self.tell(waiting);
 }
";
    const ADD: &str = "     self.flush(ALL, &mut buffer);
+    skip(3);
     self.tell(waiting, &mut buffer);
";

    #[test]
    fn changes_in_the_same_lines_are_merged() {
        check(
            WRAP,
            "fn sync(&mut self) {\n    self.flush(ALL);\n    base::disk::sync(self.log);\n    self.tell(waiting);\n}\n",
            Some(
                "fn sync(&mut self) {\n    self.flush(ALL);\n    if !planted(1) {\n        base::disk::sync(self.log);\n    }\n    self.tell(waiting);\n}\n",
            ),
        );
        check(
            REPLACE,
            "/// Ends it.\npub(crate) fn end(&mut self, load: Load) {\n    self.finish(\n        load.id,\n        load.bytes\n    );\n    self.tell(waiting);\n}\n",
            Some(
                "/// Ends it.\npub(crate) fn end(&mut self, load: Load) {\n    self.finish(\n        load.id, if planted(2) { 0 } else {\n        load.bytes }\n    );\n    self.tell(waiting);\n}\n",
            ),
        );
    }

    #[test]
    fn a_new_statement_stays_outside_the_bug() {
        check(
            WRAP,
            "fn sync(&mut self) {\n    self.flush(ALL);\n    crate::disk::sync(self.file);\n    count(self.file);\n    self.tell(waiting);\n}\n",
            Some(
                "fn sync(&mut self) {\n    self.flush(ALL);\n    if !planted(1) {\n        crate::disk::sync(self.file);\n    }\n    count(self.file);\n    self.tell(waiting);\n}\n",
            ),
        );
    }

    #[test]
    fn nothing_is_guessed() {
        // The statement that the bug leaves out is gone.
        check(WRAP, "fn sync(&mut self) {\n    self.flush(ALL);\n    self.tell(waiting);\n}\n", None);
        // The bug may belong before the new statement, or after it.
        check(ADD, "    self.flush(ALL, &mut buffer);\n    count();\n    self.tell(waiting, &mut buffer);\n", None);
        // The bug replaces what has been replaced.
        let hunk = " fn is_full(&self, limit: u64) {\n-    self.used() > limit\n+    self.used() == limit\n }\n";
        check(hunk, "fn is_full(&self, limit: u64) {\n    self.used() < limit\n}\n", None);
    }

    #[test]
    fn a_second_place_is_noticed() {
        let (pattern, code) = (pattern(ADD), "self.flush(ALL, &mut buffer);\nself.tell(waiting, &mut buffer);\n");
        assert!(!pattern.find(code).unwrap().has_rival);
        assert!(pattern.find(&code.repeat(2)).unwrap().has_rival);
    }

    #[test]
    fn lines_are_split_into_tokens() {
        let text = "a::b::<C>(\"x \\\" // y\\\\\", 'ä'); // z \"\n\"open";
        let texts: Vec<&str> = tokens(text).iter().map(|token| token.text).collect();
        assert_eq!(texts.join("|"), "a::b|:|:|<|C|>|(|\"x \\\" // y\\\\\"|,|'|ä|'|)|;|// z \"|\"|open");
        assert_eq!(join(&tokens(text)), text);
    }

    fn pattern(hunk: &str) -> Pattern {
        Pattern::of(&Patch::parse(&format!("--- a/f\n+++ b/f\n@@ -1 +1 @@\n{hunk}")).unwrap().diffs[0].hunks[0])
    }

    #[track_caller]
    fn check(hunk: &str, code: &str, want: Option<&str>) {
        assert_eq!(pattern(hunk).find(code).and_then(|place| place.merge()).as_deref(), want);
    }
}

//! Regular expressions in the dialect of SQLite's shell and of libSQL.
//!
//! A search takes time in proportion to the length of the text, multiplied by the *size* of the pattern: its number of
//! characters if all repetitions such as `{3}` are written out. It runs within one step of SQLite, where nothing can
//! interrupt it. That product is therefore limited, and is charged to the statement before the search begins. It
//! depends neither on the machine nor on the cache, so all nodes refuse the same searches.

use std::iter::Peekable;
use std::str::Chars;

use hashlink::LruCache;
use regex_lite::{Regex, RegexBuilder};

/// What the message of every refusal begins with.
pub(crate) const UNSUPPORTED: &str = "cannot evaluate REGEXP: ";

const SIZE_MAX: u64 = 25_000;

/// Limit on the product of size and length.
const WORK_MAX: u64 = 1 << 29;

/// How much of that product counts as one of SQLite's steps.
const WORK_PER_STEP: u64 = 8;

/// Compiling a pattern counts like a search in this many bytes.
const COMPILING_BYTES: u64 = 16;

/// Text that isn't valid UTF-8 has to be copied, into memory that no limit covers.
const INVALID_BYTES_MAX: usize = 1 << 20;

/// The patterns that a connection has used last, with their sizes.
pub(super) struct Patterns(LruCache<Vec<u8>, (Regex, u64)>);

#[derive(Debug, PartialEq)]
pub(super) enum Refusal {
    OutOfTime,
    Unsupported(String),
}

impl Default for Patterns {
    fn default() -> Self {
        Self(LruCache::new(8))
    }
}

impl Patterns {
    /// Whether `pattern` matches a part of `text`. `spend` says whether the statement can afford a number of steps.
    pub(super) fn is_match(
        &mut self,
        pattern: &[u8],
        text: &[u8],
        spend: impl FnOnce(u64) -> bool,
    ) -> Result<bool, Refusal> {
        if !self.0.contains_key(pattern) {
            let compiled = compile(pattern)?;
            self.0.insert(pattern.into(), compiled);
        }
        let (regex, size) = self.0.get(pattern).expect("it was just inserted");
        let work = size * (text.len() as u64 + COMPILING_BYTES);
        if work > WORK_MAX {
            let most = WORK_MAX / size - COMPILING_BYTES;
            return Err(unsupported(&format!("this pattern can search at most {most} bytes")));
        }
        if text.len() > INVALID_BYTES_MAX && str::from_utf8(text).is_err() {
            return Err(unsupported("a text of more than 1 MiB must be valid UTF-8"));
        }
        if spend(work / WORK_PER_STEP) {
            Ok(regex.is_match(&String::from_utf8_lossy(text)))
        } else {
            Err(Refusal::OutOfTime)
        }
    }
}

fn unsupported(why: &str) -> Refusal {
    Refusal::Unsupported(format!("{UNSUPPORTED}{why}"))
}

fn too_large() -> Refusal {
    unsupported(&format!("the pattern has more than {SIZE_MAX} characters, with its repetitions written out"))
}

fn compile(pattern: &[u8]) -> Result<(Regex, u64), Refusal> {
    if pattern.len() as u64 > SIZE_MAX {
        return Err(too_large());
    }
    let (translated, size) = translate(&String::from_utf8_lossy(pattern))?;
    // The library's own limit counts bytes of memory, which depend on the machine.
    let built = RegexBuilder::new(&translated).dot_matches_new_line(true).size_limit(usize::MAX).build();
    Ok((built.map_err(|error| unsupported(&error.to_string()))?, size))
}

/// Returns the pattern in the library's syntax, and its size. Only the dialect is let through, because the library has
/// further syntax, such as comments, with which the size would be wrong.
fn translate(pattern: &str) -> Result<(String, u64), Refusal> {
    let mut rest = pattern.chars().peekable();
    let mut out = String::new();
    let mut size = 1;
    // The size before each open group, and before the item that a repetition would repeat.
    let mut groups = Vec::new();
    let mut item = None;
    while let Some(next) = rest.next() {
        let before = size;
        size += 1;
        match next {
            '*' | '+' | '?' | '{' => {
                let begins: u64 = item.ok_or_else(|| unsupported(&format!("'{next}' has nothing to repeat")))?;
                let (least, most) = match next {
                    '*' => (0, None),
                    '+' => (1, None),
                    '?' => (0, Some(1)),
                    _ => counts(&mut rest)?,
                };
                // A lazy repetition matches the same texts.
                rest.next_if_eq(&'?');
                size = begins + (size - begins) * u64::from(most.unwrap_or(least).max(1));
                out += &format!("{{{least},{}}}", most.map_or(String::new(), |most| most.to_string()));
            }
            // The memory for capturing groups would grow with the square of the size.
            '(' => {
                groups.push(before);
                item = None;
                out += "(?:";
            }
            ')' => {
                item = Some(groups.pop().ok_or_else(|| unsupported("')' has no '('"))?);
                out.push(next);
            }
            '|' => {
                item = None;
                out.push(next);
            }
            _ => {
                item = Some(before);
                match next {
                    '.' | '^' | '$' => out.push(next),
                    '[' => size += class(&mut rest, &mut out)?,
                    _ => out += &character(next, &mut rest)?,
                }
            }
        }
        if size > SIZE_MAX {
            return Err(too_large());
        }
    }
    Ok((out, size))
}

/// Reads the rest of `{3}`, `{3,}`, `{,5}` or `{3,5}`.
fn counts(rest: &mut Peekable<Chars<'_>>) -> Result<(u32, Option<u32>), Refusal> {
    let text = String::from_iter(std::iter::from_fn(|| rest.next_if(|next| next.is_ascii_digit() || *next == ',')));
    let invalid = || unsupported("a repetition must look like {3}, {3,} or {3,5}");
    let number = |digits: &str| (!digits.is_empty()).then(|| digits.parse().map_err(|_| invalid())).transpose();
    let (least, most) = text.split_once(',').unwrap_or((&text, &text));
    if rest.next() != Some('}') || text.is_empty() {
        return Err(invalid());
    }
    Ok((number(least)?.unwrap_or(0), number(most)?))
}

/// Translates the rest of a class such as `[a-z_]`, and returns the number of its members.
fn class(rest: &mut Peekable<Chars<'_>>, out: &mut String) -> Result<u64, Refusal> {
    out.push('[');
    out.extend(rest.next_if_eq(&'^'));
    let mut members = 0;
    while members == 0 || rest.next_if_eq(&']').is_none() {
        let first = rest.next().ok_or_else(|| unsupported("'[' has no ']'"))?;
        if first == '[' && rest.peek() == Some(&':') {
            return Err(unsupported("there are no classes such as [:alpha:]"));
        }
        *out += &character(first, rest)?;
        let mut ahead = rest.clone();
        if let (Some('-'), Some(last)) = (ahead.next(), ahead.next().filter(|last| *last != ']')) {
            *rest = ahead;
            *out += &format!("-{}", character(last, rest)?);
        }
        members += 1;
    }
    out.push(']');
    Ok(members)
}

/// Translates a character that stands for itself, or an escape sequence.
fn character(first: char, rest: &mut Peekable<Chars<'_>>) -> Result<String, Refusal> {
    let invalid = || unsupported("unknown or incomplete \\ escape");
    let code = match if first == '\\' { Some(rest.next().ok_or_else(invalid)?) } else { None } {
        None => first.into(),
        Some(letter) if "afnrtvbdDsSwW".contains(letter) => return Ok(format!("\\{letter}")),
        Some(letter @ ('x' | 'u')) => {
            let mut digits = 0..if letter == 'x' { 2 } else { 4 };
            digits.try_fold(0, |code, _| Some(16 * code + rest.next()?.to_digit(16)?)).ok_or_else(invalid)?
        }
        Some(sign) if sign.is_ascii_punctuation() => u32::from(sign),
        Some(_) => return Err(invalid()),
    };
    Ok(format!("\\x{{{code:x}}}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_match(pattern: &str, text: &str) -> Result<bool, Refusal> {
        Patterns::default().is_match(pattern.as_bytes(), text.as_bytes(), |_| true)
    }

    #[test]
    fn patterns_have_the_meaning_of_the_dialect() {
        for (pattern, matching, other) in [
            ("^a.c$", "a\nc", "abc\n"),
            (r"^\w+\b", "a_1 é", "é"),
            ("^(ab|c){,2}$", "abc", "ccc"),
            ("^a+?$", "aa", ""),
            ("^[][&&a-c-]+$", "[]&b-", "d"),
            (r"[^\x41-\u00e9]\.", "ü.", "é."),
        ] {
            assert_eq!([matching, other].map(|text| is_match(pattern, text)), [Ok(true), Ok(false)], "{pattern}");
        }
        for wrong in ["(", ")", "[a", "a{", "a{2,1}", "(?i)a", r"(a)\1", "[[:alpha:]]", "*", r"\x4", "\\"] {
            assert!(is_match(wrong, "").is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_work_of_a_search_is_limited() {
        assert_eq!(is_match("(a+)+$", &format!("{}b", "a".repeat(10_000))), Ok(false));
        for large in ["((a{99}){99}){99}", "(){4000000000}", "a{99}{99}{99}", "a{99999,}"] {
            assert_eq!(is_match(large, ""), Err(too_large()), "{large}");
        }
        assert!(is_match(&format!("{}{}", "(".repeat(9000), ")".repeat(9000)), "").is_err());
        assert!(is_match(&format!("a{}", "*".repeat(20_000)), "").is_err());
        assert!(is_match("a{9000}b", &"a".repeat(100_000)).is_err());
    }
}

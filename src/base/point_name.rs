//! Validates the names of recovery points. A name is accepted wherever a time or `TIMELINE/INDEX` is, so it must not
//! look like either. It also becomes a part of an object's key or a file's name, which limits its characters.

const LENGTH_MAX: usize = 64;

/// Words that already have a meaning where a recovery point is expected.
const RESERVED: [&str; 5] = ["backup", "latest", "now", "today", "yesterday"];

/// The rule for names, as shown in error messages.
pub const RULE: &str = "a name begins with a letter, has up to 64 letters, digits, dots, hyphens and underscores, and is none of \
                        backup, latest, now, today and yesterday";

pub fn is_valid(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.len() <= LENGTH_MAX
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        && !RESERVED.iter().any(|word| text.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_neither_a_time_nor_a_path() {
        assert!(["before-v1.2", "Audit_2026", "a"].into_iter().all(is_valid));
        for other in ["", "10m", "2026-12-21", "today14:03", "a/7", "..", "a b", "Latest", "\u{e9}", &"a".repeat(65)] {
            assert!(!is_valid(other), "{other}");
        }
    }
}

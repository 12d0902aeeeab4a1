//! Replaces `$NAME` and `${NAME}` in configuration files.

/// Variables whose names are single characters, as in a Unix shell.
const SPECIAL: &str = "*#$@!?-0123456789";

/// Replaces each variable by the result of `value`, or by nothing if there is none. There is no way to escape a `$` in
/// front of a name.
///
/// Source: Go `os.Expand`.
pub fn expand(text: &str, value: impl Fn(&str) -> Option<String>) -> String {
    let mut expanded = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        expanded.push_str(before);
        let (name, behind) = match after.strip_prefix('{') {
            // `${}` is removed. If a brace isn't closed, only its `${` is removed.
            Some(inner) => inner.split_once('}').unwrap_or(("", inner)),
            None if after.starts_with(|first| SPECIAL.contains(first)) => after.split_at(1),
            None => after.split_at(after.find(|c: char| c != '_' && !c.is_ascii_alphanumeric()).unwrap_or(after.len())),
        };
        if behind.len() == after.len() {
            expanded.push('$');
        }
        if !name.is_empty() {
            expanded.push_str(&value(name).unwrap_or_default());
        }
        rest = behind;
    }
    expanded + rest
}

#[cfg(test)]
mod tests {
    use super::expand;

    #[test]
    fn variables_become_their_values() {
        check("$A-${A}b$A_$", "x-xb$");
        check("${NOSUCH}$NOSUCH.", ".");
        check("no $ sign", "no $ sign");
        check("${A", "A");
        check("a${}b", "ab");
        check("$1A $$A $-", "A A ");
        check("\"$\"", "\"$\"");

        #[track_caller]
        fn check(text: &str, want: &str) {
            assert_eq!(expand(text, |name| (name == "A").then(|| "x".to_string())), want);
        }
    }
}

//! Words of a command line. In quotes, a word may contain spaces; a doubled quote stands for itself.

/// Splits the first word off a text.
pub fn first(text: &str) -> (String, &str) {
    let (name, rest) = in_quotes(text).unwrap_or_else(|| {
        let (name, rest) = text.split_once(' ').unwrap_or((text, ""));
        (name.to_string(), rest)
    });
    (name, rest.trim())
}

/// Returns the word in quotes at the start of `text`, and what follows it.
pub fn in_quotes(text: &str) -> Option<(String, &str)> {
    let quote = text.chars().next().filter(|first| matches!(first, '"' | '\''))?;
    let mut name = String::new();
    let mut rest = &text[1..];
    loop {
        let (part, after) = rest.split_once(quote)?;
        name += part;
        match after.strip_prefix(quote) {
            Some(more) => {
                name = name + &quote.to_string();
                rest = more;
            }
            None => return Some((name, after)),
        }
    }
}

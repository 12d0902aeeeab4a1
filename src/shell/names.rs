//! Names of files and tables in the arguments of commands. In quotes, a name may contain spaces; a doubled quote stands
//! for itself.

use std::path::Path;

pub(crate) use rqlite_import::words::first;
use rqlite_import::words::in_quotes;

/// Returns a file's extension in lower case.
pub(crate) fn extension(path: &Path) -> String {
    path.extension().unwrap_or_default().to_string_lossy().to_lowercase()
}

/// Returns the only name in an argument. It needs no quotes.
pub(crate) fn only(argument: &str) -> String {
    match in_quotes(argument.trim()) {
        Some((name, "")) => name,
        _ => argument.to_string(),
    }
}

/// Returns the file that an argument names. sqlite3 allows the name of the database before it.
pub(crate) fn database_file(argument: &str) -> String {
    match first(argument) {
        (first, file) if first.eq_ignore_ascii_case("main") && !file.is_empty() => only(file),
        _ => only(argument),
    }
}

/// Splits the last name off an argument. `None`: there is only one.
pub(crate) fn last(argument: &str) -> Option<(&str, String)> {
    let argument = argument.trim_end();
    let quoted = argument.match_indices([' ']).find_map(|(at, _)| match in_quotes(&argument[at + 1..]) {
        Some((name, "")) => Some((&argument[..at], name)),
        _ => None,
    });
    quoted.or_else(|| argument.rsplit_once(' ').map(|(before, name)| (before, name.to_string())))
}

/// Splits the option `name` with its value off the start of an argument.
pub(crate) fn option<'a>(argument: &'a str, name: &str) -> (Option<String>, &'a str) {
    match argument.trim_start().strip_prefix(name).and_then(|rest| rest.strip_prefix([' ', '='])) {
        Some(rest) => {
            let (value, rest) = first(rest.trim_start());
            (Some(value), rest)
        }
        None => (None, argument),
    }
}

/// Returns the names in a list with commas.
pub(crate) fn list(mut argument: &str) -> Vec<String> {
    let mut names = Vec::new();
    while !argument.is_empty() {
        argument = argument.trim_start();
        let (name, rest) = in_quotes(argument).unwrap_or_else(|| {
            let end = argument.find(',').unwrap_or(argument.len());
            (argument[..end].trim_end().to_string(), &argument[end..])
        });
        names.extend(Some(name).filter(|name| !name.is_empty()));
        argument = rest.trim_start().strip_prefix(',').unwrap_or(rest);
    }
    names
}

#[cfg(test)]
mod tests {
    use super::{first, last, list, only};

    #[test]
    fn names_are_split() {
        let shown =
            |argument| format!("{:?} {:?} {:?} {:?}", only(argument), first(argument), last(argument), list(argument));
        let arguments = [
            "a",
            "a b",
            "a, b c,,d",
            "'a b' \"c \"\"d\"\" e\"",
            "'a,b',c",
            "a b 'c d'",
            "it's here",
            "\"open",
            "'a' b",
            "",
        ];
        insta::assert_snapshot!(arguments.map(|argument| format!("{argument}\n  {}", shown(argument))).join("\n"));
    }
}

//! Names of tables and columns, including all kinds of names that need quotes.

use crate::random::Random;

const PLAIN: &[&str] = &["accounts", "Orders", "items", "Zed", "users", "zebra", "sqlite3", "value"];

/// Unusual names. None begins with a quote or a bracket, because SQLite 3.40 unquotes such a name once too often for
/// `ON DELETE RESTRICT`.
const ODD: &[&str] = &[
    "select",
    "has space",
    "it's",
    "say \"hi\"",
    "Ünïcødé",
    "表",
    "a.b",
    "a,b",
    "COMMIT;",
    "-- dash",
    "/* open",
    "two\nlines",
    "x[0]",
    "a`b",
    "100%&+",
    "back\\slash",
    "autoincrement",
    "42",
];

/// The aliases of the rowid. An ordinary column can have such a name too, and then hides the alias.
pub const ROWIDS: [&str; 3] = ["rowid", "_rowid_", "oid"];

/// Gives out names that differ from each other.
#[derive(Default)]
pub struct Names(Vec<String>);

impl Names {
    pub fn any(&mut self, random: &mut Random) -> String {
        let names = if random.percent(50) { PLAIN } else { ODD };
        self.like(random.one(names))
    }

    /// Returns `name`, with a number appended if the name is already taken.
    pub fn like(&mut self, name: &str) -> String {
        let name = if self.has(name) { format!("{name}{}", self.0.len()) } else { name.into() };
        self.0.push(name.clone());
        name
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|taken| taken.eq_ignore_ascii_case(name))
    }
}

/// Returns the name in double quotes.
pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns the text in single quotes.
pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns `name` in a random style of quotes, and sometimes in upper case.
pub fn spelling(random: &mut Random, name: &str) -> String {
    let name = if random.percent(40) { name.to_ascii_uppercase() } else { name.into() };
    match random.below(3) {
        0 if !name.contains(']') => format!("[{name}]"),
        1 => format!("`{}`", name.replace('`', "``")),
        _ => identifier(&name),
    }
}

//! Adds hints to the messages of the database.

use crate::node_error::NodeError;
use rqlite_import::dump::{self, Action};

/// Adds a hint to an error message, based on the statements that caused it.
pub(crate) fn explained(mut text: String, statements: &[String]) -> String {
    let error = NodeError::of(&text);
    match error {
        NodeError::DisallowedPragma => {
            let is_refused = |statement: &&String| dump::action_for(statement, None) == Action::Skip;
            let name = |pragma: &String| format!(": {}", pragma.trim_end_matches([';', '\n']));
            text += &statements.iter().find(is_refused).map_or(String::new(), name);
            text += " (a cluster decides this itself)";
        }
        NodeError::WritableSchema => text += "; .restore loads dumps with virtual tables",
        _ => {}
    }
    let has_lines = |sql: &String| sql.trim_end_matches([';', '\n']).contains('\n');
    // Word processors and web pages write typographic quotes and no-break spaces. SQLite takes them for letters.
    if text.contains(['\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}', '\u{a0}']) {
        text += " (SQL needs straight quotes and ordinary spaces)";
    } else if error == NodeError::Syntax && statements.iter().any(has_lines) {
        text += " (a statement ends only at a semicolon; is one missing?)";
    }
    text
}

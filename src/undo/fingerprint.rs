//! Writes calls of the SQL function [`fingerprint(value, …)`](rqlite_db::comparison::row_hash).

use super::list;

/// Maximum number of arguments in one call.
const ARGUMENTS_MAX: usize = 500;

/// Returns the expression for the fingerprint of these values.
pub(super) fn of(values: impl IntoIterator<Item = String>) -> String {
    let values: Vec<String> = values.into_iter().collect();
    match values.len() {
        0..=ARGUMENTS_MAX => format!("fingerprint({})", list(values)),
        _ => of(values.chunks(ARGUMENTS_MAX).map(<[String]>::to_vec).map(of).collect::<Vec<_>>()),
    }
}

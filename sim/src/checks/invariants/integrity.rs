//! SQLite's integrity check finds no corruption in a database.
//!
//! Source: SQLite's `PRAGMA integrity_check`; `docs/design/hazards.md#s3`, `#s9`, `#s37`.

use rusqlite::Connection;

/// Runs SQLite's integrity check: pages, indexes against tables, constraints.
pub fn check(connection: &Connection) -> Result<(), String> {
    // Ignore complaints about FTS4: the generator makes FTS4 indexes that are out of date until they are rebuilt.
    let sql = "SELECT coalesce(min(nullif(integrity_check, 'ok')), 'ok') FROM pragma_integrity_check WHERE integrity_check NOT GLOB '*FTS4*'";
    match connection.query_row(sql, [], |row| row.get::<_, String>(0)) {
        Ok(answer) if answer == "ok" => Ok(()),
        Ok(damage) => Err(format!("integrity: {damage}")),
        Err(error) => Err(format!("integrity: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_that_lacks_a_row_is_found() {
        // This must come before the first connection of the process, because it shuts SQLite down and initialises it
        // again.
        rqlite::db::setup::initialize(std::path::Path::new("/nowhere"));
        let connection = Connection::open_in_memory().unwrap();
        connection
            .execute_batch(
                "CREATE TABLE t(a); CREATE TABLE u(a); INSERT INTO t VALUES (1), (2);
                 CREATE INDEX ti ON t(a); CREATE INDEX ui ON u(a);",
            )
            .unwrap();
        assert_eq!(check(&connection), Ok(()));
        connection
            .execute_batch(
                "PRAGMA writable_schema = ON;
                 UPDATE sqlite_schema SET rootpage = (SELECT rootpage FROM sqlite_schema WHERE name = 'ui')
                  WHERE name = 'ti';
                 DELETE FROM sqlite_schema WHERE name = 'ui';
                 PRAGMA writable_schema = RESET;",
            )
            .unwrap();
        assert!(check(&connection).is_err());
    }
}

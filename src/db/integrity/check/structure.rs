//! Checks everything except the content of indexes: pages, records, the types of values, and constraints. SQLite's
//! `quick_check` does most of it.

use std::collections::BTreeSet;
use std::ffi::{c_char, c_int, c_void};

use rusqlite::scans::{self, Item, Kind};
use rusqlite::{Connection, PrepFlags, Switch, ffi};

use super::missing::{self, add_placeholder_function, missing_function};
use super::{Defect, Findings, display_name, one_line};
use crate::binding::setup::sqlite_version;
use rqlite_base::sql::identifier;

/// The beginning of SQLite's complaint about a string that it would have stored as a number.
const TEXT_FOR_NUMBER: &str = "TEXT value in ";

/// Checks the database. An undamaged database is accepted even if its schema needs a collation or a function that this
/// program doesn't have, or if this SQLite evaluates a constraint differently. The check changes settings of the
/// connection, which must not be used for anything else afterwards.
pub(super) fn check(connection: &Connection) -> Result<Findings, Defect> {
    // SAFETY: the connection is open, and the callback needs no context.
    unsafe {
        ffi::sqlite3_collation_needed(connection.handle(), std::ptr::null_mut(), Some(add_placeholder_collation));
    }
    let mut findings = Findings::default();
    if run_check(connection, "quick_check").is_ok() {
        return Ok(findings);
    }
    // SQLite doesn't say which CHECK constraint has failed, so each one is evaluated by itself.
    connection.execute_batch("PRAGMA ignore_check_constraints=ON")?;
    let items = scans::items(connection)?;
    // A generated column may be meant for an application's own REGEXP, and fail with ours.
    rusqlite::set_switch(connection, Switch::LacksAddedFunctions, true)?;
    check_without_constraints(connection, &items, &mut findings)?;
    rusqlite::set_switch(connection, Switch::LacksAddedFunctions, false)?;
    for item in items.iter().filter(|item| item.kind == Kind::Check) {
        check_constraint(connection, item, &mut findings)?;
    }
    Ok(findings)
}

/// Runs SQLite's `integrity_check` or `quick_check`. The virtual tables' own checks are skipped (see
/// `src/stand-ins/sqlite/changes.rs`), but their shadow tables are checked like any other table.
pub(crate) fn run_check(connection: &Connection, pragma: &str) -> Result<(), Defect> {
    // Read the schema first, so that an unreadable schema is reported with SQLite's own error message.
    connection.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
    // SQLite 3.54 skips the check of the freelist if a view happens to come first in its list of tables. It always
    // checks the freelist together with `sqlite_schema`, so that table gets a run of its own.
    for scope in ["1", "sqlite_schema"] {
        each_complaint(connection, &format!("{pragma}({scope})"), fail)?;
    }
    Ok(())
}

/// Runs a pragma that checks the database, until `handle` fails for one of its complaints.
pub(super) fn each_complaint(
    connection: &Connection,
    pragma: &str,
    mut handle: impl FnMut(String) -> Result<(), Defect>,
) -> Result<(), Defect> {
    let sql = format!("PRAGMA {pragma}");
    let mut statement = connection.prepare_with_flags(&sql, PrepFlags::SQLITE_PREPARE_NO_VTAB)?;
    let mut answers = statement.raw_query();
    while let Some(answer) = answers.next()? {
        let answer = String::from_utf8_lossy(answer.get_ref_unwrap(0).as_bytes().unwrap_or_default());
        if answer == "ok" {
            break;
        }
        handle(one_line(&answer))?;
    }
    Ok(())
}

/// Treats a complaint of SQLite as a defect.
pub(super) fn fail(complaint: String) -> Result<(), Defect> {
    Err(Defect::Found(complaint))
}

/// Runs `quick_check` while CHECK constraints are ignored. Applications and the `sqlite3` shell have functions of their
/// own. If a generated column uses such a function, SQLite can prepare the check of its table only
/// after a placeholder is registered.
fn check_without_constraints(connection: &Connection, items: &[Item], findings: &mut Findings) -> Result<(), Defect> {
    let generated = items.iter().filter(|item| item.kind == Kind::VirtualColumn && item.is_computed);
    let tolerated =
        generated.map(|column| format!("NULL value in {}.{}", display_name(&column.table), display_name(&column.name)));
    let tolerated = tolerated.collect();
    let mut placeholders = Vec::<String>::new();
    let complaints = loop {
        let defect = match tolerated_complaints(connection, &tolerated) {
            Ok(complaints) => break complaints,
            Err(defect) => defect,
        };
        let why = defect.to_string();
        let name = missing_function(&why).filter(|name| !placeholders.iter().any(|known| known == name));
        let Some(name) = name else { return Err(defect) };
        add_placeholder_function(connection, name)?;
        placeholders.push(name.into());
    };
    let version = sqlite_version();
    for complaint in complaints {
        if let Some(column) = complaint.strip_prefix(TEXT_FOR_NUMBER) {
            findings.warnings.push(explain_text(connection, column)?.ok_or(Defect::Found(complaint.clone()))?);
        } else if placeholders.is_empty() {
            // Warn only if no placeholder is in use. A placeholder always returns NULL, so it may be the cause of the
            // complaint.
            findings.warnings.push(format!(
                "{complaint}: SQLite {version} computes NULL for this NOT NULL column; the rows were kept, but must be corrected \
                 before they can be updated"
            ));
        }
    }
    for name in placeholders {
        connection.remove_function(name.as_str(), -1)?;
    }
    Ok(())
}

/// Runs `quick_check`, and returns its complaints if they are all `tolerated`, or about [`TEXT_FOR_NUMBER`].
fn tolerated_complaints(connection: &Connection, tolerated: &BTreeSet<String>) -> Result<BTreeSet<String>, Defect> {
    let mut found = BTreeSet::new();
    // The numbers are limits on how many complaints SQLite reports. SQLite collects all complaints about pages in
    // memory, so a badly damaged file must not be checked without a limit. These complaints come first, so the limit is
    // lifted only if the first complaint is a tolerated one.
    for scope in ["sqlite_schema", "1", "2147483647"] {
        if scope == "2147483647" && found.is_empty() {
            break;
        }
        each_complaint(connection, &format!("quick_check({scope})"), |complaint| {
            if !tolerated.contains(&complaint) && !complaint.starts_with(TEXT_FOR_NUMBER) {
                return fail(complaint);
            }
            found.insert(complaint);
            Ok(())
        })?;
    }
    Ok(found)
}

/// This SQLite treats a string as a number if the part before its first zero byte is one. Older versions stored such a
/// value as a string. Returns a warning if that explains all numeric strings in `column`, which is given as
/// TABLE.COLUMN. Returns `None` if it doesn't.
fn explain_text(connection: &Connection, column: &str) -> rusqlite::Result<Option<String>> {
    let sql = "SELECT t.name, c.name FROM sqlite_schema t, pragma_table_xinfo(t.name) c
               WHERE t.type = 'table' AND t.rootpage > 0 AND t.name || '.' || c.name = ?";
    let mut statement = connection.prepare(sql)?;
    let mut names = statement.query([column])?;
    let mut warning = None;
    while let Some(row) = names.next()? {
        let table = identifier(&row.get::<_, String>(0)?);
        let name = identifier(&row.get::<_, String>(1)?);
        let unexplained = format!(
            "SELECT 1 FROM {table} NOT INDEXED
             WHERE typeof({name}) = 'text' AND instr({name}, char(0)) = 0 AND {name} || '' = CAST({name} AS NUMERIC)"
        );
        if connection.prepare(&unexplained)?.exists([])? {
            return Ok(None);
        }
        warning = Some(format!(
            "column {column} has texts with a zero byte that SQLite {} takes for numbers; they were kept, but convert them before \
             other updates damage an index: UPDATE {table} SET {name} = {name}",
            sqlite_version()
        ));
    }
    Ok(warning)
}

fn check_constraint(connection: &Connection, constraint: &Item, findings: &mut Findings) -> Result<(), Defect> {
    let table = display_name(&constraint.table);
    let name = display_name(&constraint.name);
    let how = match scans::is_violated(connection, constraint) {
        Ok(false) => return Ok(()),
        Ok(true) if !constraint.is_computed => return fail(format!("CHECK constraint failed in {table}")),
        Ok(true) => "fails for some rows".into(),
        Err(error) => {
            let is_expression_error = super::is_expression_error(&error);
            let defect = Defect::from(error);
            let why = defect.to_string();
            if missing::is_cause_of(&why) {
                return Ok(());
            } else if !is_expression_error {
                return Err(defect);
            }
            format!("can't be evaluated for some rows ({why})")
        }
    };
    findings.warnings.push(format!(
        "CHECK constraint {name} of table {table} {how} in SQLite {}; the rows were kept, but updates of them, and the load of a \
         dump, may fail until they are corrected",
        sqlite_version()
    ));
    Ok(())
}

/// Registers a placeholder for a missing collation. Without one, SQLite can't read an index with that collation at all.
unsafe extern "C" fn add_placeholder_collation(
    _context: *mut c_void,
    db: *mut ffi::sqlite3,
    _encoding: c_int,
    name: *const c_char,
) {
    unsafe extern "C" fn compare(
        _: *mut c_void,
        a: c_int,
        left: *const c_void,
        b: c_int,
        right: *const c_void,
    ) -> c_int {
        // SAFETY: SQLite passes two texts with their lengths.
        let (left, right) = unsafe {
            let bytes = |text: *const c_void, length: c_int| match length {
                0 => &[],
                length => std::slice::from_raw_parts(text.cast::<u8>(), length as usize),
            };
            (bytes(left, a), bytes(right, b))
        };
        left.cmp(right) as c_int
    }
    // SAFETY: SQLite passes its open connection, and a name that ends with a zero byte.
    unsafe { ffi::sqlite3_create_collation_v2(db, name, ffi::SQLITE_UTF8, std::ptr::null_mut(), Some(compare), None) };
}

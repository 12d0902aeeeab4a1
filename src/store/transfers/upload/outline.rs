//! Makes an *outline* of a loaded SQL text, which is a short summary of its statements. The list of writes (`/db/log`)
//! shows the outline, because it can't show the text itself.

use std::io;
use std::path::Path;

use super::{CHUNK_SIZE, Uploads};
use crate::Error;
use rqlite_base::sql::{Class, Splitter, classify};
use rqlite_base::world::{File, Lane, Open};
use rqlite_db::command::{Outline, Statement};

/// Maximum number of statements in an outline. If there are more, the outline names no tables, which means that the
/// load may have changed any table.
const STATEMENTS_MAX: usize = 64;

/// Number of bytes of a statement that are examined, and number of bytes that are kept in the outline.
const READ_BYTES: usize = 1024;
const KEPT_BYTES: usize = 200;

/// A longer statement isn't outlined. That is no error here; the load itself decides whether to refuse it.
const STATEMENT_BYTES_MAX: usize = 16 << 20;

impl Uploads {
    pub(crate) async fn outline(&self, path: &Path) -> Result<Outline, Error> {
        let disk = self.core.world.disk.clone();
        let path = path.to_path_buf();
        let lane = Lane::background(&*self.core.world.lanes, "check", ());
        let outlined = lane.call(move |()| outline(&*disk.open(&path, Open::Read)?));
        outlined.await.map_err(Error::io("reading the file to load"))
    }
}

fn outline(file: &dyn File) -> io::Result<Outline> {
    let mut outline = Outline::default();
    let mut classes = Vec::new();
    let mut is_whole = true;
    let mut note = |sql: &[u8]| {
        let sql = String::from_utf8_lossy(&sql[..sql.len().min(READ_BYTES)]);
        let Class::Write(verb, table) = classify(&sql) else { return true };
        if !classes.contains(&(verb, table.clone())) {
            classes.push((verb, table.clone()));
            let sql = sql.trim();
            outline
                .statements
                .push(Statement { sql: sql[..sql.floor_char_boundary(KEPT_BYTES)].into(), parameters: Vec::new() });
            outline.tables.extend(table.filter(|table| !outline.tables.contains(table)));
        }
        classes.len() < STATEMENTS_MAX
    };
    let mut splitter = Splitter::default();
    let mut piece = vec![0; CHUNK_SIZE];
    let mut offset = 0;
    while is_whole && let count @ 1.. = file.read_at(&mut piece, offset)? {
        offset += count as u64;
        splitter.push(&piece[..count]);
        while is_whole && let Some(statement) = splitter.next_statement() {
            is_whole = note(statement);
        }
        is_whole &= splitter.pending() <= STATEMENT_BYTES_MAX;
    }
    if !(is_whole && splitter.finish().is_none_or(note)) {
        outline.tables.clear();
    }
    Ok(outline)
}

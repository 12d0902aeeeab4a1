//! What an undo has to know about the tables of sqlite-vec.

use super::modules::Module;
use super::schema::{Table, column};
use super::states::{BEFORE, RESULT, States};
use super::{Result, list};

impl States {
    /// Returns the expressions that insert the columns `c0`, `c1` and so on of a plan into the `columns` of `table`.
    /// sqlite-vec takes a blob for a vector of floats, unless a function has marked it with another subtype.
    pub(super) fn inserted_values(&self, table: &Table, columns: &[String]) -> Result<String> {
        const BITS: u8 = 224;
        const BYTES: u8 = 225;
        let has_vectors = self.schema(BEFORE).module(&table.name) == Some(Module::Vectors);
        let value = |(at, name): (usize, &String)| {
            let subtype =
                || self.value(&format!("SELECT subtype({}) FROM {} t LIMIT 1", column("t", name), table.path()));
            Ok(match has_vectors.then(subtype).transpose()? {
                Some(BITS) => format!("vec_bit(c{at})"),
                Some(BYTES) => format!("vec_int8(c{at})"),
                _ => format!("c{at}"),
            })
        };
        Ok(list(columns.iter().enumerate().map(value).collect::<Result<Vec<_>>>()?))
    }

    /// Does the same as [`States::candidates`] for a table of sqlite-vec, which is slow to read as a whole. Each of its
    /// shadow tables has a row for each vector, or one for each *chunk* of vectors. Source: sqlite-vec 0.1.9.
    pub(super) fn vector_candidates(&self, from: &Table, to: &Table) -> Result<Option<String>> {
        // The result of a trial has the definition of the state that it is compared with.
        let state = if from.state == RESULT { to.state } else { from.state };
        if from.name != to.name || self.definition(from) != self.definition(to) {
            return Ok(None);
        }
        let mut conditions = vec!["FALSE".to_string()];
        for shadow in self.schema(state).shadows(&from.name) {
            let key = match shadow.name[from.name.len()..].trim_end_matches(|last: char| last.is_ascii_digit()) {
                "_info" => continue,
                "_chunks" | "_vector_chunks" | "_metadatachunks" => "chunk_id",
                "_rowids" | "_auxiliary" | "_metadatatext" => "rowid",
                _ => return Ok(None),
            };
            let own = Table { state: from.state, ..self.table(state, &shadow.name)? };
            if let Some(rows) = self.differing(&own, Some(&Table { state: to.state, ..own.clone() }))? {
                let changed =
                    format!("SELECT s.rowid FROM {rows} d CROSS JOIN {} s ON {}", own.path(), own.is_at("s", "d.p"));
                conditions.push(format!("{key} IN ({changed})"));
            }
        }
        let rowids = column(from.state, &format!("{}_rowids", from.name));
        let name = format!("main.{}", self.new_name());
        // `id` is the key if that is a text.
        self.run(&format!(
            "CREATE TABLE {name} AS SELECT coalesce(id, rowid) AS p0 FROM {rowids} WHERE {}",
            conditions.join(" OR ")
        ))?;
        Ok(Some(format!("{name} c CROSS JOIN {} f ON {}", from.path(), from.is_at("f", "c.p"))))
    }
}

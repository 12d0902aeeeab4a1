//! The random schema of an imaginary application, and random statements for that schema. Both come from the crate
//! `generator`.

use generator::{Encoding, Generator, Schema};

use super::execute::{Statement, statement};
use super::ops::{MARK, OpId, append};
use crate::plan::workload::Workload;
use crate::random::Random;

fn generator(seed: u64) -> Generator {
    Generator::new(seed, rusqlite::version_number() as u32)
}

/// Returns the application's schema, if the run has one.
pub fn schema(workload: &Workload) -> Option<Schema> {
    let mut schema = (workload.generated > 0).then(|| generator(workload.schema_seed).schema())?;
    // Drop the first statement. It sets the text encoding, which is possible only in a new database file.
    schema.statements.remove(0);
    Some(Schema { encoding: Encoding::Utf8, ..schema })
}

/// Returns the statements of the operation `op`: a few writes, sometimes followed by a schema migration or by a
/// careless write that changes many rows. Each statement may fail.
pub fn writes(op: OpId, schema: &Schema, random: &mut Random) -> Vec<Statement> {
    let mut generator = generator(random.next());
    let mut texts: Vec<String> = (0..=random.below(3)).map(|_| generator.write(schema)).collect();
    match random.below(60) {
        0 => texts.extend(generator.migration(schema)),
        1..8 => texts.push(generator.wide_write(schema)),
        _ => {}
    }
    [append(op)].into_iter().chain(texts.iter().map(|sql| statement(sql, vec![]))).collect()
}

/// Whether [`writes`] has made these statements.
pub fn is_write(statements: &[Statement]) -> bool {
    statements.get(1).is_some_and(|second| second.sql.contains('"')) && statements[0].sql.contains("INTO ops")
}

/// Returns a query that reads a table or runs a search. Its row begins with the mark of the database, as in [`MARK`].
/// The values are encoded as strings, so that the conversion to JSON can't change them.
pub fn query(schema: &Schema, random: &mut Random) -> Statement {
    let queries = &schema.tables[random.below(schema.tables.len() as u64) as usize].queries;
    let query = &queries[random.below(queries.len() as u64) as usize];
    let exact =
        |column: String| format!("iif(typeof({column}) = 'text', hex({column}), substr(quote({column}), 1, 50))");
    // Use backticks. After a migration has dropped a column, SQLite would treat its name in double quotes as a string
    // literal instead of failing.
    let named = |column: &String| match column.strip_prefix('"').and_then(|name| name.strip_suffix('"')) {
        Some(name) => format!("`{}`", name.replace("\"\"", "\"").replace('`', "``")),
        None => column.clone(),
    };
    let values = query.columns.iter().map(named).map(exact).collect::<Vec<_>>().join(" || ',' || ");
    let rows = format!("SELECT group_concat(line, ';') FROM (SELECT {values} AS line FROM {})", query.from);
    statement(&format!("{MARK}, ({rows})"), vec![])
}

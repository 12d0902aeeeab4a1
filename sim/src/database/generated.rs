//! The tables of an application, and statements for them, as the crate `generator` makes them.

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
    // The first statement chooses the encoding, which only a new file can.
    schema.statements.remove(0);
    Some(Schema { encoding: Encoding::Utf8, ..schema })
}

/// Returns the operation `op`: a few writes, now and then with a mistake or a migration. Each of them may fail.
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

/// Returns a query for what a table has, or what a search finds. Its first row has the state of the database, as [`MARK`] does. Values
/// come as texts, so that JSON changes none.
pub fn query(schema: &Schema, random: &mut Random) -> Statement {
    let queries = &schema.tables[random.below(schema.tables.len() as u64) as usize].queries;
    let query = &queries[random.below(queries.len() as u64) as usize];
    let exact =
        |column: String| format!("iif(typeof({column}) = 'text', hex({column}), substr(quote({column}), 1, 50))");
    // A name in double quotes would be taken for a text once a migration has removed its column.
    let named = |column: &String| match column.strip_prefix('"').and_then(|name| name.strip_suffix('"')) {
        Some(name) => format!("`{}`", name.replace("\"\"", "\"").replace('`', "``")),
        None => column.clone(),
    };
    let values = query.columns.iter().map(named).map(exact).collect::<Vec<_>>().join(" || ',' || ");
    let rows = format!("SELECT group_concat(line, ';') FROM (SELECT {values} AS line FROM {})", query.from);
    statement(&format!("{MARK}, ({rows})"), vec![])
}

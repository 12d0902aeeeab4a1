//! Writes a table as SQL text, which creates the table in the database if it is missing, and inserts the rows.

use std::io::{Read, Seek, Write};

use rqlite_base::sql::{identifier, write_quoted};

use super::{Table, Value};
use crate::Error;

/// Number of rows that one statement inserts.
const ROWS_MAX: usize = 500;

/// Number of bytes after which the next statement begins.
const BYTES_MAX: usize = 256 << 10;

impl<R: Read + Seek> Table<R> {
    /// Writes all rows as statements for the table `target`.
    ///
    /// Each row is written on the same line number that it has in the file. If the load fails, the line that the node
    /// reports is therefore also the line of the file, provided that [`Self::keeps_lines`] is true.
    pub fn write_sql(&mut self, target: &str, to: &mut dyn Write) -> Result<(), Error> {
        let mut text = self.definition(target).into_bytes();
        let mut inserts = self.inserts(target);
        let mut last_line = 1;
        // The number of rows in the current statement.
        let mut count = 0;
        self.rows(&mut |line, row| {
            let has_same_columns = inserts.prepare(row);
            let begins = count == 0
                || count == ROWS_MAX
                || text.len() > BYTES_MAX
                || !has_same_columns
                || row.iter().all(Option::is_none);
            text.push(if begins { b';' } else { b',' });
            if begins {
                to.write_all(&text).map_err(Error::Write)?;
                text.clear();
                count = 0;
            }
            text.resize(text.len() + line.saturating_sub(last_line) as usize, b'\n');
            last_line = line;
            if begins {
                text.extend(inserts.start().as_bytes());
            }
            write_list(row, &mut text, Value::write_literal);
            count += 1;
            Ok(true)
        })?;
        text.extend(b";\n");
        to.write_all(&text).map_err(Error::Write)
    }

    /// Whether [`Self::write_sql`] keeps the line numbers of the file. It can't if a name contains a line break,
    /// because SQL has no escape for that.
    pub fn keeps_lines(&self, target: &str) -> bool {
        !target.contains('\n') && self.columns.iter().all(|column| !column.name.contains('\n'))
    }

    /// Returns the statement that creates the table `target`. If the table is known to exist, the statement is a no-op
    /// with a dummy column.
    pub fn definition(&self, target: &str) -> String {
        let columns =
            self.columns.iter().map(|it| format!("{} {}", identifier(&it.name), it.kind).trim_end().to_string());
        let columns = if self.options.knows_table() { "existing".into() } else { Vec::from_iter(columns).join(", ") };
        format!("CREATE TABLE IF NOT EXISTS {}({columns})", identifier(target))
    }

    /// Returns the writer of the INSERT statements for the table `target`.
    pub fn inserts(&self, target: &str) -> Inserts {
        let are_known = self.layout.has_names || self.options.knows_table();
        let names = self.columns.iter().filter(|_| are_known).map(|column| identifier(&column.name)).collect();
        Inserts { target: identifier(target), names, present: Vec::new(), start: String::new() }
    }
}

/// Builds the part of an INSERT before the values. That part changes between rows only for JSON, where an object may
/// lack columns, which then get their defaults.
pub struct Inserts {
    target: String,
    /// The quoted names of the columns. There are none if neither the file nor the caller knows them.
    names: Vec<String>,
    /// Which columns the last row had.
    present: Vec<bool>,
    start: String,
}

impl Inserts {
    /// Updates [`Self::start`] to name the columns that `row` has. Returns true if it was already right.
    pub fn prepare(&mut self, row: &[Option<Value>]) -> bool {
        if !self.start.is_empty() && row.iter().map(Option::is_some).eq(self.present.iter().copied()) {
            return true;
        }
        self.present = row.iter().map(Option::is_some).collect();
        let names: Vec<&str> =
            self.names.iter().zip(row).filter(|(_, value)| value.is_some()).map(|(name, _)| &**name).collect();
        let names = if names.is_empty() { String::new() } else { format!("({})", names.join(",")) };
        let default = if self.present.contains(&true) { "" } else { " DEFAULT" };
        self.start = format!("INSERT INTO {}{names}{default} VALUES", self.target);
        false
    }

    /// Returns the statement up to the list of values.
    pub fn start(&self) -> &str {
        &self.start
    }
}

/// Appends the values of `row` as a list in parentheses, or nothing if the row has no values. `write` appends one
/// value.
pub fn write_list(row: &[Option<Value>], out: &mut Vec<u8>, write: impl Fn(&Value, &mut Vec<u8>)) {
    let mut separator = b'(';
    for value in row.iter().flatten() {
        out.push(std::mem::replace(&mut separator, b','));
        write(value, out);
    }
    out.extend((separator == b',').then_some(b')'));
}

impl Value {
    /// Returns the value in SQL.
    pub fn literal(&self) -> String {
        let mut literal = Vec::new();
        self.write_literal(&mut literal);
        String::from_utf8(literal).expect("texts are UTF-8")
    }

    /// Appends the value in SQL, without a line break.
    pub fn write_literal(&self, out: &mut Vec<u8>) {
        match self {
            Value::Null => out.extend(b"NULL"),
            Value::Integer(integer) => out.extend(itoa::Buffer::new().format(*integer).as_bytes()),
            Value::Real(f64::INFINITY) => out.extend(b"9.0e+999"),
            Value::Real(f64::NEG_INFINITY) => out.extend(b"-9.0e+999"),
            // This writes the fewest digits that identify the number, faster than the standard library.
            Value::Real(real) => serde_json::to_writer(out, real).expect("a vector takes everything"),
            // A zero byte would end the SQL text, and a line break would shift the lines of later rows.
            Value::Text(text) if memchr::memchr2(0, b'\n', text.as_bytes()).is_some() => {
                let escaped = text.replace('\\', r"\\").replace('\0', r"\0000").replace('\n', r"\000a");
                out.extend(b"unistr(");
                write_quoted(escaped.as_bytes(), b'\'', out);
                out.push(b')');
            }
            Value::Text(text) => write_quoted(text.as_bytes(), b'\'', out),
            Value::Blob(blob) => {
                const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
                out.extend(b"X'");
                out.extend(
                    blob.iter().flat_map(|byte| [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]),
                );
                out.push(b'\'');
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;
    use crate::table::{Limits, Options, Target};

    #[test]
    fn a_table_becomes_sql() {
        check(
            "id;name;price;zip\n1;it's;1,50;01067\n2;;2,25;20095\n",
            "",
            "CREATE TABLE IF NOT EXISTS \"a \"\"b\"(\"id\" INTEGER, \"name\" TEXT, \"price\" REAL, \"zip\" TEXT);\n\
             INSERT INTO \"a \"\"b\"(\"id\",\"name\",\"price\",\"zip\") VALUES(1,'it''s',1.5,'01067'),\n(2,NULL,2.25,'20095');\n",
        );
        check(
            r#"[{"a": 1}, {"a": 2, "b": [true]}]"#,
            "",
            "CREATE TABLE IF NOT EXISTS \"a \"\"b\"(\"a\" INTEGER, \"b\" TEXT);\
             INSERT INTO \"a \"\"b\"(\"a\") VALUES(1);INSERT INTO \"a \"\"b\"(\"a\",\"b\") VALUES(2,'[true]');\n",
        );
        check("1,Ann\n", "--no-names", {
            "CREATE TABLE IF NOT EXISTS \"a \"\"b\"(\"column1\" INTEGER, \"column2\" TEXT);INSERT INTO \"a \"\"b\" VALUES(1,'Ann');\n"
        });
        check("id\n", "", "CREATE TABLE IF NOT EXISTS \"a \"\"b\"(\"id\");\n");

        #[track_caller]
        fn check(file: &str, options: &str, want: &str) {
            let (options, _) = Options::default().parse(options).unwrap();
            let mut table = Table::open(Cursor::new(file), options, Limits::default()).unwrap();
            let mut sql = Vec::new();
            table.write_sql("a \"b", &mut sql).unwrap();
            assert_eq!(String::from_utf8(sql).unwrap(), want);
        }
    }

    #[test]
    fn columns_for_texts_keep_all_digits() {
        for (options, texts) in [("", ["nr", "price"]), ("--no-names --skip 1", ["", "price"])] {
            let (options, _) = Options::default().parse(options).unwrap();
            let file = Cursor::new("Nr,Price\n1,1.50\n2,2.25\n");
            let target =
                |(name, kind): (&str, &str)| Target { name: name.into(), kind: kind.into(), ..Target::default() };
            let options = Options { table: texts.into_iter().zip(["", "TEXT"]).map(target).collect(), ..options };
            let mut table = Table::open(file, options, Limits::default()).unwrap();
            let mut sql = Vec::new();
            table.write_sql("t", &mut sql).unwrap();
            let sql = String::from_utf8(sql).unwrap();
            assert!(sql.ends_with("VALUES(1,'1.50'),\n(2,'2.25');\n"), "{sql}");
        }
    }

    #[test]
    fn statements_stay_short() {
        let rows: String = (0..1200).map(|row| format!("{row}\n")).collect();
        let long = format!("{}\n", "x".repeat(BYTES_MAX)).repeat(2);
        for (file, want) in [("id\n".to_string() + &rows, 3), ("note\n".to_string() + &long, 2)] {
            let mut sql = Vec::new();
            let mut table = Table::open(Cursor::new(file), Options::default(), Limits::default()).unwrap();
            table.write_sql("t", &mut sql).unwrap();
            assert_eq!(String::from_utf8(sql).unwrap().matches("INSERT INTO").count(), want);
        }
    }

    #[test]
    fn values_in_a_text() {
        let values = [
            Value::Null,
            Value::Text("it's".into()),
            Value::Text("a\0".into()),
            Value::Real(2.0),
            Value::Blob(vec![10]),
        ];
        assert_eq!(values.map(|value| value.literal()), ["NULL", "'it''s'", r"unistr('a\0000')", "2.0", "X'0A'"]);
    }
}

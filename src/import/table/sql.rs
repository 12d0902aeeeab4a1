//! Writes a table as SQL text, which creates the table in the database if it is missing, and inserts the rows.

use std::io::{Read, Seek, Write};

use rqlite_base::sql::{self, identifier};
use serde_json::Value;

use super::Table;
use crate::Error;

/// Number of rows that one statement inserts, and of bytes after which the next one begins.
const ROWS_MAX: usize = 500;
const BYTES_MAX: usize = 256 << 10;

impl<R: Read + Seek> Table<R> {
    /// Writes all rows as statements for the table `target`.
    pub fn write_sql(&mut self, target: &str, to: &mut dyn Write) -> Result<(), Error> {
        let create = self.definition(target);
        let names = self.names();
        let target = identifier(target);
        let mut text = create;
        // The columns of the last row, and the number of rows in its statement.
        let mut last = None;
        let mut count = 0;
        let mut length = 0;
        self.rows(&mut |_, row| {
            // In JSON, a row may lack columns. They get their defaults.
            let (given, values): (Vec<&str>, Vec<Value>) =
                names.iter().zip(row).filter_map(|(name, value)| Some((name.as_str(), value?))).unzip();
            if count == ROWS_MAX || length > BYTES_MAX || last.as_ref() != Some(&given) {
                text += &format!(";\nINSERT INTO {target}{} VALUES", columns(&given));
                (last, count, length) = (Some(given), 0, 0);
            } else {
                text.push(',');
            }
            let values: Vec<String> = values.iter().map(literal).collect();
            text += &format!("({})", values.join(","));
            (count, length) = (count + 1, length + text.len());
            to.write_all(text.as_bytes()).map_err(Error::Write)?;
            text.clear();
            Ok(true)
        })?;
        text += ";\n";
        to.write_all(text.as_bytes()).map_err(Error::Write)
    }

    /// Returns the statement that creates the table `target`, unless it exists.
    pub fn definition(&self, target: &str) -> String {
        let columns: Vec<String> = self.columns.iter().map(|it| identifier(&it.name) + it.kind.sql()).collect();
        format!("CREATE TABLE IF NOT EXISTS {}({})", identifier(target), columns.join(", "))
    }

    /// Returns the names of the columns for [`columns`]. If the file has none, they are empty, and the values go to the columns
    /// of the database's table in their order.
    pub fn names(&self) -> Vec<String> {
        let name = |name: &String| if self.options.has_names { identifier(name) } else { String::new() };
        self.columns.iter().map(|column| name(&column.name)).collect()
    }
}

/// Returns the list of columns in an INSERT.
pub fn columns(names: &[&str]) -> String {
    match names.first() {
        Some(&"") => String::new(),
        _ => format!("({})", names.join(",")),
    }
}

/// Returns a value as an SQL literal.
pub fn literal(value: &Value) -> String {
    match value {
        // A text in SQL ends at a zero byte.
        Value::String(text) if text.contains('\0') => {
            let digits: String = text.bytes().map(|byte| format!("{byte:02X}")).collect();
            format!("CAST(X'{digits}' AS TEXT)")
        }
        Value::String(text) => sql::literal(text),
        Value::Bool(is_true) => i64::from(*is_true).to_string(),
        value => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;
    use crate::table::{Limits, Options};

    #[test]
    fn a_table_becomes_sql() {
        check(
            "id;name;price;zip\n1;it's;1,50;01067\n2;;2,25;20095\n",
            "",
            "CREATE TABLE IF NOT EXISTS \"a \"\"b\"(\"id\" INTEGER, \"name\" TEXT, \"price\" NUMERIC, \"zip\" TEXT);\n\
             INSERT INTO \"a \"\"b\"(\"id\",\"name\",\"price\",\"zip\") VALUES(1,'it''s',1.5,'01067'),(2,null,2.25,'20095');\n",
        );
        check(
            r#"[{"a": 1}, {"a": 2, "b": [true]}]"#,
            "",
            "CREATE TABLE IF NOT EXISTS \"a \"\"b\"(\"a\" INTEGER, \"b\" TEXT);\n\
             INSERT INTO \"a \"\"b\"(\"a\") VALUES(1);\nINSERT INTO \"a \"\"b\"(\"a\",\"b\") VALUES(2,'[true]');\n",
        );
        check("1,Ann\n", "--no-names", {
            "CREATE TABLE IF NOT EXISTS \"a \"\"b\"(\"column1\" INTEGER, \"column2\" TEXT);\nINSERT INTO \"a \"\"b\" VALUES(1,'Ann');\n"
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
        for (options, texts) in [("", ["id", "price"]), ("--no-names --skip 1", ["", "price"])] {
            let (options, _) = Options::default().parse(options).unwrap();
            let file = Cursor::new("Nr,Price\n1,1.50\n2,2.25\n");
            let mut table = Table::open(file, options, Limits::default()).unwrap();
            table.keep_texts(&texts.map(String::from));
            let mut sql = Vec::new();
            table.write_sql("t", &mut sql).unwrap();
            let sql = String::from_utf8(sql).unwrap();
            assert!(sql.ends_with("VALUES(1,'1.50'),(2,'2.25');\n"), "{sql}");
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
        let values = [Value::Null, "it's".into(), "a\0".into(), 1.5.into(), true.into()];
        assert_eq!(values.map(|value| literal(&value)), ["null", "'it''s'", "CAST(X'6100' AS TEXT)", "1.5", "1"]);
    }
}

//! Writes a table as SQL text, which creates the table in the database if it is missing, and inserts the rows.

use std::io::{Read, Seek, Write};

use rqlite_base::sql::{self, identifier};

use super::{Table, Value};
use crate::Error;

/// Number of rows that one statement inserts, and of bytes after which the next one begins.
const ROWS_MAX: usize = 500;
const BYTES_MAX: usize = 256 << 10;

impl<R: Read + Seek> Table<R> {
    /// Writes all rows as statements for the table `target`.
    pub fn write_sql(&mut self, target: &str, to: &mut dyn Write) -> Result<(), Error> {
        let (mut text, names) = (self.definition(target), self.names());
        // How the statement of the last row begins, and the number of its rows and bytes.
        let (mut last, mut count, mut length) = (String::new(), 0, 0);
        self.rows(&mut |_, row| {
            let (start, values) = insert(target, &names, row);
            if count == ROWS_MAX || length > BYTES_MAX || last != start || values.is_empty() {
                text += &format!(";\n{start}");
                (last, count, length) = (start, 0, 0);
            } else {
                text.push(',');
            }
            text += &list(values.iter().map(Value::literal));
            (count, length) = (count + 1, length + text.len());
            to.write_all(std::mem::take(&mut text).as_bytes()).map(|()| true).map_err(Error::Write)
        })?;
        to.write_all((text + ";\n").as_bytes()).map_err(Error::Write)
    }

    /// Returns the statement that creates the table `target`. If that was known to exist, the statement does nothing.
    pub fn definition(&self, target: &str) -> String {
        let columns =
            self.columns.iter().map(|it| format!("{} {}", identifier(&it.name), it.kind).trim_end().to_string());
        let columns = if self.options.knows_table() { "existing".into() } else { Vec::from_iter(columns).join(", ") };
        format!("CREATE TABLE IF NOT EXISTS {}({columns})", identifier(target))
    }

    /// Returns the names of the columns for [`insert`]. If neither the file nor the caller has them, they are empty.
    pub fn names(&self) -> Vec<String> {
        let are_known = self.layout.has_names || self.options.knows_table();
        self.columns.iter().map(|column| if are_known { identifier(&column.name) } else { String::new() }).collect()
    }
}

/// Returns the INSERT for `row` up to its [`list`] of values, and these. In JSON, a row may lack columns, which get their defaults.
pub fn insert(target: &str, names: &[String], row: Vec<Option<Value>>) -> (String, Vec<Value>) {
    let (names, values): (Vec<_>, Vec<_>) =
        names.iter().zip(row).filter_map(|(name, it)| Some((name.clone(), it?))).unzip();
    let default = if values.is_empty() { " DEFAULT" } else { "" };
    (
        format!(
            "INSERT INTO {}{}{default} VALUES",
            identifier(target),
            list(names.into_iter().filter(|it| !it.is_empty()))
        ),
        values,
    )
}

/// Returns `items` in brackets; nothing if there are none.
pub fn list(items: impl Iterator<Item = String>) -> String {
    items.reduce(|all, item| all + "," + &item).map_or(String::new(), |all| format!("({all})"))
}

impl Value {
    /// Returns the value in SQL.
    pub fn literal(&self) -> String {
        match self {
            Value::Null => "NULL".into(),
            Value::Integer(integer) => integer.to_string(),
            Value::Real(real) => format!("{real:?}").replace("inf", "9.0e+999"),
            // A text in SQL ends at a zero byte.
            Value::Text(text) if text.contains('\0') => {
                format!("unistr({})", sql::literal(&text.replace('\\', "\\\\").replace('\0', "\\0000")))
            }
            Value::Text(text) => sql::literal(text),
            Value::Blob(blob) => format!("X'{}'", blob.iter().map(|byte| format!("{byte:02X}")).collect::<String>()),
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
             INSERT INTO \"a \"\"b\"(\"id\",\"name\",\"price\",\"zip\") VALUES(1,'it''s',1.5,'01067'),(2,NULL,2.25,'20095');\n",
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

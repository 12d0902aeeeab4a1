//! The rows of one statement, with the names and types of their columns.

use crate::requests::params::Options;
use rqlite_base::column_names;
use rqlite_base::go::date;
use rqlite_base::go::json_writer::{Json, string_length};
use rqlite_db::value::{Columns, ValueRef};

/// What is known of the rows while they are being rendered.
pub(crate) struct Rows {
    options: Options,
    columns: Vec<Column>,
    /// Indexes of the columns in the order in which they are written. For rows as objects, they are sorted by name.
    sorted: Vec<usize>,
    /// Number of rows so far.
    count: u64,
}

struct Column {
    name: String,
    /// The type that the client sees: the declared type, or if there is none, that of the value in the first row.
    kind: String,
    conversion: Conversion,
}

/// How the declared type of a column changes its values.
#[derive(Clone, Copy)]
enum Conversion {
    None,
    Date,
    Boolean,
}

impl Rows {
    /// The option `qualify_columns` applies only to reads, not to the rows of a RETURNING clause.
    pub(crate) fn new(options: Options, columns: &Columns, is_read: bool) -> Self {
        let qualify = is_read && options.qualify_columns;
        let mut columns: Vec<Column> = (0..columns.names.len()).map(|at| Column::new(columns, at, qualify)).collect();
        let mut sorted: Vec<usize> = (0..columns.len()).collect();
        if options.associative {
            let names: Vec<&String> = columns.iter().map(|column| &column.name).collect();
            let names = column_names::distinct(&names);
            columns.iter_mut().zip(names).for_each(|(column, name)| column.name = name);
            sorted.sort_by_key(|at| &columns[*at].name);
        }
        Self { options, columns, sorted, count: 0 }
    }

    /// Counts a row before it is written. For the first row, this also writes the names and types of the columns. They
    /// can't be written earlier, because the first row decides the type of each column that has no declared type.
    pub(crate) fn count(&mut self, json: &mut Json, row: &[ValueRef]) {
        assert_eq!(row.len(), self.columns.len(), "a row has one value per column");
        self.count += 1;
        if self.count == 1 {
            for (column, value) in self.columns.iter_mut().zip(row) {
                column.infer_type(*value);
            }
            self.write_head(json);
        }
    }

    /// Returns how many bytes a row takes at most.
    pub(crate) fn size(&self, row: &[ValueRef]) -> usize {
        // With `blob_array`, each byte takes up to three digits and a comma. With `pretty`, each byte also has an
        // indented line of its own.
        let number = if self.options.pretty { 32 } else { 4 };
        let rendered = |(column, value): (&Column, &ValueRef)| {
            // Room for the column's name, which rows as objects repeat, and for any value that isn't a string or a
            // blob.
            let rest = 64 + 2 * column.name.len();
            rest + match value {
                ValueRef::Text(text) => string_length(text),
                ValueRef::Blob(blob) if !self.options.stored && column.shows_as_text(blob) => string_length(blob),
                ValueRef::Blob(blob) if self.options.blob_array => number * blob.len(),
                ValueRef::Blob(blob) => blob.len().div_ceil(3) * 4,
                _ => 0,
            }
        };
        self.columns.iter().zip(row).map(rendered).sum()
    }

    pub(crate) fn write(&self, json: &mut Json, row: &[ValueRef]) {
        json.item();
        let associative = self.options.associative;
        json.open(if associative { b'{' } else { b'[' });
        for at in &self.sorted {
            let column = &self.columns[*at];
            if associative {
                json.key(&column.name);
            } else {
                json.item();
            }
            if self.options.stored {
                self.write_stored(json, row[*at]);
            } else {
                self.write_value(json, column, row[*at]);
            }
        }
        json.close(if associative { b'}' } else { b']' });
    }

    /// Writes what comes after the last row.
    pub(crate) fn end(&self, json: &mut Json) {
        if self.count == 0 {
            self.write_head(json);
        }
        if self.count > 0 || self.options.associative {
            json.close(b']');
        }
    }

    fn write_value(&self, json: &mut Json, column: &Column, value: ValueRef) {
        match (value, column.conversion) {
            (ValueRef::Null, _) => json.literal("null"),
            (ValueRef::Integer(integer), Conversion::Date) => match date::of_integer(integer) {
                Some(date) => json.string(date.as_bytes()),
                None => json.integer(integer),
            },
            (ValueRef::Integer(0), Conversion::Boolean) => json.literal("false"),
            (ValueRef::Integer(1), Conversion::Boolean) => json.literal("true"),
            (ValueRef::Integer(integer), _) => json.integer(integer),
            // JSON has no infinite numbers.
            (ValueRef::Real(f64::INFINITY), _) => json.string(b"Infinity"),
            (ValueRef::Real(f64::NEG_INFINITY), _) => json.string(b"-Infinity"),
            (ValueRef::Real(real), _) => json.real(real),
            (ValueRef::Text(text), Conversion::Date) => {
                json.string(date::of_text(text).as_ref().map_or(text, String::as_bytes));
            }
            (ValueRef::Text(text), _) => json.string(text),
            (ValueRef::Blob(blob), _) if column.shows_as_text(blob) => json.string(blob),
            (ValueRef::Blob(blob), _) => self.write_blob(json, blob),
        }
    }

    /// Writes a value so that its type is evident: a REAL has a point or an exponent, and a BLOB is never written as
    /// text.
    fn write_stored(&self, json: &mut Json, value: ValueRef) {
        match value {
            ValueRef::Null => json.literal("null"),
            ValueRef::Integer(integer) => json.integer(integer),
            // SQLite's `quote` writes infinities like this. JSON has no infinity, but parsers read such a number as
            // infinity.
            ValueRef::Real(f64::INFINITY) => json.literal("9.0e+999"),
            ValueRef::Real(f64::NEG_INFINITY) => json.literal("-9.0e+999"),
            ValueRef::Real(real) => {
                json.real(real);
                // Numbers from 1e21 on are written with an exponent, which already marks them as REAL.
                if real.fract() == 0.0 && real.abs() < 1e21 {
                    json.literal(".0");
                }
            }
            ValueRef::Text(text) => json.string(text),
            ValueRef::Blob(blob) => self.write_blob(json, blob),
        }
    }

    fn write_blob(&self, json: &mut Json, blob: &[u8]) {
        if self.options.blob_array { json.byte_array(blob) } else { json.base64(blob) }
    }

    /// Writes the names and types of the columns, and begins the rows.
    fn write_head(&self, json: &mut Json) {
        if self.options.associative {
            if !self.columns.is_empty() {
                json.key("types");
                json.open(b'{');
                for column in self.sorted.iter().map(|at| &self.columns[*at]) {
                    json.key(&column.name);
                    json.string(column.kind.as_bytes());
                }
                json.close(b'}');
            }
            json.key("rows");
            json.open(b'[');
            return;
        }
        if !self.columns.is_empty() {
            write_strings(json, "columns", self.columns.iter().map(|column| &column.name));
            write_strings(json, "types", self.columns.iter().map(|column| &column.kind));
        }
        if self.count > 0 {
            json.key("values");
            json.open(b'[');
        }
    }
}

fn write_strings<'a>(json: &mut Json, key: &str, strings: impl Iterator<Item = &'a String>) {
    json.key(key);
    json.open(b'[');
    for string in strings {
        json.item();
        json.string(string.as_bytes());
    }
    json.close(b']');
}

impl Column {
    fn new(columns: &Columns, at: usize, qualify: bool) -> Column {
        let name = match &columns.tables[at] {
            Some(table) if qualify => format!("{table}.{}", columns.names[at]),
            _ => columns.names[at].clone(),
        };
        let kind = columns.decltypes[at].to_lowercase();
        let conversion = match kind.as_str() {
            "date" | "datetime" | "timestamp" => Conversion::Date,
            "boolean" => Conversion::Boolean,
            _ => Conversion::None,
        };
        Column { name, kind, conversion }
    }

    /// Sets the type of a column that declares none, by its value in the first row. After a NULL the type stays empty,
    /// whatever comes in later rows.
    fn infer_type(&mut self, value: ValueRef) {
        if self.kind.is_empty() {
            self.kind.push_str(match value {
                ValueRef::Null => "",
                ValueRef::Integer(_) => "integer",
                ValueRef::Real(_) => "real",
                ValueRef::Blob(blob) if str::from_utf8(blob).is_err() => "blob",
                ValueRef::Text(_) | ValueRef::Blob(_) => "text",
            });
        }
    }

    /// Whether a BLOB in this column is shown as text. One that isn't UTF-8 would lose bytes that way.
    fn shows_as_text(&self, blob: &[u8]) -> bool {
        const PREFIXES: [&str; 6] = ["varchar", "varying character", "nchar", "native character", "nvarchar", "clob"];
        let is_textual = matches!(self.kind.as_str(), "" | "text" | "json")
            || PREFIXES.iter().any(|prefix| self.kind.starts_with(prefix));
        is_textual && str::from_utf8(blob).is_ok()
    }
}

//! Prints results as text, in the format that `.mode` sets.
//!
//! The modes `column`, `csv`, `json` and `line` print the same as in rqlite's shell, because scripts parse their
//! output. Behaviour that looks wrong but is kept for that reason is marked as a quirk.
//!
//! Source: `docs/reference/shell.md`.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::connection::results::{Sink, Value, Written};
use crate::output::cell::{Frame, cell, frame, visible};
use crate::output::formulas::{Formulas, has_inner_formula};
use crate::output::measure::{Measure, Measured};
use crate::settings::{Mode, Settings};
use rqlite_base::column_names::distinct;
use rqlite_base::sql::{classify, identifier, literal};

/// Writes results to `out`.
pub(crate) struct Writer<'a> {
    out: &'a mut dyn Write,
    settings: &'a Settings,
    /// Number of characters in a line of the terminal. `None`: tables may be as wide as they are.
    screen: Option<usize>,
    measured: VecDeque<Measured>,
    /// The widths of the columns. `None`: the table is too wide, so its rows are shown as records.
    widths: Option<Vec<usize>>,
    columns: Vec<Column>,
    rows: u64,
    /// The statements that the results belong to, as far as they are known, and the number of results so far.
    statements: &'a [String],
    results: usize,
    /// Whether the fields of JSON are sorted by name.
    sorts: bool,
    /// `None`: the modes `csv` and `tabs` write texts exactly.
    formulas: Option<&'a Formulas>,
}

struct Column {
    name: String,
    /// Its name in a JSON object, which no other column has, and the same as a JSON string.
    key: String,
    json: String,
}

impl Column {
    fn all(columns: &[Value]) -> Vec<Column> {
        let names: Vec<String> = columns.iter().map(Value::text).collect();
        let column = |(value, key): (&Value, String)| {
            let name = value.text();
            let json = if key == name { value.json().to_string() } else { Value::string(&key).json().to_string() };
            Column { name, key, json }
        };
        columns.iter().zip(distinct(&names)).map(column).collect()
    }
}

impl<'a> Writer<'a> {
    /// `measure` must have made its first pass over the same results.
    pub(crate) fn new(out: &'a mut dyn Write, screen: Option<usize>, measure: Measure<'a>) -> Writer<'a> {
        let Measure { settings, results: measured, .. } = measure;
        let widths = Some(Vec::new());
        let columns = Vec::new();
        let rows = 0;
        Writer {
            out,
            settings,
            screen,
            measured,
            widths,
            columns,
            rows,
            statements: &[],
            results: 0,
            sorts: true,
            formulas: None,
        }
    }

    /// Names the statements that the results belong to.
    pub(crate) fn of(self, statements: &'a [String]) -> Writer<'a> {
        Writer { statements, ..self }
    }

    /// Keeps the fields of JSON in the order of the columns.
    pub(crate) fn in_order(self) -> Writer<'a> {
        Writer { sorts: false, ..self }
    }

    /// Escapes the texts that a spreadsheet would run, if there are `formulas`.
    pub(crate) fn escaping(self, formulas: Option<&'a Formulas>) -> Writer<'a> {
        Writer { formulas, ..self }
    }

    /// Returns the frame of a table that fits.
    fn frame(&self) -> Option<&'static Frame> {
        frame(self.settings.mode).filter(|_| self.widths.is_some())
    }

    /// Whether a table was asked for, but doesn't fit.
    fn is_record(&self) -> bool {
        frame(self.settings.mode).is_some() && self.widths.is_none()
    }

    fn rule(&mut self, [left, line, crossing, right]: [char; 4]) -> io::Result<()> {
        let parts: Vec<String> =
            self.widths.iter().flatten().map(|width| String::from(line).repeat(width + 2)).collect();
        writeln!(self.out, "{left}{}{right}", parts.join(&crossing.to_string()))
    }

    fn table_row(&mut self, side: char, cells: &[String]) -> io::Result<()> {
        for (cell, &width) in cells.iter().zip(self.widths.iter().flatten()) {
            let cell = cut(cell, width);
            // The padding is added by hand, because Rust's formatting supports widths only up to 65,535.
            write!(self.out, "{side} {cell}{} ", " ".repeat(width.saturating_sub(cell.width())))?;
        }
        writeln!(self.out, "{side}")
    }

    fn fields(&mut self, separator: &str, fields: impl Iterator<Item = String>) -> io::Result<()> {
        writeln!(self.out, "{}", fields.collect::<Vec<_>>().join(separator))
    }

    /// Writes a line of the mode `csv` or `tabs`.
    fn separated(&mut self, row: &[Value]) -> io::Result<()> {
        let (settings, formulas) = (self.settings, self.formulas);
        let separator = if settings.mode == Mode::Csv { "," } else { "\t" };
        self.fields(separator, row.iter().map(|value| separated_field(value, settings, formulas)))
    }

    /// Quirk: fields are sorted by name.
    fn json_row(&mut self, row: &[Value]) -> io::Result<()> {
        write!(self.out, "{}", if self.rows == 0 { "[\n  {" } else { ",\n  {" })?;
        let columns = self.columns.iter().zip(row).enumerate();
        let place = |at: usize| if self.sorts { 0 } else { at };
        let fields: BTreeMap<(usize, &str), (&str, &Value)> =
            columns.map(|(at, (column, value))| ((place(at), &*column.key), (&*column.json, value))).collect();
        for (index, (name, value)) in fields.into_values().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(self.out, "{comma}\n    {name}: {}", indented(value))?;
        }
        write!(self.out, "\n  }}")
    }

    /// Writes a row that doesn't fit into a line of the terminal. Further lines of a value stand below its first one.
    fn record(&mut self, row: &[Value]) -> io::Result<()> {
        if self.rows > 0 {
            writeln!(self.out)?;
        }
        let names: Vec<String> = self.columns.iter().map(|column| visible(&column.name)).collect();
        let width = names.iter().map(|name| name.width()).max().unwrap_or(0);
        for (name, value) in names.iter().zip(row) {
            let text = if value.is_null() {
                cell(value, self.settings)
            } else {
                let lines: Vec<String> = value.text().split('\n').map(visible).collect();
                lines.join(&format!("\n{}", " ".repeat(width + 3)))
            };
            writeln!(self.out, "{}{name} = {text}", " ".repeat(width - name.width()))?;
        }
        Ok(())
    }

    fn line_row(&mut self, row: &[Value]) -> io::Result<()> {
        if self.rows > 0 {
            writeln!(self.out)?;
        }
        let width = self.columns.iter().map(|column| column.name.width()).max().unwrap_or(0);
        for (column, value) in self.columns.iter().zip(row) {
            let indent = " ".repeat(width - column.name.width());
            writeln!(self.out, "{indent}{} = {}", column.name, cell(value, self.settings))?;
        }
        Ok(())
    }
}

impl Sink for Writer<'_> {
    fn columns(&mut self, columns: &[Value]) -> io::Result<()> {
        self.rows = 0;
        self.columns = Column::all(columns);
        let measured = self.measured.pop_front().expect("the first pass has seen the same results");
        self.widths = measured.layout(self.settings, self.screen);
        let names: Vec<String> = columns.iter().map(|name| cell(name, self.settings)).collect();
        let headers = self.settings.headers;
        match (self.settings.mode, self.frame()) {
            (_, Some(frame)) => {
                frame.top.map_or(Ok(()), |rule| self.rule(rule))?;
                if headers { self.table_row(frame.side, &names) } else { Ok(()) }
            }
            (Mode::Csv | Mode::Tabs, _) if headers => self.separated(columns),
            (Mode::List, _) if headers => self.fields("|", names.into_iter()),
            (Mode::Quote, _) if headers => self.fields(",", columns.iter().map(sql_literal)),
            _ => Ok(()),
        }
    }

    fn row(&mut self, row: &[Value]) -> io::Result<()> {
        let settings = self.settings;
        match (settings.mode, self.frame()) {
            _ if self.is_record() => self.record(row)?,
            (_, Some(frame)) => {
                let rule = if self.rows > 0 { frame.between_rows } else { Some(frame.below_names) };
                if let Some(rule) = rule.filter(|_| self.rows > 0 || settings.headers) {
                    self.rule(rule)?;
                }
                let cells: Vec<String> = row.iter().map(|value| cell(value, settings)).collect();
                self.table_row(frame.side, &cells)?;
            }
            (Mode::Csv | Mode::Tabs, _) => self.separated(row)?,
            (Mode::List, _) => self.fields("|", row.iter().map(|value| cell(value, settings)))?,
            (Mode::Json, _) => self.json_row(row)?,
            (Mode::JsonLines, _) => {
                let fields = self.columns.iter().zip(row).map(|(column, value)| [&column.json, value.json()].join(":"));
                let fields: Vec<String> = fields.collect();
                writeln!(self.out, "{{{}}}", fields.join(","))?;
            }
            (Mode::Insert, _) => {
                let columns: Vec<String> = self.columns.iter().map(|column| identifier(&column.name)).collect();
                let table = identifier(settings.table.as_deref().unwrap_or("table"));
                write!(self.out, "INSERT INTO {table}({}) VALUES(", columns.join(","))?;
                let values: Vec<String> = row.iter().map(sql_literal).collect();
                writeln!(self.out, "{});", values.join(","))?;
            }
            (Mode::Quote, _) => self.fields(",", row.iter().map(sql_literal))?,
            _ => self.line_row(row)?,
        }
        self.rows += 1;
        Ok(())
    }

    fn end(&mut self, seconds: Option<f64>) -> io::Result<()> {
        self.results += 1;
        if self.is_record() && self.rows == 0 {
            let names: Vec<String> = self.columns.iter().map(|column| visible(&column.name)).collect();
            writeln!(self.out, "no rows with {}", names.join(", "))?;
        }
        if let Some(frame) = self.frame() {
            let rule = frame.bottom.or(Some(frame.below_names).filter(|_| self.rows == 0));
            rule.map_or(Ok(()), |rule| self.rule(rule))?;
        }
        if self.settings.mode == Mode::Json {
            writeln!(self.out, "{}", if self.rows == 0 { "[]" } else { "\n]" })?;
        }
        if self.settings.timer {
            writeln!(self.out, "Run Time: {:.6} seconds", seconds.unwrap_or(0.0))?;
        }
        Ok(())
    }

    fn written(&mut self, written: Written) -> io::Result<()> {
        // For a statement that doesn't change rows, older nodes repeat the row count and the rowid of an earlier
        // statement. These aren't shown.
        let is_own = self.statements.get(self.results).is_none_or(|statement| classify(statement).counts_rows());
        let written = if is_own { written } else { Written { seconds: written.seconds, ..Written::default() } };
        self.results += 1;
        let affected = written.rows_affected;
        let rows = if affected > 1 { "rows" } else { "row" };
        write!(self.out, "{affected} {rows} affected")?;
        if self.settings.timer {
            write!(self.out, " ({:.6} sec)", written.seconds.unwrap_or(0.0))?;
        }
        writeln!(self.out)?;
        if self.settings.changes {
            writeln!(self.out, "last insert ID: {}", written.last_insert_id)?;
        }
        Ok(())
    }
}

/// Returns the text, or its beginning with an ellipsis if it is wider than `width`.
fn cut(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_string();
    }
    let mut left = width.saturating_sub(1);
    let is_in = |letter: &char| {
        let taken = left.checked_sub(letter.width().unwrap_or(0));
        left = taken.unwrap_or(0);
        taken.is_some()
    };
    text.chars().take_while(is_in).chain(['…']).collect()
}

/// Returns a value as an SQL literal. A BLOB arrives as an array of bytes.
fn sql_literal(value: &Value) -> String {
    let json = value.exact_json();
    match json.as_bytes().first() {
        Some(b'"') => literal(&value.text()),
        Some(b'[') => {
            let bytes: Vec<u8> = serde_json::from_str(json).unwrap_or_default();
            format!("X'{}'", bytes.iter().map(|byte| format!("{byte:02X}")).collect::<String>())
        }
        _ if json == "null" => "NULL".to_string(),
        _ => json.to_string(),
    }
}

/// Returns a field of the mode `csv` or `tabs`. With `formulas`, a spreadsheet takes a string for one cell of text.
fn separated_field(value: &Value, settings: &Settings, formulas: Option<&Formulas>) -> String {
    let text = cell(value, settings);
    let formulas = formulas.filter(|_| value.json().starts_with('"'));
    if let Some(escaped) = formulas.and_then(|formulas| formulas.escape(&text)) {
        return quoted(&escaped);
    }
    let is_quoted = match settings.mode {
        Mode::Csv => needs_quotes(&text) || (formulas.is_some() && has_inner_formula(&text)),
        // Without quotes, a part of such a text would be a cell of its own, which may be a formula.
        _ => formulas.is_some() && (text.contains(['\t', '\r', '\n']) || text.trim_start().starts_with('"')),
    };
    if is_quoted { quoted(&text) } else { text }
}

/// Whether Go writes a field of CSV in quotes.
///
/// Source: Go `encoding/csv` `Writer.fieldNeedsQuotes`.
fn needs_quotes(text: &str) -> bool {
    text == r"\." || text.contains([',', '"', '\r', '\n']) || text.starts_with(|first: char| first.is_whitespace())
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\""))
}

/// Returns a value as JSON, indented for its place inside an array and an object. Only a BLOB as an array of bytes
/// takes more than one line.
fn indented(value: &Value) -> String {
    let json = value.json();
    match json.strip_prefix('[').and_then(|json| json.strip_suffix(']')) {
        None => json.to_string(),
        Some("") => "[]".to_string(),
        Some(bytes) => {
            let bytes: Vec<String> = bytes.split(',').map(|byte| format!("\n      {}", byte.trim())).collect();
            format!("[{}\n    ]", bytes.join(","))
        }
    }
}

#[cfg(test)]
mod tests {
    use unicode_width::UnicodeWidthStr;

    use super::{Writer, cut};
    use crate::connection::results::parse_text;
    use crate::output::formulas::Formulas;
    use crate::output::measure::Measure;
    use crate::settings::{MODES, Mode, Settings};

    const ROWS: &str = r#"{"results":[{"columns":["id","name","score","data"],"types":["integer","text","real","blob"],
        "values":[[1,"fiona",1.5,"AP9B"],[2,"it's \"q\", x",null,null],[3,"日本語",2,"AAA="],[4,"multi\nline",null,null]],
        "time":0.00003}]}"#;

    #[test]
    fn a_table_in_every_mode() {
        insta::assert_snapshot!(every_mode(ROWS));
    }

    #[test]
    fn no_rows_in_every_mode() {
        insta::assert_snapshot!(every_mode(r#"{"results":[{"columns":["id","é"],"types":["integer","text"]}]}"#));
    }

    #[test]
    fn odd_values_in_every_mode() {
        insta::assert_snapshot!(every_mode(
            r#"{"results":[{"columns":["big","r","t","e","n","h\"","bytes","a","a"],"types":["","","","","","","","",""],
            "values":[[9223372036854775807,1e+100,true,"","NULL","\u003c\u0026\u003e",[0,255,65],1,2],
                [-0,100000000000000000000,false," x","\\.","\u2028",[],"a\r","\"\""]]}]}"#
        ));
    }

    #[test]
    fn writes_and_errors() {
        check(r#"{"results":[{}]}"#, "0 row affected\n");
        check(r#"{"results":[{"last_insert_id":6,"rows_affected":1,"time":0.000065}]}"#, "1 row affected\n");
        check(r#"{"results":[{"rows_affected":2}]}"#, "2 rows affected\n");
        check(r#"{"results":[{"error":"near \"SELEC\": syntax error"}]}"#, "near \"SELEC\": syntax error");
        check(r#"{"results":[],"error":"stale read"}"#, "stale read");
        check(r#"{"results":[]}"#, "unexpected answer: no results");
        check(r#"{"results":[{"columns":["a"],"values":null}]}"#, "a\n");
        check("", "unexpected answer: EOF while parsing a value at line 1 column 0");
        check("[]", "unexpected answer: invalid type: sequence, expected an object with results at line 1 column 1");
        check(r#"{"results":[{}]} x"#, "unexpected answer: trailing characters at line 1 column 18");

        let style = Settings { changes: true, timer: true, mode: Mode::Csv, ..Settings::default() };
        let json = r#"{"results":[{"last_insert_id":6,"rows_affected":1,"time":0.000065}]}"#;
        assert_eq!(show(json, &style), "1 row affected (0.000065 sec)\nlast insert ID: 6\n");
        let json = r#"{"results":[{"columns":["a"],"types":[""],"values":[[1]],"time":0.00003}]}"#;
        assert_eq!(show(json, &style), "a\n1\nRun Time: 0.000030 seconds\n");

        #[track_caller]
        fn check(json: &str, want: &str) {
            assert_eq!(show(json, &Settings { mode: Mode::Csv, ..Settings::default() }), want, "{json}");
        }
    }

    #[test]
    fn a_column_can_be_wider_than_rust_pads() {
        let json = format!(r#"{{"results":[{{"columns":["a"],"values":[["{}"],[1]]}}]}}"#, "x".repeat(70_000));
        let shown = show(&json, &Settings { mode: Mode::Box, ..Settings::default() });
        assert!(shown.lines().all(|line| line.width() == 70_004));
    }

    #[test]
    fn long_values_end_with_an_ellipsis() {
        assert_eq!(cut("日本語", 6), "日本語");
        assert_eq!(cut("日本語", 5), "日本…");
        assert_eq!(cut("日本語", 4), "日…");
    }

    #[test]
    fn what_does_not_fit_is_shown_as_records() {
        let json = r#"{"results":[
            {"columns":["address","id","note"],"types":["","",""],"values":[["Main Street 1",1,null],["a\u001b\nb",2,"x"]]},
            {"columns":["sql"],"types":[""],"values":[["a text that is wider than the screen"]]},
            {"columns":["id","address","note","another"],"types":["","","",""]},
            {"columns":["id"],"types":[""],"values":[[1]]}]}"#;
        let settings = Settings { mode: Mode::Box, ..Settings::default() };
        let mut measure = Measure::new(&settings);
        parse_text(json, &mut measure).unwrap();
        assert_eq!(measure.lines(Some(24)), 2 * 4 + 2 + 5);
        let mut out = Vec::new();
        parse_text(json, &mut Writer::new(&mut out, Some(24), measure)).unwrap();
        insta::assert_snapshot!(String::from_utf8(out).unwrap(), @r"
        address = Main Street 1
             id = 1
           note = NULL

        address = a␛
                  b
             id = 2
           note = x
        sql = a text that is wider than the screen
        no rows with id, address, note, another
        ┌────┐
        │ id │
        ├────┤
        │ 1  │
        └────┘
        ");
    }

    #[test]
    fn counts_belong_to_statements_that_change_rows() {
        let json = r#"{"results":[{"rows_affected":3},{"last_insert_id":7,"rows_affected":3}]}"#;
        let settings = Settings::default();
        let mut out = Vec::new();
        let statements = ["INSERT INTO t SELECT * FROM u;", "/* next */ CREATE TABLE v(a);"].map(String::from);
        parse_text(json, &mut Writer::new(&mut out, None, Measure::new(&settings)).of(&statements)).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "3 rows affected\n0 row affected\n");
    }

    #[test]
    fn reals_keep_their_type_in_sql_only() {
        let json = r#"{"results":[{"columns":["r","i"],"types":["",""],"values":[[2.0,2]]}],"stored":true}"#;
        let shown = |mode| show(json, &Settings { mode, headers: false, ..Settings::default() });
        assert_eq!(shown(Mode::Csv), "2,2\n");
        assert_eq!(shown(Mode::Quote), "2.0,2\n");
    }

    #[test]
    fn a_spreadsheet_gets_no_formulas() {
        let json = r#"{"results":[{"columns":["@a","b"],"values":[["=1",-5],["-5",null],["a;=1","b\t=1"],["\"=1\"","a=b"]]}]}"#;
        let shown = |mode| {
            let (settings, formulas) = (Settings { mode, ..Settings::default() }, Formulas::default());
            let mut measure = Measure::new(&settings);
            parse_text(json, &mut measure).unwrap();
            let mut out = Vec::new();
            parse_text(json, &mut Writer::new(&mut out, None, measure).escaping(Some(&formulas))).unwrap();
            // The expected texts are easier to read with another sign for quotes.
            String::from_utf8(out).unwrap().replace('"', "^")
        };
        assert_eq!(shown(Mode::Csv), "^'@a^,b\n^'=1^,-5\n^'-5^,NULL\n^a;=1^,^b\t=1^\n^^^=1^^^,a=b\n");
        assert_eq!(shown(Mode::Tabs), "^'@a^\tb\n^'=1^\t-5\n^'-5^\t\na;=1\t^b\t=1^\n^^^=1^^^\ta=b\n");
    }

    #[test]
    fn settings_change_the_look() {
        let json =
            r#"{"results":[{"columns":["a","b"],"types":["",""],"values":[["long text",null],["x\u001b[1m",2]]}]}"#;
        let shown = |settings: Settings| show(json, &settings);
        let table = Settings { mode: Mode::Table, null: Some("-".into()), ..Settings::default() };
        let all = [
            shown(Settings { headers: false, ..table.clone() }),
            shown(Settings { widths: vec![5, 0], ..table }),
            shown(Settings { headers: false, mode: Mode::Csv, null: Some(String::new()), ..Settings::default() }),
            shown(Settings { mode: Mode::Insert, table: Some("my \"t".into()), ..Settings::default() }),
        ];
        insta::assert_snapshot!(all.join("\n"));
    }

    fn every_mode(json: &str) -> String {
        let shown = MODES
            .iter()
            .map(|&(name, mode)| format!("-- {name}\n{}", show(json, &Settings { mode, ..Settings::default() })));
        shown.collect()
    }

    fn show(json: &str, settings: &Settings) -> String {
        let mut measure = Measure::new(settings);
        if let Err(error) = parse_text(json, &mut measure) {
            return error.to_string();
        }
        let mut out = Vec::new();
        parse_text(json, &mut Writer::new(&mut out, None, measure)).unwrap();
        String::from_utf8(out).unwrap()
    }
}

use std::time::Duration;

use super::{Broken, ErrorForms, Options, Render, Trailer};
use rqlite_db::SqlError;
use rqlite_db::read_memory::{Limits, ReadMemory, Refusal};
use rqlite_db::value::{Columns, RowSink, StatementResult, Value};
use rqlite_os as os;

const TIME: Duration = Duration::from_micros(1500);

#[test]
fn writes() {
    check(plain(), |_| {}, r#"{"results":[]}"#);
    check(plain(), |render| render.result(&write(0, 0)), r#"{"results":[{}]}"#);
    check(
        plain(),
        |render| {
            render.result(&write(1, 2));
            render.result(&write(-5, 0));
            render.result(&StatementResult::Error("near \"SELEKT\": syntax error".into()));
        },
        r#"{"results":[{"last_insert_id":1,"rows_affected":2},{"last_insert_id":-5},{"error":"near \"SELEKT\": syntax error"}]}"#,
    );
    check(
        Options { associative: true, timings: true, ..plain() },
        |render| {
            render.result(&write(1, 1));
            render.result(&StatementResult::Error("no".into()));
        },
        r#"{"results":[{"last_insert_id":1,"rows_affected":1,"time":0.0015,"rows":null},{"error":"no"}]}"#,
    );
}

#[test]
fn reads() {
    let crew = columns(&[("id", "INTEGER"), ("nick", "Varchar(20)")]);
    let rows = [[Value::Integer(1), text("ada")], [Value::Integer(2), Value::Null]];
    let read = |render: &mut Render| query(render, &crew, rows.iter().map(|row| &row[..]));

    check(
        plain(),
        read,
        r#"{"results":[{"columns":["id","nick"],"types":["integer","varchar(20)"],"values":[[1,"ada"],[2,null]]}]}"#,
    );
    check(
        Options { timings: true, ..plain() },
        read,
        r#"{"results":[{"columns":["id","nick"],"types":["integer","varchar(20)"],"values":[[1,"ada"],[2,null]],"time":0.0015}]}"#,
    );
    check(
        Options { associative: true, timings: true, qualify_columns: true, ..plain() },
        read,
        r#"{"results":[{"types":{"crew.id":"integer","crew.nick":"varchar(20)"},"rows":[{"crew.id":1,"crew.nick":"ada"},{"crew.id":2,"crew.nick":null}],"time":0.0015}]}"#,
    );

    let none = |render: &mut Render| query(render, &crew, []);
    check(plain(), none, r#"{"results":[{"columns":["id","nick"],"types":["integer","varchar(20)"]}]}"#);
    check(
        Options { associative: true, ..plain() },
        none,
        r#"{"results":[{"types":{"id":"integer","nick":"varchar(20)"},"rows":[]}]}"#,
    );

    let empty = |render: &mut Render| query(render, &Columns::default(), []);
    check(plain(), empty, r#"{"results":[{}]}"#);
    check(Options { associative: true, ..plain() }, empty, r#"{"results":[{"rows":[]}]}"#);
}

#[test]
fn maps_are_sorted_and_the_last_of_equal_names_keeps_it() {
    let named = columns(&[("z", ""), ("a", ""), ("M", ""), ("a", "")]);
    let row = [1, 2, 3, 4].map(Value::Integer);
    check(
        Options { associative: true, ..plain() },
        |render| query(render, &named, [&row[..]]),
        r#"{"results":[{"types":{"M":"integer","a":"integer","a:1":"integer","z":"integer"},"rows":[{"M":3,"a":4,"a:1":2,"z":1}]}]}"#,
    );
}

#[test]
fn returning_is_neither_qualified_nor_counted() {
    let result = StatementResult::Rows {
        columns: columns(&[("id", "integer")]).into(),
        rows: vec![vec![Value::Integer(3)]],
        elapsed: TIME,
        is_read: false,
    };
    check(
        Options { associative: true, qualify_columns: true, ..plain() },
        |render| render.result(&result),
        r#"{"results":[{"types":{"id":"integer"},"rows":[{"id":3}]}]}"#,
    );
}

#[test]
fn values_follow_the_declared_type() {
    let int = Value::Integer;
    value("", int(i64::MIN), r#"integer -9223372036854775808"#);
    value("", Value::Real(2.0), "real 2");
    value("", Value::Real(f64::INFINITY), r#"real "Infinity""#);
    value("real", Value::Real(f64::NEG_INFINITY), r#"real "-Infinity""#);
    value("", text("a<b"), r#"text "a\u003cb""#);
    value("", Value::Blob(b"abc".into()), r#"text "abc""#);
    value("", Value::Null, " null");
    value("boolean", int(1), "boolean true");
    value("BOOLEAN", int(0), "boolean false");
    value("boolean", int(-1), "boolean -1");
    value("boolean", text("true"), r#"boolean "true""#);
    value("boolean", Value::Real(0.5), "boolean 0.5");
    value("bool", int(1), "bool 1");
    value("date", int(0), r#"date "1970-01-01T00:00:00Z""#);
    for far_off in [253_402_300_800, -62_167_219_201, 1_700_000_000_000_000] {
        value("date", int(far_off), &format!("date {far_off}"));
    }
    value("DateTime", text("2021-06-07 08:09"), r#"datetime "2021-06-07T08:09:00Z""#);
    value("timestamp", text("x"), r#"timestamp "x""#);
    value("timestamp", Value::Real(1.5), "timestamp 1.5");
    value("timestamp", Value::Blob(b"x".into()), r#"timestamp "eA==""#);
    value("datetime(6)", text("2021-06-07"), r#"datetime(6) "2021-06-07""#);
    value("blob", text("abc"), r#"blob "abc""#);
    value("blob", Value::Blob(vec![]), r#"blob """#);
    value("json", Value::Blob(b"{}\xff".into()), r#"json "e33/""#);
    value("clob(1)", Value::Blob(b"x".into()), r#"clob(1) "x""#);
    value("character(5)", Value::Blob(b"abc".into()), r#"character(5) "YWJj""#);

    #[track_caller]
    fn value(decltype: &str, value: Value, want: &str) {
        let mut render = Render::new(plain());
        query(&mut render, &columns(&[("c", decltype)]), [&[value][..]]);
        let body = finished(render, Trailer::default());
        let result = &serde_json::from_str::<serde_json::Value>(&body).unwrap()["results"][0];
        let shown = body.split_once(r#""values":[["#).unwrap().1.strip_suffix("]]}]}").unwrap();
        assert_eq!(format!("{} {shown}", result["types"][0].as_str().unwrap()), want);
    }
}

#[test]
fn stored_values_ignore_the_declared_type() {
    value("date", Value::Integer(1927), "1927");
    value("datetime", text("20.03.1972"), r#""20.03.1972""#);
    value("boolean", Value::Integer(5), "5");
    value("text", Value::Blob(b"abc".into()), r#""YWJj""#);
    value("", Value::Null, "null");
    value("", Value::Real(2.0), "2.0");
    value("", Value::Real(-0.0), "-0.0");
    value("", Value::Real(0.1), "0.1");
    value("", Value::Real(1e20), "100000000000000000000.0");
    value("", Value::Real(1e21), "1e+21");
    value("", Value::Real(f64::INFINITY), "9.0e+999");
    value("", Value::Real(f64::NEG_INFINITY), "-9.0e+999");

    #[track_caller]
    fn value(decltype: &str, value: Value, want: &str) {
        let mut render = Render::new(Options { stored: true, ..plain() });
        query(&mut render, &columns(&[("c", decltype)]), [&[value][..]]);
        let body = finished(render, Trailer::default());
        let shown = body.split_once(r#""values":[["#).unwrap().1.strip_suffix(r#"]]}],"stored":true}"#).unwrap();
        assert_eq!(shown, want);
    }
}

#[test]
fn later_rows_follow_the_type_of_the_first() {
    let rows = [[Value::Integer(1)], [text("a")], [Value::Blob(b"abc".into())], [Value::Real(2.5)]];
    let read = |render: &mut Render| query(render, &columns(&[("c", "")]), rows.iter().map(|row| &row[..]));
    check(plain(), read, r#"{"results":[{"columns":["c"],"types":["integer"],"values":[[1],["a"],["YWJj"],[2.5]]}]}"#);
    check(
        Options { blob_array: true, ..plain() },
        read,
        r#"{"results":[{"columns":["c"],"types":["integer"],"values":[[1],["a"],[[97,98,99]],[2.5]]}]}"#,
    );
}

#[test]
fn a_failed_statement_shows_nothing_but_its_error() {
    let fails = |render: &mut Render| {
        query(render, &columns(&[("a", "")]), [&[Value::Integer(1)][..]]);
        render.begin(&columns(&[("b", "")]));
        render.row(&[Value::Integer(2).borrow()]).unwrap();
        render.error("integer overflow");
        render.error("no such table: ghost");
    };
    check(
        plain(),
        fails,
        r#"{"results":[{"columns":["a"],"types":["integer"],"values":[[1]]},{"error":"integer overflow"},{"error":"no such table: ghost"}]}"#,
    );
    check(
        Options { associative: true, ..plain() },
        fails,
        r#"{"results":[{"types":{"a":"integer"},"rows":[{"a":1}]},{"rows":[],"error":"integer overflow"},{"rows":[],"error":"no such table: ghost"}]}"#,
    );
}

#[test]
fn a_large_row_takes_memory_until_it_is_sent() {
    let memory = ReadMemory::new(Limits { together: 8 << 20, alone: 8 << 20 }, &os::world().host);
    let mut render = Render::new(plain()).with_memory(memory.share());
    let large = Value::Text(vec![b'x'; 3 << 20]);
    render.begin(&columns(&[("a", "")]));
    render.row(&[large.borrow()]).unwrap();
    let part = render.take();
    assert_eq!(memory.share().take(5 << 20).err(), Some(Refusal::Busy));
    drop(part);
    let others = memory.share().take(5 << 20).unwrap();
    assert_eq!(render.row(&[large.borrow()]), Err("too busy".into()));
    assert_eq!(render.refusal(), Some(Refusal::Busy));
    drop(others);
    render.row(&[large.borrow()]).unwrap();
}

#[test]
fn a_statement_that_fails_after_its_rows_were_taken_breaks_the_response() {
    let mut render = Render::new(plain());
    render.begin(&columns(&[("a", "")]));
    render.row(&[Value::Integer(1).borrow()]).unwrap();
    assert_eq!(&render.take()[..], br#"{"results":[{"columns":["a"],"types":["integer"],"values":[[1]"#);
    render.row(&[Value::Integer(2).borrow()]).unwrap();
    render.error("integer overflow");

    assert!(render.is_broken());
    assert!(render.take().is_empty());
    assert_eq!(render.finish(Trailer::default()), Err(Broken));
}

#[test]
fn a_statement_that_fails_after_others_were_taken_is_withdrawn() {
    let mut render = Render::new(plain());
    render.result(&write(0, 0));
    assert_eq!(&render.take()[..], br#"{"results":[{}"#);
    render.begin(&columns(&[("a", "")]));
    render.row(&[Value::Integer(1).borrow()]).unwrap();
    render.error("integer overflow");
    assert_eq!(finished(render, Trailer::default()), r#",{"error":"integer overflow"}]}"#);
}

#[test]
fn errors_have_the_forms_that_the_client_asks_for() {
    let message = "UNIQUE constraint failed: t.n";
    let unique = StatementResult::Error(SqlError { is_from_sqlite: true, ..SqlError::new(2067, message) });
    let v1 = format!(r#""error":"{message}""#);
    let v2 = format!(r#""error_v2":{{"message":"{message}","sqlite":{{"code":19,"extended_code":2067}}}}"#);
    for (errors, want) in [(ErrorForms::Both, format!("{v1},{v2}")), (ErrorForms::V1, v1), (ErrorForms::V2, v2)] {
        let options = Options { errors, ..plain() };
        check(options, |render| render.result(&unique), &format!(r#"{{"results":[{{{want}}}]}}"#));
    }
}

#[test]
fn only_errors_that_sqlite_has_found_have_its_codes_and_its_wording() {
    let interrupt = SqlError { is_from_sqlite: true, ..SqlError::new(9, "interrupted") };
    let readonly = r#"{"message":"attempt to write a readonly database","sqlite":{"code":8,"extended_code":8}}"#;
    for (error, text, want) in [
        (SqlError::readonly(), "attempt to change database via query operation", readonly),
        (interrupt, "query timeout", r#"{"message":"query timeout"}"#),
        (SqlError::generic("not enough args"), "not enough args", r#"{"message":"not enough args"}"#),
    ] {
        let want = format!(r#"{{"results":[{{"rows":[],"error":"{text}","error_v2":{want}}}]}}"#);
        check(Options { associative: true, ..Options::default() }, |render| render.fail(&error, text), &want);
    }
}

#[test]
fn a_failed_request_has_no_results() {
    let mut render = Render::new(Options { timings: true, ..plain() });
    render.result(&write(1, 1));
    let trailer = Trailer {
        keeps_results: false,
        error: Some("stale read"),
        warnings: &[],
        elapsed: Duration::from_millis(20),
        sequence_number: 7,
        raft_index: 9,
    };
    assert_eq!(
        finished(render, trailer),
        r#"{"results":[],"error":"stale read","time":0.02,"sequence_number":7,"raft_index":9}"#,
    );
}

#[test]
fn pretty() {
    let mut render = Render::new(Options { pretty: true, blob_array: true, ..plain() });
    query(&mut render, &columns(&[("b", "blob")]), [&[Value::Blob(vec![1, 2])][..], &[Value::Blob(vec![])][..]]);
    render.result(&write(0, 0));
    insta::assert_snapshot!(finished(render, Trailer { raft_index: 3, ..Trailer::default() }), @r#"
    {
        "results": [
            {
                "columns": [
                    "b"
                ],
                "types": [
                    "blob"
                ],
                "values": [
                    [
                        [
                            1,
                            2
                        ]
                    ],
                    [
                        []
                    ]
                ]
            },
            {}
        ],
        "raft_index": 3
    }
    "#);

    let mut render = Render::new(Options { pretty: true, associative: true, ..plain() });
    query(&mut render, &columns(&[("id", "integer")]), []);
    render.error("no such table: ghost");
    insta::assert_snapshot!(finished(render, Trailer::default()), @r#"
    {
        "results": [
            {
                "types": {
                    "id": "integer"
                },
                "rows": []
            },
            {
                "rows": [],
                "error": "no such table: ghost"
            }
        ]
    }
    "#);
    insta::assert_snapshot!(finished(Render::new(Options { pretty: true, ..plain() }), Trailer::default()), @r#"
    {
        "results": []
    }
    "#);
}

#[track_caller]
fn check(options: Options, fill: impl FnOnce(&mut Render), want: &str) {
    let mut render = Render::new(options);
    fill(&mut render);
    assert_eq!(finished(render, Trailer::default()), want);
}

fn finished(render: Render, trailer: Trailer) -> String {
    String::from_utf8(render.finish(trailer).expect("not broken").to_vec()).unwrap()
}

fn query<'a>(render: &mut Render, columns: &Columns, rows: impl IntoIterator<Item = &'a [Value]>) {
    render.begin(columns);
    for row in rows {
        let row: Vec<_> = row.iter().map(Value::borrow).collect();
        if let Err(text) = render.row(&row) {
            return render.error(&text);
        }
    }
    render.end(TIME);
}

fn columns(columns: &[(&str, &str)]) -> Columns {
    Columns {
        names: columns.iter().map(|(name, _)| name.to_string()).collect(),
        decltypes: columns.iter().map(|(_, decltype)| decltype.to_string()).collect(),
        tables: vec![Some("crew".to_string()); columns.len()],
    }
}

fn write(last_insert_id: i64, rows_affected: i64) -> StatementResult {
    StatementResult::Write { last_insert_id, rows_affected, elapsed: TIME }
}

fn text(text: &str) -> Value {
    Value::Text(text.into())
}

fn plain() -> Options {
    Options { errors: ErrorForms::V1, ..Options::default() }
}

//! One table, saved in all the ways in which people, Windows and spreadsheets save it. Each gives the same rows, or a message
//! that names the cause.

use std::io::Cursor;

use super::*;

const CLEAN: &str = "\
id,name,price,joined,zip,note
1,Zoë Müller,3.50,2024-03-20,01067,first of all
2,José García,1234.25,2023-12-01,10115,\"likes tea, and cake\"
3,Łukasz Wiśniewski,0.75,2024-02-29,80331,
4,Ann Smith,12.00,2025-01-31,04109,has left
";

const ROWS: &str = r#"id INTEGER, name TEXT, price NUMERIC, joined TEXT, zip TEXT, note TEXT
[1,"Zoë Müller",3.5,"2024-03-20","01067","first of all"]
[2,"José García",1234.25,"2023-12-01","10115","likes tea, and cake"]
[3,"Łukasz Wiśniewski",0.75,"2024-02-29","80331",null]
[4,"Ann Smith",12.0,"2025-01-31","04109","has left"]
"#;

/// The rows with semicolons, where `price` is written in another way.
fn priced(prices: [&str; 4]) -> String {
    let old = ["3.50", "1234.25", "0.75", "12.00"];
    let text =
        CLEAN.replace("\"likes tea, and cake\"", "likes tea; and cake").replace(',', "|").replace("tea;", "tea,");
    let text =
        old.iter().zip(prices).fold(text, |text, (old, new)| text.replace(&format!("|{old}|"), &format!("|{new}|")));
    text.replace('|', ";")
}

/// The rows with other dates.
fn dated(dates: [&str; 4]) -> String {
    let old = ["2024-03-20", "2023-12-01", "2024-02-29", "2025-01-31"];
    old.iter().zip(dates).fold(CLEAN.to_string(), |text, (old, new)| text.replace(old, new))
}

#[test]
fn every_way_of_saving_gives_the_same_table() {
    let utf16: Vec<u8> = format!("\u{feff}{}", priced(["3,50", "1234,25", "0,75", "12,00"]).replace(';', "\t"))
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let lines: Vec<&str> = CLEAN.lines().collect();
    let (first, others) = CLEAN.split_once('\n').unwrap();
    let quoted = |line: &&str| match line.split_once(",\"") {
        Some((start, end)) => format!("\"{}\",\"{end}", start.replace(',', "\",\"")),
        None => format!("\"{}\"", line.replace(',', "\",\"")),
    };
    for (name, bytes) in [
        ("as it is", CLEAN.into()),
        ("with a byte-order mark", format!("\u{feff}{CLEAN}").into_bytes()),
        ("as Excel saves Unicode text", utf16),
        ("with the line ends of Windows", CLEAN.replace('\n', "\r\n").into()),
        ("with the line ends of old Macs", CLEAN.replace('\n', "\r").into()),
        ("without the last line end", CLEAN.trim_end().into()),
        ("with empty lines", format!("{first}\n\n   \n{others}\n\n").into()),
        ("with empty rows at the end", format!("{CLEAN},,,,,\n,,,,,\n").into()),
        ("with an empty column at the end", CLEAN.replace('\n', ",\n").into()),
        ("with all values in quotes", lines.iter().map(quoted).collect::<Vec<_>>().join("\n").into()),
        ("with spaces after the commas", CLEAN.replace(", ", ",").replace(',', ", ").into()),
        ("with spaces around a value", CLEAN.replace("Zoë Müller", " Zoë Müller ").into()),
        ("with semicolons", priced(["3.50", "1234.25", "0.75", "12.00"]).into()),
        ("with tabs", priced(["3.50", "1234.25", "0.75", "12.00"]).replace(';', "\t").into()),
        ("with the line for Excel", format!("sep=,\n{CLEAN}").into()),
        ("with a title", format!("Our crew,,,,,\n,,,,,\n{CLEAN}").into()),
        ("with details of the export", format!("# Exported: 2024-05-06\n# By: me\n{CLEAN}").into()),
        ("with the last sign of DOS", format!("{CLEAN}\u{1a}").into()),
        ("with a Markdown fence", format!("```csv\n{CLEAN}```\n").into()),
        ("with decimal commas", priced(["3,50", "1234,25", "0,75", "12,00"]).into()),
        ("with points between thousands", priced(["3,50", "1.234,25", "0,75", "12,00"]).into()),
        ("with spaces between thousands", priced(["3,50", "1\u{a0}234,25", "0,75", "12,00"]).into()),
        ("with commas between thousands", CLEAN.replace("1234.25", "\"1,234.25\"").into()),
        ("with exponents", priced(["3.50E+00", "1.23425E+03", "7.5E-01", "1.200E+01"]).into()),
        ("with points in dates", dated(["20.03.2024", "01.12.2023", "29.02.2024", "31.01.2025"]).into()),
        ("with the day first", dated(["20/03/2024", "01/12/2023", "29/02/2024", "31/01/2025"]).into()),
        ("with the month first", dated(["3/20/2024", "12/1/2023", "2/29/2024", "1/31/2025"]).into()),
        ("with slashes in dates", dated(["2024/03/20", "2023/12/01", "2024/02/29", "2025/01/31"]).into()),
        ("with names of months", dated(["20 Mar 2024", "1 Dec 2023", "29 Feb 2024", "31 Jan 2025"]).into()),
    ] {
        let bytes: Vec<u8> = bytes;
        assert_eq!(read(&bytes, Options::default()), ROWS, "{name}");
    }
}

#[test]
fn what_is_ambiguous_is_refused_or_named() {
    let polish = "id,name,town\n1,Łukasz Wiśniewski,Łódź\n2,Żaneta Dąbrowska,Gdańsk\n3,Grażyna Kołodziejczyk,Poznań\n";
    let got = read(&encoding_rs::WINDOWS_1250.encode(polish).0, Options::default());
    let want = "line 2 isn't UTF-8, so the encoding is a guess: windows-1250, which reads 'Łukasz Wiśniewski'; --encoding \
                names another\n\
                id INTEGER, name TEXT, town TEXT\n[1,\"Łukasz Wiśniewski\",\"Łódź\"]\n";
    assert!(got.starts_with(want), "{got}");

    let row = |line: usize, text: &str| {
        let mut lines: Vec<&str> = CLEAN.lines().collect();
        lines.insert(line - 1, text);
        lines.join("\n")
    };
    check(&row(2, ",,$,,,"), "line 2 seems to have the units of the numbers below; --without 2 leaves it out");
    check(&row(6, "Total,,1250.50,,,"), "line 6 seems to have totals; --without 6 leaves it out");
    check(&row(1, "Details,,Values,,,"), "the names of the columns may be in line 1 or 2; --skip 1 takes the second");
    check(&row(4, "5,Bo"), "line 4 has 2 values instead of 6");
    check("1,3.5\n2,4.5\n", "line 1 seems to have values, not the names of the columns; --no-names");
    check("day\n01/02/2024\n03/04/2024\n", "column day: the dates may begin with the day or with the month");
    check("id;weight\n1;1.234\n2;5.678\n", "line 2: column weight has 1.234, which may have decimals or thousands");
    check("id,price\n1,\"1,234\"\n", "line 2: column price has 1,234, which may have decimals or thousands");
    check(
        "id,price\n1,$3.50\n2,$4.20\n",
        "column price stays text, because its numbers have a unit: $\nid INTEGER, price TEXT",
    );
    check(
        "id,n\n1,5\n2,6\n3,n/a\n",
        "line 4: column n has numbers, but here 'n/a', which stays text\nid INTEGER, n INTEGER",
    );
    check("v\n1.9\n1.10\n1.1\n", "column v stays text: as numbers, 1.10 in line 3 and 1.1 would be the same");
    check("day\n31.01.2024\n1.2.2024\nsoon\n", {
        "line 4: column day has dates, but here 'soon', which stays text\nday TEXT\n[\"2024-01-31\"]\n[\"2024-02-01\"]\n[\"soon\"]\n"
    });
    check("id,joined\n1,45371\n", "column joined has numbers that may be days");
    check("name\nZoë\u{a0}Müller\n", "line 2: 'Zoë\u{a0}Müller' in column name has a no-break space");
    check("day\n31.01.24\n", "column day stays text: the years of its dates have only two digits");
    check("id,name\n", "the file has names of columns, but no rows\nid, name\n");
    check("name\n\" Ann\"\n", "line 2: ' Ann' in column name has spaces around it, which belong to the value");
    check("", "the file is empty");
    check("<html><table>", "the file is a web page");
    let database = b"SQLite format 3\0\x10\0\x02\x02\0@  \0\0\0\x01\0\0\0\xff\0\0\0\0\0\0";
    assert_eq!(read(database, Options::default()), "the file is a database; .restore loads it");
    check("CREATE TABLE t(a);", "the file is SQL text");
    check("-- my data\nBEGIN;\nINSERT INTO t VALUES(1);", "the file is SQL text");
    check("create,table\n1,2\n", "create INTEGER, table INTEGER\n[1,2]\n");
    check("```json\n[]\n```", "the file has a Markdown fence");
    check("[{\"a\": 1},]", "the JSON isn't valid: trailing comma");
    check("[{\"a\":\n NaN}]", {
        "the JSON isn't valid: expected value at line 2 column 2; JSON has neither NaN nor Infinity, and null stands for a missing value"
    });

    #[track_caller]
    fn check(text: &str, want: &str) {
        let got = read(text.as_bytes(), Options::default());
        assert!(got.starts_with(want), "{got}");
    }
}

#[test]
fn options_decide() {
    let options = Options::default;
    let dmy = Options { dates: Some(DateFormat::DayFirst), ..options() };
    check("day\n01/02/2024\n", dmy, "day TEXT\n[\"2024-02-01\"]\n");
    let comma = Options { decimal: Some(Decimal::Comma), ..options() };
    check("id;n\n1;1.234\n2;5,50\n3;7\n", options(), "id INTEGER, n NUMERIC\n[1,1234.0]\n[2,5.5]\n[3,7.0]\n");
    let point = Options { decimal: Some(Decimal::Point), ..options() };
    check("price\n1.9\n1.10\n", point, "price NUMERIC\n[1.9]\n[1.1]\n");
    check("id;weight\n1;1.234\n", comma, "id INTEGER, weight INTEGER\n[1,1234]\n");
    let no_names = Options { has_names: false, ..options() };
    check("1,Ann\n2,Bo\n", no_names, "column1 INTEGER, column2 TEXT\n[1,\"Ann\"]\n[2,\"Bo\"]\n");
    let skip = Options { skip: Some(0), ..options() };
    check("2023,2024\n5,6\n", skip, "2023 INTEGER, 2024 INTEGER\n[5,6]\n");
    let without = Options { without: [2, 4].into(), ..options() };
    check("id,m\n,kg\n1,5\nTotal,5\n", without, "id INTEGER, m INTEGER\n[1,5]\n");
    let as_text = Options { as_text: true, null: "-".into(), ..options() };
    check("id,n\n1,-\n2,3.50\n", as_text, "id TEXT, n TEXT\n[\"1\",null]\n[\"2\",\"3.50\"]\n");
    let bars = Options { separator: Some(b'/'), ..options() };
    check("a/b\n1/x\n", bars, "a INTEGER, b TEXT\n[1,\"x\"]\n");
    check("a,A,,x,\n1,2,3,4,\n", options(), "a INTEGER, A_2 INTEGER, column3 INTEGER, x INTEGER\n[1,2,3,4]\n");

    #[track_caller]
    fn check(text: &str, options: Options, want: &str) {
        assert_eq!(read(text.as_bytes(), options), want, "{text}");
    }
}

#[test]
fn workbooks() {
    let book = include_bytes!("../../../fixtures/tables/crew.xlsx");
    let rows = "id INTEGER, name TEXT, joined TEXT, pay NUMERIC, seen TEXT\n\
                [1,\"Zoë Müller\",\"2024-03-20\",3.5,\"2024-03-20 20:15:00\"]\n\
                [2,\"José García\",\"2023-12-01\",1234,\"2024-01-02 08:00:00\"]\n[3,\"Ann Smith\",null,0.75,null]\n";
    assert_eq!(read(book, Options::default()), rows);
    let sheet = |name: &str| Options { sheet: Some(name.into()), has_names: false, ..Options::default() };
    assert!(read(book, sheet("Prices")).starts_with("column1 INTEGER, column2 INTEGER\n[0,0]\n[1,2]\n"));
    let why = "the workbook has no sheet 'Cities' with values, but Notes, Crew, Prices";
    assert_eq!(read(book, sheet("Cities")), why);
    let table = Table::open(Cursor::new(book), Options::default(), Limits::default()).unwrap();
    let what = "the sheet 'Crew' of a workbook (it also has Notes, Prices; --sheet chooses), names in line 4";
    assert_eq!(table.description, what);
    let limits = Limits { workbook: Some(5000), ..Limits::default() };
    let error = Table::open(Cursor::new(book), Options::default(), limits).err().unwrap().to_string();
    assert!(error.starts_with("the workbook takes more memory than this node has for it"), "{error}");
}

#[test]
fn json_keeps_its_types() {
    let rows = "id INTEGER, name TEXT, ok INTEGER\n[1,\"007\",true]\n[2,null,-]\n";
    for text in [
        r#"[{"id": 1, "name": "007", "ok": true}, {"ID": 2, "name": null}]"#,
        "{\"id\":1,\"name\":\"007\",\"ok\":true}\r\n\r\n{\"id\":2,\"name\":null}\r\n",
        "\u{feff}{\"id\":1,\"name\":\"007\",\"ok\":true}{\"id\":2,\"name\":null}",
    ] {
        assert_eq!(read(text.as_bytes(), Options::default()), rows, "{text}");
    }
    let got = read(br#"[{"n": "5", "day": "31.01.2024", "more": [1]}]"#, Options::default());
    let want =
        "column n stays text: its numbers are in quotes\nn TEXT, day TEXT, more TEXT\n[\"5\",\"2024-01-31\",\"[1]\"]\n";
    assert_eq!(got, want);
}

/// Returns the warnings, the columns and the rows, or the error.
fn read(bytes: &[u8], options: Options) -> String {
    let mut table = match Table::open(Cursor::new(bytes), options, Limits::default()) {
        Ok(table) => table,
        Err(error) => return error.to_string(),
    };
    let warnings: String = table.warnings.iter().map(|warning| format!("{warning}\n")).collect();
    let columns: Vec<String> = table.columns.iter().map(|column| column.name.clone() + column.kind.sql()).collect();
    let mut text = format!("{warnings}{}\n", columns.join(", "));
    let added = table.rows(&mut |_, values| {
        let values: Vec<String> =
            values.iter().map(|value| value.as_ref().map_or("-".into(), Value::to_string)).collect();
        text += &format!("[{}]\n", values.join(","));
        Ok(true)
    });
    added.unwrap();
    text
}

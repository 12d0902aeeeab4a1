//! One table, saved in all the ways in which people, Windows and spreadsheets save it. Each gives the same rows, or a
//! message that names the cause.

use std::io::Cursor;

use super::*;

mod authority;
mod sheets;

const CLEAN: &str = "\
id,name,price,joined,zip,note
1,Zoë Müller,3.50,2024-03-20,01067,first of all
2,José García,1234.25,2023-12-01,10115,\"likes tea, and cake\"
3,Łukasz Wiśniewski,0.75,2024-02-29,80331,
4,Ann Smith,12.00,2025-01-31,04109,has left
";

const ROWS: &str = "\
id INTEGER, name TEXT, price REAL, joined TEXT, zip TEXT, note TEXT
1,'Zoë Müller',3.5,'2024-03-20','01067','first of all'
2,'José García',1234.25,'2023-12-01','10115','likes tea, and cake'
3,'Łukasz Wiśniewski',0.75,'2024-02-29','80331',NULL
4,'Ann Smith',12.0,'2025-01-31','04109','has left'
";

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
        let got = read(&bytes, "", "");
        let got: Vec<_> = got.lines().filter(|line| !line.contains("spaces around values are dropped")).collect();
        assert_eq!(got, Vec::from_iter(ROWS.lines()), "{name}");
    }
}

#[test]
fn what_is_ambiguous_is_refused_or_named() {
    let polish = "id,name,town\n1,Łukasz Wiśniewski,Łódź\n2,Żaneta Dąbrowska,Gdańsk\n3,Grażyna Kołodziejczyk,Poznań\n";
    let got = read(&encoding_rs::WINDOWS_1250.encode(polish).0, "", "");
    let want = "line 2 isn't UTF-8, so the encoding is a guess: windows-1250, which reads 'Łukasz Wiśniewski'; --encoding \
                names another\n\
                id INTEGER, name TEXT, town TEXT\n1,'Łukasz Wiśniewski','Łódź'\n";
    assert!(got.starts_with(want), "{got}");

    let row = |line: usize, text: &str| {
        let mut lines: Vec<&str> = CLEAN.lines().collect();
        lines.insert(line - 1, text);
        lines.join("\n")
    };
    check(&row(2, ",,$,,,"), "line 2 seems to have the units of the numbers below; --without 2 leaves it out");
    check(&row(6, "Total,,1250.50,,,"), "line 6 seems to have totals; --without 6 leaves it out");
    check(&row(1, "Details,,Values,,,"), "the names of the columns may be in line 1 or 2; --skip 1 takes the second");
    check("name,amount\nRent,900\nFood,300\nTotal,1200\n", "line 4 seems to have totals");
    check("name,amount\nShell,900\nEni,300\nTotal,700\n", "name TEXT, amount INTEGER\n");
    check(
        "town\tpeople\nA\t1.000\nB\t950\n",
        "line 2: column people has '1.000', which may have decimals or thousands",
    );
    check("id\ttitle\n1\t\"Hi\n2\tMix 12\"\n", "a value in quotes has lines that look like rows (line 2");
    check(
        "id\ttitle\n1\t\"Hi\"\n2\tMix 12\"\n",
        "some quotes are kept, and those around a whole value are dropped (line 3",
    );
    check(&row(4, "5,Bo"), "line 4 has 2 values instead of 6");
    check("1,3.5\n2,4.5\n", "line 1 seems to have values, not the names of the columns; --no-names");
    check(
        "day\n01/02/2024\n03/04/2024\n",
        "line 2: column day has '01/02/2024', which may begin with the day or with the month",
    );
    check("id;weight\n1;1.234\n2;5.678\n", "line 2: column weight has '1.234', which may have decimals or thousands");
    check("id,price\n1,\"1,234\"\n", "line 2: column price has '1,234', which may have decimals or thousands");
    check(
        "id,price\n1,$3.50\n2,$4.20\n",
        "column price stays text: its numbers have a unit (line 2: $3.50)\nid INTEGER, price TEXT",
    );
    check(
        "id,n\n1,5\n2,6\n3,n/a\n",
        "column n: texts stay among its numbers, and sort after them; --null makes one NULL (1 value, line 4: 'n/a')\nid INTEGER, n INTEGER",
    );
    check("v\n1.9\n1.10\n1.1\n", "column v stays text: as numbers, versions such as 1.1 and 1.10 would be the same");
    check("day\n31.01.2024\n1.2.2024\nsoon\n", {
        "column day: other texts stay among its dates (1 value, line 4: 'soon')\nday TEXT\n'2024-01-31'\n'2024-02-01'\n'soon'\n"
    });
    check("id,joined\n1,45371\n", "column joined has numbers that may be days");
    check("id,name\n1,Zoë\u{a0}Müller\n", "column name: a no-break space isn't equal to a space (1 value, line 2");
    check("day\n31.01.24\n", "column day stays text: the years of its dates have only two digits");
    check("id,name\n", "the file has names of columns, but no rows\nid, name\n");
    check("id,name\n1,\" Ann\"\n", "column name: spaces around values are kept (1 value, line 2: ' Ann')");
    check("", "the file is empty");
    check("<html><table>", "the file is a web page");
    let database = b"SQLite format 3\0\x10\0\x02\x02\0@  \0\0\0\x01\0\0\0\xff\0\0\0\0\0\0";
    assert_eq!(read(database, "", ""), "the file is a database; .restore loads it");
    check("CREATE TABLE t(a);", "the file is SQL text");
    check("-- my data\nBEGIN;\nINSERT INTO t VALUES(1);", "the file is SQL text");
    check("create,table\n1,2\n", "create INTEGER, table INTEGER\n1,2\n");
    check("```json\n[]\n```", "the file has a Markdown fence");
    check("[{\"a\": 1},]", "the JSON isn't valid: trailing comma");
    check("[{\"a\":\n NaN}]", {
        "the JSON isn't valid: expected value at line 2 column 2; JSON has neither NaN nor Infinity, and null stands for a missing value"
    });

    #[track_caller]
    fn check(text: &str, want: &str) {
        let got = read(text.as_bytes(), "", "");
        assert!(got.starts_with(want), "{got}");
    }
}

#[test]
fn a_column_is_judged_by_its_own_values() {
    check("host,load\n192.168.100.200,1.234\n", "", "host TEXT, load REAL\n'192.168.100.200',1.234\n");
    check("tags,load\n\"1,2\",1.234\n", "", "tags TEXT, load REAL\n'1,2',1.234\n");
    check("m\n9.75\n0.30000000000000004\n.5\n+1.5\n", "", "m REAL\n9.75\n0.30000000000000004\n0.5\n1.5\n");
    check("m\nNA\nNA\nNA\n9.75\n", "", "m REAL\n'NA'\n'NA'\n'NA'\n9.75\n");
    check(",a,b\n0,,\n1,x,\n2,y,z\n", "", "column1 INTEGER, a TEXT, b TEXT\n0,NULL,NULL\n1,'x',NULL\n2,'y','z'\n");
    check("grade\n1-\n2\n", "--skip 0", "grade TEXT\n'1-'\n'2'\n");
    check("id,v\n1,1.0\n2,3\n", "", "id INTEGER, v\n1,1.0\n2,3\n");
    check("m\n2.5\n3.50\n-4.75\n", "", "m REAL\n2.5\n3.5\n-4.75\n");
    check("id,a\n1,x\n2, x\n", "", "id INTEGER, a TEXT\n1,'x'\n2,' x'\n");
    check("id,a,v\n1,\"\",\"1.5\"\n2,,\"2\"\n", "", "id INTEGER, a, v TEXT\n1,'','1.5'\n2,NULL,'2'\n");
}

#[test]
fn options_decide() {
    check("day\n01/02/2024\n", "--dates dmy", "day TEXT\n'2024-02-01'\n");
    check("day\n01/31/2024\n", "--dates dmy", "'01/31/2024', which is no date in the order that --dates names");
    check("id;n\n1;1.234\n2;5,50\n3;7\n", "", "id INTEGER, n NUMERIC\n1,1234\n2,5.5\n3,7\n");
    check("price\n1.1\n1.10\n", "--decimal point", "price REAL\n1.1\n1.1\n");
    check("price\n49.90\n7.5\n49.90\n", "", "price REAL\n49.9\n7.5\n49.9\n");
    check("id;price\n1;49,90\n2;7,5\n", "", "price REAL\n1,49.9\n2,7.5\n");
    check("id;weight\n1;1.234\n", "--decimal comma", "id INTEGER, weight INTEGER\n1,1234\n");
    check(
        "id;n\n1;1,5\n2;2.5\n",
        "--decimal comma",
        "'2.5', which is no number with the separator that --decimal names",
    );
    check("1,Ann\n2,Bo\n", "--no-names", "column1 INTEGER, column2 TEXT\n1,'Ann'\n2,'Bo'\n");
    check("2023,2024\n5,6\n", "--skip 0", "2023 INTEGER, 2024 INTEGER\n5,6\n");
    check("id,m\n,kg\n1,5\nTotal,5\n", "--without 2,4", "id INTEGER, m INTEGER\n1,5\n");
    check("id,n\n1,-\n2,3.50\n3,\"\"\n", "--text --null -", "id TEXT, n TEXT\n'1',NULL\n'2','3.50'\n'3',''\n");
    check("id\tv\n1\t\"Hi\n2\t12\"\n", "--no-quotes", "id INTEGER, v TEXT\n1,'\"Hi'\n2,'12\"'\n");
    check(r#"{"a": "NA"} {"a": "-"} {"a": 1}"#, "--null NA --null -", "a INTEGER\nNULL\nNULL\n1\n");
    check("a\n1\n", "--without 3", "--without names a line in which no row begins");
    check("a/b\n1/x\n", "--separator /", "a INTEGER, b TEXT\n1,'x'\n");
    check("a\u{1f}b\u{1e}1\u{1f}\"x\n\u{1e}", "--ascii", "a INTEGER, b TEXT\n1,unistr('\"x\\000a')\n");
    check("a,A,,x,\n1,2,3,4,\n", "", "a INTEGER, A_2 INTEGER, column3 INTEGER, x INTEGER\n1,2,3,4\n");
}

#[test]
fn an_existing_table_decides() {
    for (text, options, want) in [
        ("n,t\n1,1.50\n2,\"\"\n", "", "1,'1.50'\n2,''\n"),
        ("nr,text\n1,a\n", "--csv --skip 1", "n INTEGER, t TEXT\n1,'a'\n"),
        ("1, a\n", "--csv", "n INTEGER, t TEXT\n1,' a'\n"),
        ("n,t\n1,a\nn/a,b\n", "", "line 3: column n has 'n/a', but the table's column is for numbers"),
        ("n,t\n007,a\n", "", "line 2: column n has '007', which would lose something as a number"),
        (r#"{"n": 12345678901234567890}"#, "", "which would lose something as a number"),
        ("n\tt\n1.234\ta\n", "", "line 2: column n has '1.234', which may have decimals or thousands"),
        ("1,t\n2,31.01.2024\n3,30.01.2024\n", "--csv", "1,'t'\n2,'31.01.2024'\n"),
        ("n,x\n1,a\n", "", "the table has no column named x"),
    ] {
        let got = read(text.as_bytes(), options, "n INTEGER,t TEXT");
        assert!(got.contains(want), "{text}: {got}");
    }
}

#[test]
fn the_report_accounts_for_each_line() {
    let file = Cursor::new("Prices\n\nid;price\n1;1,50\n\n2;x\n3;2,25\n");
    let mut table = Table::open(file, Options::default().parse("--without 6").unwrap().0, Limits::default()).unwrap();
    table.rows(&mut |_, _| Ok(true)).unwrap();
    assert_eq!(
        table.lines,
        [
            "7 lines read: names in line 3, 2 rows",
            "left out: 2 lines above the names (the first in line 1: Prices)",
            "left out: 1 line by --without (line 6: 2)",
            "left out: 1 line without values (line 5)",
        ]
    );
    assert_eq!(table.columns[1].notes, ["the comma is decimal (2 values, the first in line 4: 1,50 → 1.5)"]);
}

#[test]
fn json_keeps_its_types() {
    let rows = "id INTEGER, name TEXT, ok INTEGER\n1,'007',1\n2,NULL,-\n";
    check(r#"[{"id": 1, "name": "007", "ok": true}, {"id": 2, "name": null}]"#, "", rows);
    check("{\"id\":1,\"name\":\"007\",\"ok\":true}\r\n\r\n{\"id\":2,\"name\":null}\r\n", "", rows);
    check("\u{feff}{\"id\":1,\"name\":\"007\",\"ok\":true}{\"id\":2,\"name\":null}", "", rows);
    let texts = r#"[{"n": "5", "day": "31.01.2024", "more": [1]}]"#;
    check(texts, "", "n TEXT, day TEXT, more TEXT\n'5','31.01.2024','[1]'\n");
    check(r#"{"a": [ "\u00e9 \" ", {"b": 1.10} ]}"#, "", "'[\"é \\\" \",{\"b\":1.10}]'\n");
    check(texts, "--dates dmy", "'5','2024-01-31','[1]'\n");
    check(
        r#"{"id": 89000000000000000001} {"id": 89000000000000000002}"#,
        "",
        "'89000000000000000001'\n'89000000000000000002'\n",
    );
    check(r#"{"t": 1, "T": 2} {"t": null, "T": null}"#, "", "t INTEGER, T_2 INTEGER\n1,2\nNULL,NULL\n");
    check(r#"{"t": 1, "t": 2}"#, "", "line 1: an object has the key t twice");
}

#[track_caller]
fn check(text: &str, options: &str, want: &str) {
    let got = read(text.as_bytes(), options, "");
    assert!(got.ends_with(want), "{text}: {got}");
}

/// Returns the warnings, the columns and the rows, or the error. `columns` are those of the table, if it exists.
fn read(bytes: &[u8], options: &str, columns: &str) -> String {
    let target = |column: &str| {
        column.split_once(' ').map(|(name, kind)| Target {
            name: name.into(),
            kind: kind.into(),
            is_not_null: true,
            is_generated: false,
        })
    };
    let known = Options { table: columns.split(',').filter_map(target).collect(), ..Options::default() };
    let mut table = match Table::open(Cursor::new(bytes), known.parse(options).unwrap().0, Limits::default()) {
        Ok(table) => table,
        Err(error) => return error.to_string(),
    };
    let mut rows = String::new();
    let added = table.rows(&mut |_, values| {
        let values: Vec<String> =
            values.iter().map(|value| value.as_ref().map_or("-".into(), Value::literal)).collect();
        rows += &format!("{}\n", values.join(","));
        Ok(true)
    });
    if let Err(error) = added {
        return error.to_string();
    }
    let warnings: String = table.warnings.iter().map(|warning| format!("{warning}\n")).collect();
    let columns: Vec<_> =
        table.columns.iter().map(|it| format!("{} {}", it.name, it.kind).trim().to_string()).collect();
    format!("{warnings}{}\n{rows}", columns.join(", "))
}

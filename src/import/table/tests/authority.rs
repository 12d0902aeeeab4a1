//! Tests the order of precedence: options, then the declared type, then what the file declares, and only then a guess.
//! If two interpretations remain, the import fails and names the option that chooses one.

use super::read;

#[test]
fn a_boolean_column_takes_the_words_for_true_and_false() {
    check("v\nt\nf\nTRUE\nNo\n1\n", "", "v BOOLEAN", "v BOOLEAN\n1\n0\n1\n0\n1\n");
    check(r#"{"v": "true"} {"v": false}"#, "", "v BOOL", "v BOOL\n1\n0\n");
    check(
        "v\nt\nmaybe\n",
        "",
        "v BOOLEAN",
        "line 3: column v has 'maybe', but the table's column is for true and false",
    );
    check("v\nt\n", "--csv", "v BOOLEAN", "it gets texts, which SQLite takes for false");
    check("v\nt\n", "--text", "v BOOLEAN", "v BOOLEAN\n't'\n");
}

#[test]
fn the_notation_of_blobs_is_evident_or_asked_for() {
    check("v\n00FF41AB\n", "", "v BLOB", "line 2: column v has '00FF41AB', which may be hex or base64; --blobs hex");
    check("v\n00FF41AB\n", "--blobs hex", "v BLOB", "X'00FF41AB'\n");
    check("v\n00FF41AB\n", "--blobs base64", "v BLOB", "X'D34145E35001'\n");
    check("v\n00FF41AB\n", "--blobs text", "v BLOB", "\n'00FF41AB'\n");
    check("v\n\\x00ff\nX'41'\n0x0a0b0c\n", "", "v BLOB", "X'00FF'\nX'41'\nX'0A0B0C'\n");
    check("v\n00FF\n", "--blobs hex", "", "--blobs has decoded nothing");
    check("v\nAP9B\n", "", "v BLOB", "X'00FF41'\n");
    check("v\n12\n", "", "v BLOB", "which may be a number or bytes");
    check("v\n00ff\nxyz\n", "--blobs hex", "v BLOB", "line 3: column v has 'xyz', which isn't written as --blobs says");
    check("v\nsome words\n", "", "v BLOB", "column v stays text: it is for BLOBs");
    check("v,w\n\\x00ff,cafe\n", "", "", "--blobs hex decodes them");
    check("v,w\n\\x00ff,cafe\n", "--blobs hex", "", "v BLOB, w TEXT\nX'00FF','cafe'\n");
}

#[test]
fn times_are_stored_as_sqlite_reads_them() {
    check("at\n2024-01-31 09:05:00.25+00\n", "", "", "at TEXT\n'2024-01-31 09:05:00.25+00:00'\n");
    check("at\n9:05:00\n10:15:00\n", "", "", "at TEXT\n'09:05:00'\n'10:15:00'\n");
    check("at\n9:05\n10:15\n", "", "at TIME", "at TIME\n'09:05'\n'10:15'\n");
    check("d\n01.02.24\n", "--dates dmy", "d DATE", "column d: it is for dates or times, but gets texts that");
    check("verse\n3:16\n", "", "", "column verse stays text: its values may be times");
    check("at\n2024-01-31 09:05:00 CET\n", "", "", "column at: SQLite's functions don't understand its times");
    check(r#"{"at": "2024-01-31 09:05:00+00"}"#, "", "", "--dates converts them");
    check(r#"{"at": "2024-01-31 09:05:00+00"}"#, "--dates ymd", "", "'2024-01-31 09:05:00+00:00'\n");
}

#[test]
fn backslashes_with_two_readings_need_an_option() {
    let copy = "1\tC:\\\\new\n2\t\\N\n3\t\"a\\tb\\nc\n4\t\n5\t\\\\N\n6\t x\\\ny\n\\.\n";
    check("1\tC:\\\\new\n", "--no-names", "", "line 1 has 'C:\\\\new', whose backslashes may be escapes");
    let rows = "1,'C:\\new'\n2,NULL\n3,unistr('\"a\tb\\000ac')\n4,''\n5,'\\N'\n6,unistr(' x\\000ay')\n";
    check(copy, "--no-names --escapes", "", rows);
    check("id\tpath\n1\tC:\\new\n", "--no-escapes", "", "1,'C:\\new'\n");
    check("id\tpath\n1\tC:\\new\n2\tC:\\data\n", "", "", "1,'C:\\new'\n2,'C:\\data'\n");
    check("id,path\n1,C:\\new\n", "", "", "--no-escapes keeps them\nid INTEGER, path TEXT\n1,'C:\\new'\n");
    check("1\t\"Heroes\"\t\\N\n", "--no-names", "", "line 1 has 'Heroes' in quotes, which belong to the value if");
    check("id,a,b\n1,\\N,\n2,x,y\n", "", "", "1,NULL,NULL\n");
    let mysql = "id,note\n1,\"a \\\"b\\\"\"\n2,\\N\n";
    check(mysql, "", "", "--escapes --separator \",\" decodes them");
    check(mysql, "--escapes --separator ,", "", "1,'a \"b\"'\n2,NULL\n");
}

#[test]
fn a_row_of_values_does_not_become_the_names() {
    let values = "line 1 seems to have values, not the names of the columns; --no-names";
    check("31.01.2024;Salary;;2500,00\n13.02.2024;Shop;13,50;\n", "", "", values);
    check("Ann,NA,5 Jan 2024\nBo,3,6 Jan 2024\n", "", "", values);
    check("Ann\t\\N\nBo\tBonn\n", "", "", values);
    check("Ann\tKöln\nBo\t\\N\n", "", "", values);
    check("Ann,Köln\nBo,Bonn\n", "", "", "line 1 is taken for the names, but looks like the other rows; --no-names");
    assert_eq!(read(b"land,2023,all\nPeru,1,1\n", "", ""), "land TEXT, 2023 INTEGER, all INTEGER\n'Peru',1,1\n");
    assert_eq!(read(b"name,mail\nAnn,a@example.org\n", "", ""), "name TEXT, mail TEXT\n'Ann','a@example.org'\n");
}

#[test]
fn quotes_mean_the_same_in_a_whole_column() {
    let amounts = "n,v\n1,\"1,734.56\"\n2,\"724.56\"\n";
    let numbers = "v REAL\n1,1734.56\n2,724.56\n";
    check(amounts, "", "", "--decimal makes numbers (line 2: 1,734.56)\nn INTEGER, v TEXT\n1,'1,734.56'\n2,'724.56'\n");
    check(amounts, "--decimal point", "", numbers);
    check(amounts, "", "n INTEGER,v REAL", numbers);
    check("\"n\";\"v\"\n1;\"1.734,56\"\n2;\"724,56\"\n", "", "n INTEGER,v REAL", numbers);
    check("n,zip\n1,\"20095\"\n", "--decimal point", "", "zip TEXT\n1,'20095'\n");
    check("n,v\n1,\"NA\"\n2,5\n", "--null NA", "", "1,NULL\n2,5\n");
    // This is the export of a string that SQLite has kept in a numeric column.
    check("n,\"v\"\n1,\"1,2\"\n", "", "n INTEGER,v REAL", "\n1,'1,2'\n");
}

#[test]
fn an_escaped_formula_is_the_original_string() {
    check("n,\"'@v\"\n1,\"'=1\"\n2,\"''=1\"\n", "", "", "n INTEGER, @v TEXT\n1,'=1'\n2,'''=1'\n");
    check("n,v\n1,\"'-5\"\n2,-5\n", "", "", "\n1,'-5'\n2,-5\n");
    check("\"v\"\n\"'-5\"\n\"'+49 171\"\n", "", "", "v TEXT\n'-5'\n'+49 171'\n");
    check("n\tv\n1\t\"'=1\"\n", "", "", "\n1,'=1'\n");
    // No export has written these.
    check("n,v\n1,'=1\n2,\"'s\"\n", "", "", "\n1,'''=1'\n2,'''s'\n");
    check("n,v\n1,\"'=1\"\n", "--csv", "", "\n1,'''=1'\n");
    check(r#"{"v": "'=1"}"#, "", "", "\n'''=1'\n");
}

#[test]
fn decimal_commas_in_one_column_cast_doubt_on_points_in_another() {
    check("n,price\n1.250,\"1.003,75\"\n", "", "", "column n has '1.250', which may have decimals or thousands");
    check("month;price\n10.2020;1.003,75\n", "", "", "month TEXT, price REAL\n'10.2020',1003.75\n");
}

#[test]
fn an_object_has_the_line_of_its_opening_brace() {
    check("[{\"a\": 1},\n{\n\"a\": \"007\"\n}]", "", "a INTEGER", "line 2: column a has '007'");
}

#[test]
fn uneven_rows_name_their_options() {
    let short = "id,name,phone\n1,Ann,555 0100\n2,Bo\n3,Cy,555 0102,again\n";
    check(
        short,
        "",
        "",
        "line 3 has 2 values instead of 3\nline 4 has 4 values instead of 3\n--uneven takes such rows",
    );
    check(
        short,
        "--uneven",
        "",
        "column4 TEXT\n1,'Ann','555 0100',NULL\n2,'Bo',NULL,NULL\n3,'Cy','555 0102','again'\n",
    );
    let bank = "\"Konto\";\"DE00\"\n\"\"\n\"Tag\";\"Wer\";\"Betrag\"\n".to_string()
        + &"\"13.01.2024\";\"Laden\";\"-1,50\"\n".repeat(4);
    check(
        "a,b\n1\n2,3,4\n",
        "--uneven",
        "a INTEGER,b INTEGER",
        "line 3 has 3 values instead of 2\n--uneven takes short",
    );
    check(&bank, "", "", "use --skip 2");
    check(&bank, "--skip 2", "", "'2024-01-13','Laden',-1.5\n");
}

/// `columns` are those of the table, if it exists.
#[track_caller]
fn check(text: &str, options: &str, columns: &str, want: &str) {
    let got = read(text.as_bytes(), options, columns);
    assert!(got.contains(want), "{text}: {got}");
}

//! Workbooks: what a cell's type, format and formula declare.

use std::io::{Cursor, Write};

use super::*;

#[test]
fn workbooks() {
    let book = include_bytes!("../../../../fixtures/tables/crew.xlsx");
    let rows = "id INTEGER, name TEXT, joined TEXT, pay NUMERIC, seen TEXT\n\
                1,'Zoë Müller','2024-03-20',3.5,'2024-03-20 20:15:00'\n\
                2,'José García','2023-12-01',1234,'2024-01-02 08:00:00'\n3,'Ann Smith',NULL,0.75,NULL\n";
    assert!(read(book, "", "").ends_with(rows), "{}", read(book, "", ""));
    assert!(read(book, "--no-names --sheet Prices", "").starts_with("column1 INTEGER, column2 INTEGER\n0,0\n1,2\n"));
    let why = "the workbook has no sheet 'Cities' with values, but Notes, Crew, Prices";
    assert_eq!(read(book, "--sheet Cities", ""), why);
    let table = Table::open(Cursor::new(book), Options::default(), Limits::default()).unwrap();
    assert_eq!(table.description, "the sheet 'Crew' of a workbook (it also has Notes, Prices; --sheet chooses)");
    let limits = Limits { workbook: Some(5000), ..Limits::default() };
    let error = Table::open(Cursor::new(book), Options::default(), limits).err().unwrap().to_string();
    assert!(error.starts_with("the workbook takes more memory than this node has for it"), "{error}");
}

#[test]
fn cells_keep_their_types_and_formats() {
    for (format, cell, want) in [
        ("General", r#"t="inlineStr"><is><t>1.10</t></is>"#, "'1.10'\n"),
        ("General", "><v>1.1</v>", "a REAL\n1.1\n"),
        ("00000", "><v>1067</v>", "'01067'\n"),
        ("000\\-000", "><v>1067</v>", "'001-067'\n"),
        ("yyyy-mm-dd", "><v>-5417</v>", "'1885-03-01'\n"),
        ("[h]:mm", "><v>-0.0625</v>", "'-01:30:00'\n"),
        ("0.0 &quot;days&quot;", "><v>3</v>", "a INTEGER\n3\n"),
        ("General", r#"><v>1</v><mergeCell ref="A2:A3"/>"#, "merged cells such as A2:A3"),
        ("General", "><f>1+1</f><v>2</v>", "a INTEGER\n2\n"),
        (
            "General",
            "><f>1+1</f><v/>",
            "line 2: a formula has no stored result; open the workbook in a spreadsheet, and save it",
        ),
    ] {
        let got = read(&xlsx("", format, &[&format!(r#"<c s="0" {cell}</c>"#)]), "", "");
        assert!(got.contains(want), "{format} {cell}: {got}");
    }
}

#[test]
fn long_ids_keep_their_digits() {
    let book = xlsx("", "General", &["<c><v>1234567890123456789</v></c>", "<c><v>1234567890123456790</v></c>"]);
    assert_eq!(read(&book, "", ""), "a INTEGER\n1234567890123456789\n1234567890123456790\n");
    let book = ods(&[r#"office:value-type="float" office:value="1234567890123456789""#]);
    assert!(read(&book, "", "").starts_with("line 2: a number has more digits"));
}

#[test]
fn all_dates_of_a_column_have_a_time_or_none() {
    let midnight = r#"<c s="0"><v>45323</v></c>"#;
    let noon = r#"<c s="0"><v>45323.5</v></c>"#;
    let both = "a TEXT\n'2024-02-01 00:00:00'\n'2024-02-01 12:00:00'\n";
    assert_eq!(read(&xlsx("", "yyyy-mm-dd", &[midnight, noon]), "", ""), both);
    assert_eq!(read(&xlsx("", "yyyy-mm-dd hh:mm", &[midnight]), "", ""), "a TEXT\n'2024-02-01 00:00:00'\n");
    assert_eq!(read(&xlsx("", "yyyy-mm-dd hh:mm", &[midnight]), "", "a DATE"), "a DATE\n'2024-02-01'\n");
    let date = |date| format!(r#"office:value-type="date" office:date-value="{date}""#);
    assert!(read(&ods(&[&date("2024-02-01"), &date("2024-02-01T12:00:00")]), "", "").ends_with(both));
    let time = |time| format!(r#"office:value-type="time" office:time-value="{time}""#);
    assert!(
        read(&ods(&[&time("PT09H05M00S"), &time("-PT36H00M01.5S")]), "", "").ends_with("'09:05:00'\n'-36:00:01.500'\n")
    );
}

#[test]
fn formulas_show_totals_and_missing_results() {
    let one = "<c><v>1</v></c>";
    let total = |formula| format!("<c><f>{formula}</f><v>2</v></c>");
    let book = xlsx("", "General", &[one, one, &total("SUM(A2:A3)"), one, one, &total("SUBTOTAL(9,A5:A6)")]);
    assert!(read(&book, "", "").starts_with("line 4 seems to have totals; --without 4,7 leaves"));
    assert_eq!(read(&book, "--without 4,7", ""), "a INTEGER\n1\n1\n1\n1\n");

    let zero = "<c><f>B2*C2</f><v>0</v></c>";
    assert_eq!(read(&xlsx("", "General", &[one, zero]), "", ""), "a INTEGER\n1\n0\n");
    let book = xlsx(r#"<calcPr fullCalcOnLoad="1"/>"#, "General", &[one, zero]);
    assert!(read(&book, "", "").starts_with("line 3: a formula has no stored result"));
    assert_eq!(read(&book, "--without 3", ""), "a INTEGER\n1\n");
}

#[test]
fn a_remark_beside_the_table_needs_an_option() {
    let book = xlsx("", "General", &[r#"<c><v>1</v></c><c t="str"><v>again</v></c>"#, "<c><v>2</v></c>"]);
    assert!(read(&book, "", "").contains("--uneven"));
    assert_eq!(read(&book, "--uneven", ""), "a INTEGER, column2 TEXT\n1,'again'\n2,NULL\n");
}

#[test]
fn texts_of_old_workbooks_are_unicode_whatever_code_page_they_name() {
    let book = include_bytes!("../../../../fixtures/tables/code-page-1252.xls");
    assert!(
        read(book, "--skip 0", "").ends_with("name TEXT, town TEXT\n'Zoë','Köln'\n"),
        "{}",
        read(book, "--skip 0", "")
    );
}

/// Returns an XLSX workbook with the name `a` above `rows`. `format` is that of the style 0.
fn xlsx(settings: &str, format: &str, rows: &[&str]) -> Vec<u8> {
    let rows: String = rows.iter().map(|cells| format!("<row>{cells}</row>")).collect();
    let styles = format!(r#"<numFmt numFmtId="164" formatCode="{format}"/><cellXfs><xf numFmtId="164"/></cellXfs>"#);
    zip(&[
        ("[Content_Types].xml", "<x/>"),
        ("xl/workbook.xml", &format!(r#"<x><sheet name="s" id="1"/>{settings}</x>"#)),
        ("xl/_rels/workbook.xml.rels", r#"<x><Relationship Id="1" Target="s.xml"/></x>"#),
        ("xl/styles.xml", &format!("<x>{styles}</x>")),
        ("xl/s.xml", &format!(r#"<x><row><c t="str"><v>a</v></c></row>{rows}</x>"#)),
    ])
}

/// Returns a workbook of LibreOffice with the name `a` above cells with these attributes.
fn ods(cells: &[&str]) -> Vec<u8> {
    let row = |cell: &&str| format!("<table:table-row><table:table-cell {cell}></table:table-cell></table:table-row>");
    let rows: String = [r#"office:value-type="string" office:string-value="a""#].iter().chain(cells).map(row).collect();
    zip(&[
        ("mimetype", "application/vnd.oasis.opendocument.spreadsheet"),
        ("META-INF/manifest.xml", "<x/>"),
        ("content.xml", &format!(r#"<x><table:table table:name="s">{rows}</table:table></x>"#)),
    ])
}

fn zip(parts: &[(&str, &str)]) -> Vec<u8> {
    let mut zip = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in parts {
        zip.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
        zip.write_all(content.as_bytes()).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

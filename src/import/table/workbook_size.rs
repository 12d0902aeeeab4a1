//! Finds workbooks that would take much memory. A file of a few kilobytes may unpack to gigabytes, or announce them, and a node
//! that runs out of memory ends.

use std::io::{Read, Seek, SeekFrom};

use zip::ZipArchive;

use super::workbook;
use crate::Error;

/// The parts of a workbook that are in memory as a whole while a sheet is read.
const HELD: &[&str] = &["sharedstrings.xml", "styles.xml", "workbook.xml", ".rels"];

/// How much more memory the values of such a part may take than its text.
const GROWTH: u64 = 4;

/// The attribute that says for how many texts there must be room.
const COUNT: &[u8] = b"uniqueCount";

/// Number of bytes that are unpacked at once.
const PIECE: usize = 128 << 10;

/// Fails if reading the workbook could take more than `bytes_max` of memory.
pub(crate) fn check(file: &mut (impl Read + Seek), bytes_max: u64) -> Result<(), Error> {
    if !workbook::is_streamable(file) {
        return Err(Error::unusable(
            "a node reads only workbooks of Excel since 2007; save this one as .xlsx, or use .import in the shell rqlite",
        ));
    }
    file.seek(SeekFrom::Start(0)).map_err(Error::Read)?;
    let damaged = |_| Error::unusable("the workbook is damaged");
    let mut archive = ZipArchive::new(file).map_err(damaged)?;
    let mut held = 0;
    for index in 0..archive.len() {
        let mut part = archive.by_index(index).map_err(damaged)?;
        let name = part.name().map_err(damaged)?.to_lowercase();
        let is_held = HELD.iter().any(|end| name.ends_with(end));
        // A single cell may be as long as its sheet.
        let most = if is_held { (bytes_max - held) / GROWTH } else { bytes_max };
        let length = measure(&mut part, most).map_err(|_| Error::unusable("the workbook is damaged"))?.ok_or_else(|| {
            Error::unusable(
                "the workbook takes more memory than this node has for it; save the sheet as CSV, or use .import in the shell rqlite",
            )
        })?;
        held += if is_held { length * GROWTH } else { 0 };
    }
    Ok(())
}

/// Returns the length of a part. `None`: it is longer than `most`, or announces more texts than that.
fn measure(part: &mut impl Read, most: u64) -> std::io::Result<Option<u64>> {
    let (mut length, mut piece, mut kept) = (0, vec![0; PIECE], 0);
    loop {
        let read = part.read(&mut piece[kept..])?;
        length += read as u64;
        let bytes = &piece[..kept + read];
        if length > most || memchr::memmem::find_iter(bytes, COUNT).any(|at| announced(&bytes[at..]) > most) {
            return Ok(None);
        }
        if read == 0 {
            return Ok(Some(length));
        }
        // The attribute may continue in the next piece.
        let end = bytes.len();
        kept = end.min(2 * COUNT.len() + 24);
        piece.copy_within(end - kept..end, 0);
    }
}

/// Returns the number in an attribute such as `uniqueCount="12"`.
fn announced(attribute: &[u8]) -> u64 {
    let digits = attribute[COUNT.len()..].iter().skip_while(|byte| !byte.is_ascii_digit());
    let digits: Vec<u8> = digits.take_while(|byte| byte.is_ascii_digit()).take(20).copied().collect();
    std::str::from_utf8(&digits).ok().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, Write};

    use zip::ZipWriter;
    use zip::write::SimpleFileOptions;

    use super::*;

    #[test]
    fn what_could_fill_the_memory_is_refused() {
        check_parts(&[("xl/workbook.xml", "<workbook/>"), ("xl/worksheets/sheet1.xml", &"x".repeat(900))], "");
        check_parts(&[("xl/workbook.xml", &"x".repeat(900))], "the workbook takes more memory");
        check_parts(&[("xl/workbook.xml", ""), ("xl/worksheets/sheet1.xml", &"x".repeat(1100))], "the workbook takes");
        let texts = |count: &str| format!("<sst count=\"1\" uniqueCount = '{count}'/>");
        check_parts(&[("xl/workbook.xml", ""), ("xl/sharedStrings.xml", &texts("7"))], "");
        check_parts(&[("xl/workbook.xml", ""), ("xl/sharedStrings.xml", &texts("99999999999"))], "the workbook takes");
        check_parts(&[("mimetype", "")], "a node reads only workbooks of Excel since 2007");

        #[track_caller]
        fn check_parts(parts: &[(&str, &str)], want: &str) {
            let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
            for (name, content) in parts {
                archive.start_file(*name, SimpleFileOptions::default()).unwrap();
                archive.write_all(content.as_bytes()).unwrap();
            }
            let got = check(&mut archive.finish().unwrap(), 1000).err().map(|error| error.to_string());
            assert!(
                got.as_deref().unwrap_or_default().starts_with(want) && got.is_some() != want.is_empty(),
                "{got:?}"
            );
        }
    }

    #[test]
    fn an_attribute_between_two_pieces_is_found() {
        for before in PIECE - 30..PIECE + 5 {
            let text = format!("{}uniqueCount=\"99999999999\"{}", " ".repeat(before), " ".repeat(100));
            assert_eq!(measure(&mut text.as_bytes(), 1 << 30).unwrap(), None, "{before}");
        }
    }
}

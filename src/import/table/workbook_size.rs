//! Refuses workbooks that would take too much memory. A file of a few kilobytes may unpack to gigabytes, or announce them,
//! and a node that runs out of memory is killed.

use std::io::{Read, Seek, SeekFrom};

use zip::ZipArchive;

use super::workbook;
use crate::Error;

/// The parts of a workbook that are in memory as a whole while a sheet is read.
const IN_MEMORY_PARTS: &[&str] = &["sharedstrings.xml", "styles.xml", "workbook.xml", ".rels"];

/// How much more memory the values of such a part may take than its text.
const MEMORY_FACTOR: u64 = 4;

/// The attribute with the number of shared strings, for which the reader allocates memory in advance.
const COUNT_ATTRIBUTE: &[u8] = b"uniqueCount";

/// Number of bytes that are unpacked at once.
const CHUNK_BYTES: usize = 128 << 10;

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
        let is_held = IN_MEMORY_PARTS.iter().any(|end| name.ends_with(end));
        // A single cell may be as long as its sheet.
        let length_max = if is_held { (bytes_max - held) / MEMORY_FACTOR } else { bytes_max };
        let length = measure(&mut part, length_max).map_err(|_| Error::unusable("the workbook is damaged"))?.ok_or_else(|| {
            Error::unusable(
                "the workbook takes more memory than this node has for it; save the sheet as CSV, or use .import in the shell rqlite",
            )
        })?;
        held += if is_held { length * MEMORY_FACTOR } else { 0 };
    }
    Ok(())
}

/// Returns the length of a part. `None`: it is longer than `length_max`, or announces more texts than that.
fn measure(part: &mut impl Read, length_max: u64) -> std::io::Result<Option<u64>> {
    let mut length = 0;
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut kept = 0;
    loop {
        let read = part.read(&mut chunk[kept..])?;
        length += read as u64;
        let bytes = &chunk[..kept + read];
        if length > length_max
            || memchr::memmem::find_iter(bytes, COUNT_ATTRIBUTE).any(|at| announced(&bytes[at..]) > length_max)
        {
            return Ok(None);
        }
        if read == 0 {
            return Ok(Some(length));
        }
        // The attribute may continue in the next chunk.
        let end = bytes.len();
        kept = end.min(2 * COUNT_ATTRIBUTE.len() + 24);
        chunk.copy_within(end - kept..end, 0);
    }
}

/// Returns the number in an attribute such as `uniqueCount="12"`.
fn announced(attribute: &[u8]) -> u64 {
    let digits = attribute[COUNT_ATTRIBUTE.len()..].iter().skip_while(|byte| !byte.is_ascii_digit());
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
    fn an_attribute_between_two_chunks_is_found() {
        for before in CHUNK_BYTES - 30..CHUNK_BYTES + 5 {
            let text = format!("{}uniqueCount=\"99999999999\"{}", " ".repeat(before), " ".repeat(100));
            assert_eq!(measure(&mut text.as_bytes(), 1 << 30).unwrap(), None, "{before}");
        }
    }
}

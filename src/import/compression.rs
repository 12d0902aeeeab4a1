//! Detects compressed files, and unpacks them.

use std::io::{self, BufRead, BufReader, Read, Seek, Write};

use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::StreamingDecoder;
use zip::ZipArchive;
use zip::result::ZipError;

use super::Error;

/// Memory in KiB that a dictionary of xz may take. `xz -9` needs 64 MiB.
const XZ_KIB_MAX: u32 = 256 << 10;

/// Number of bytes that are unpacked at once.
const CHUNK_BYTES: usize = 128 << 10;

/// How a file is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompressionFormat {
    Gzip,
    Bzip2,
    Xz,
    Zstd,
    Zip,
    /// An unsupported format: its name, and the command that unpacks it.
    Other(&'static str, &'static str),
}

impl CompressionFormat {
    /// Detects the format by the first bytes of a file. Returns `None` if the file isn't compressed.
    pub fn of(head: &[u8]) -> Option<CompressionFormat> {
        let known: [(&[u8], CompressionFormat); 8] = [
            (&[0x1f, 0x8b], CompressionFormat::Gzip),
            (b"\xfd7zXZ\0", CompressionFormat::Xz),
            (&[0x28, 0xb5, 0x2f, 0xfd], CompressionFormat::Zstd),
            (b"PK\x03\x04", CompressionFormat::Zip),
            (b"PK\x05\x06", CompressionFormat::Zip),
            (b"BZh", CompressionFormat::Bzip2),
            (b"7z\xbc\xaf\x27\x1c", CompressionFormat::Other("7-Zip", "7z x")),
            (b"Rar!\x1a\x07", CompressionFormat::Other("RAR", "unrar x")),
        ];
        known.into_iter().find(|(magic, _)| head.starts_with(magic)).map(|(_, packing)| packing)
    }

    fn name(self) -> &'static str {
        match self {
            CompressionFormat::Gzip => "gzip",
            CompressionFormat::Bzip2 => "bzip2",
            CompressionFormat::Xz => "xz",
            CompressionFormat::Zstd => "zstd",
            CompressionFormat::Zip => "zip",
            CompressionFormat::Other(name, _) => name,
        }
    }
}

/// Writes the content of a compressed file to `to`.
pub fn unpack(compressed: impl Read + Seek, packing: CompressionFormat, to: &mut dyn Write) -> Result<(), Error> {
    match packing {
        CompressionFormat::Gzip => copy(&mut MultiGzDecoder::new(compressed), packing, to),
        CompressionFormat::Bzip2 => copy(&mut MultiBzDecoder::new(compressed), packing, to),
        CompressionFormat::Xz => {
            copy(&mut XzReader::new_mem_limit(BufReader::new(compressed), true, XZ_KIB_MAX), packing, to)
        }
        CompressionFormat::Zstd => {
            // Some programs write several frames, one after the other.
            let mut compressed = BufReader::new(compressed);
            while !compressed.fill_buf().map_err(Error::Read)?.is_empty() {
                let mut frame = StreamingDecoder::new(&mut compressed).map_err(|_| damaged(packing))?;
                copy(&mut frame, packing, to)?;
            }
            Ok(())
        }
        CompressionFormat::Zip => unzip(compressed, to),
        CompressionFormat::Other(name, program) => {
            Err(Error::unusable(format!("the file is compressed with {name}; unpack it with '{program}' first")))
        }
    }
}

/// Whether a zip archive is a document of an office program, such as a workbook.
pub fn is_document(file: &mut (impl Read + Seek)) -> bool {
    let parts = ["[Content_Types].xml", "mimetype"];
    ZipArchive::new(file).is_ok_and(|archive| parts.iter().any(|name| archive.index_for_name(name).is_some()))
}

/// Writes the only file of a zip archive to `to`.
fn unzip(mut compressed: impl Read + Seek, to: &mut dyn Write) -> Result<(), Error> {
    let packing = CompressionFormat::Zip;
    if is_document(&mut compressed) {
        return Err(Error::unusable("the file is a workbook or another document; the shell's .import reads workbooks"));
    }
    let mut archive = ZipArchive::new(compressed).map_err(|_| damaged(packing))?;
    let mut files = Vec::new();
    for index in 0..archive.len() {
        let file = archive.by_index(index).map_err(unreadable)?;
        let name = file.name().map_err(|_| damaged(packing))?.into_owned();
        // macOS adds a folder with attributes.
        if file.is_file() && !name.starts_with("__MACOSX/") {
            files.push((index, name));
        }
    }
    let [(index, _)] = files[..] else {
        let names: Vec<&str> = files.iter().take(3).map(|(_, name)| name.as_str()).collect();
        let names = names.join(", ");
        return Err(Error::unusable(match files.len() {
            0 => "the zip archive has no files".into(),
            count => format!("the zip archive has {count} files ({names}..); unpack it, and choose one"),
        }));
    };
    let mut file = archive.by_index(index).map_err(unreadable)?;
    copy(&mut file, packing, to)
}

/// Says why a file in a zip archive can't be read.
fn unreadable(error: ZipError) -> Error {
    match error {
        ZipError::UnsupportedArchive(ZipError::PASSWORD_REQUIRED) => {
            Error::unusable("the zip archive has a password; unpack it first")
        }
        ZipError::UnsupportedArchive(_) | ZipError::CompressionMethodNotSupported(_) => {
            Error::unusable("the zip archive is compressed in a way that isn't known here; unpack it first")
        }
        _ => damaged(CompressionFormat::Zip),
    }
}

/// Copies all of `from` to `to`. Unlike with [`io::copy`], the error tells whether reading or writing has failed.
fn copy(from: &mut dyn Read, packing: CompressionFormat, to: &mut dyn Write) -> Result<(), Error> {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match from.read(&mut chunk) {
            Ok(0) => return Ok(()),
            Ok(length) => to.write_all(&chunk[..length]).map_err(Error::Write)?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return Err(damaged(packing)),
        }
    }
}

/// Returns the error for damaged data. It omits the library's reason, such as "corrupt deflate stream", which wouldn't
/// help the user.
fn damaged(packing: CompressionFormat) -> Error {
    Error::unusable(format!("the {} data is damaged or incomplete", packing.name()))
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, Write};

    use flate2::{Compression, write::GzEncoder};
    use zip::ZipWriter;
    use zip::write::SimpleFileOptions;

    use super::*;

    /// "hello\n", as the programs `bzip2`, `xz` and `zstd` compress it.
    const BZIP2: &str = "425a6839314159265359c1c080e2000001410000100244a00030cd00c3462997177245385090c1c080e2";
    const XZ: &str = "fd377a585a000004e6d6b4460200210116000000742fe5a301000568656c6c6f0a000000a56097f194f6fde000011e06\
                      c12fa41d1fb6f37d010000000004595a";
    const ZSTD: &str = "28b52ffd045831000068656c6c6f0a5388bd91";

    #[test]
    fn compressed_files() {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(b"hello\n").unwrap();
        let gzip = gzip.finish().unwrap();
        check(&gzip, "hello\n");
        check(&[gzip.as_slice(), &gzip].concat(), "hello\nhello\n");
        check(&gzip[..gzip.len() - 10], "the gzip data is damaged or incomplete");
        check(&zipped(&["a.sql"]), "hello\n");
        check(&zipped(&["a.sql", "__MACOSX/._a.sql"]), "hello\n");
        check(&zipped(&["a.sql", "b.sql"]), "the zip archive has 2 files (a.sql, b.sql..); unpack it, and choose one");
        check(&zipped(&[]), "the zip archive has no files");
        check(b"7z\xbc\xaf\x27\x1c", "the file is compressed with 7-Zip; unpack it with '7z x' first");
        check(&bytes(BZIP2), "hello\n");
        check(&[bytes(BZIP2), bytes(BZIP2)].concat(), "hello\nhello\n");
        check(&bytes(XZ), "hello\n");
        check(&bytes(ZSTD), "hello\n");
        check(&bytes(BZIP2)[..30], "the bzip2 data is damaged or incomplete");
        check(&bytes(XZ)[..20], "the xz data is damaged or incomplete");
        check(&bytes(ZSTD)[..10], "the zstd data is damaged or incomplete");
        assert_eq!(CompressionFormat::of(b"SELECT 1"), None);

        #[track_caller]
        fn check(compressed: &[u8], want: &str) {
            let packing = CompressionFormat::of(compressed).unwrap();
            let mut unpacked = Vec::new();
            let got = match unpack(Cursor::new(compressed), packing, &mut unpacked) {
                Ok(()) => String::from_utf8(unpacked).unwrap(),
                Err(error) => error.to_string(),
            };
            assert!(got.starts_with(want), "{got}");
        }
    }

    fn zipped(names: &[&str]) -> Vec<u8> {
        let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
        for name in names {
            archive.start_file(*name, SimpleFileOptions::default()).unwrap();
            archive.write_all(b"hello\n").unwrap();
        }
        archive.finish().unwrap().into_inner()
    }

    fn bytes(hexadecimal: &str) -> Vec<u8> {
        let byte = |at| u8::from_str_radix(&hexadecimal[at..at + 2], 16).unwrap();
        (0..hexadecimal.len()).step_by(2).map(byte).collect()
    }
}

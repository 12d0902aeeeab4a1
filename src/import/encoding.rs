//! Detects the encoding of a text, and converts it to UTF-8.
//!
//! The detection first looks for a byte-order mark or UTF-16, and then checks whether the text is valid UTF-8. Any
//! other text is assumed to be in a Windows code page. The code page can only be guessed, from how often certain
//! characters follow each other, so the caller has to tell the user about the guess.
//!
//! SQLite doesn't validate strings, so a dump may contain bytes that aren't valid UTF-8. These bytes are kept unchanged
//! in two cases: if the dump names its encoding with a pragma, or if it looks like a node's dump and its bytes rule out
//! a code page.

use std::borrow::Cow;
use std::io::{self, Read, Seek};
use std::ops::Range;

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

use super::origin::Origin;
use super::{Error, own_dump};

/// Number of bytes that are read at once.
const CHUNK_BYTES: usize = 64 << 10;

/// The byte-order mark of UTF-8.
const BOM: &[u8] = b"\xef\xbb\xbf";

/// The first bytes of a dump in the format of PostgreSQL's own tools.
const PG_DUMP: &[u8] = b"PGDMP";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DetectedEncoding {
    pub encoding: &'static Encoding,
    /// Whether the text begins with a byte-order mark.
    pub has_bom: bool,
    /// If the encoding is a guess: the first line with a character that isn't UTF-8.
    pub guessed_from: Option<u64>,
}

impl DetectedEncoding {
    /// Returns the encoding with this name, such as `windows-1252` or `latin1`.
    pub fn named(name: &str) -> Result<DetectedEncoding, Error> {
        let encoding = Encoding::for_label(name.as_bytes()).ok_or_else(|| {
            Error::unusable(format!(
                "unknown encoding '{name}'; examples are utf-8, utf-16le, windows-1252 and shift_jis"
            ))
        })?;
        Ok(DetectedEncoding { encoding, has_bom: false, guessed_from: None })
    }
}

/// Detects a byte-order mark or UTF-16 from the start of a text. Returns `None` if there is neither; only [`detect`],
/// which reads the whole text, can then tell the encoding.
pub fn unicode(start: &[u8]) -> Option<DetectedEncoding> {
    let is_marked = start.starts_with(BOM);
    let encoding = utf16(start).ok()?.or(is_marked.then_some(UTF_8))?;
    Some(DetectedEncoding { encoding, has_bom: is_marked, guessed_from: None })
}

/// Reads a text from its start to its end to find out its encoding. A text in a code page is read twice.
pub fn detect(mut text: impl Read + Seek) -> Result<DetectedEncoding, Error> {
    let mut non_ascii = NonAscii::default();
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut kept = 0;
    let mut is_start = true;
    let mut is_marked = false;
    let mut is_own_dump = false;
    loop {
        let length = read_full(&mut text, &mut chunk[kept..]).map_err(Error::Read)?;
        let bytes = &chunk[..kept + length];
        let is_end = length < CHUNK_BYTES - kept;
        if std::mem::take(&mut is_start) {
            if bytes.starts_with(PG_DUMP) {
                return Err(Error::Foreign(Origin::PostgreSql.message().replacen("SQL", "a dump", 1)));
            }
            if own_dump::names_encoding(bytes) {
                return Ok(DetectedEncoding { encoding: UTF_8, has_bom: is_marked, guessed_from: None });
            }
            is_own_dump = own_dump::is_written_by_a_node(bytes);
            is_marked = bytes.starts_with(BOM);
            if let Some(encoding) = utf16(bytes)? {
                return Ok(DetectedEncoding { encoding, has_bom: is_marked, guessed_from: None });
            }
        }
        let left = non_ascii.count(bytes, is_end);
        if is_end {
            break;
        }
        // The chunk may have ended inside of a character.
        kept = left.len();
        chunk.copy_within(left, 0);
    }
    // In a code page, only few byte sequences happen to be valid UTF-8. If most are valid, the text is UTF-8 with some
    // invalid characters.
    let is_mixed = non_ascii.valid > non_ascii.other;
    let is_binary = non_ascii.control > 4 + non_ascii.other / 16;
    let Some(line) = non_ascii.first_other.filter(|_| !(is_own_dump && (is_mixed || is_binary))) else {
        return Ok(DetectedEncoding { encoding: UTF_8, has_bom: is_marked, guessed_from: None });
    };
    if is_mixed {
        return Err(Error::unusable(format!(
            "line {line} has a character that isn't UTF-8, but the other lines are UTF-8; retype that character"
        )));
    }
    if is_binary {
        return Err(Error::unusable("the file isn't text, and its format isn't known"));
    }
    let encoding = guess_code_page(text, &mut chunk).map_err(Error::Read)?;
    Ok(DetectedEncoding { encoding, has_bom: is_marked, guessed_from: Some(line) })
}

/// Reads a text again, through the buffer `chunk`, and guesses its code page. From the first non-ASCII character on,
/// guessing takes several times as long as loading the text. It is therefore done only for a text that is known not to
/// be Unicode.
fn guess_code_page(mut text: impl Read + Seek, chunk: &mut [u8]) -> io::Result<&'static Encoding> {
    text.rewind()?;
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    loop {
        let length = read_full(&mut text, chunk)?;
        let is_end = length < chunk.len();
        detector.feed(&chunk[..length], is_end);
        if is_end {
            return Ok(detector.guess(None, Utf8Detection::Deny));
        }
    }
}

/// Detects UTF-16 by its byte-order mark, or by the zero bytes that it has beside each Latin character.
fn utf16(start: &[u8]) -> Result<Option<&'static Encoding>, Error> {
    if start.starts_with(&[0xff, 0xfe, 0, 0]) || start.starts_with(&[0, 0, 0xfe, 0xff]) {
        return Err(Error::unusable("the text is in UTF-32; save it as UTF-8"));
    }
    // A UTF-8 byte-order mark doesn't prove that the whole text is UTF-8, because programs append lines in other
    // encodings.
    if let Some((encoding, _)) = Encoding::for_bom(start).filter(|(encoding, _)| *encoding != UTF_8) {
        return Ok(Some(encoding));
    }
    let start = &start[..start.len().min(4096) & !1];
    let zeros = |odd: usize| start.iter().skip(odd).step_by(2).filter(|byte| **byte == 0).count();
    let is_long = start.len() >= 8;
    let most = start.len() / 4;
    Ok(match (zeros(0), zeros(1)) {
        (0, low) if is_long && low > most => Some(UTF_16LE),
        (high, 0) if is_long && high > most => Some(UTF_16BE),
        _ => None,
    })
}

/// Does the same as [`String::from_utf8_lossy`], but several times as fast for valid text.
pub fn lossy(bytes: &[u8]) -> Cow<'_, str> {
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

/// Counts the characters outside of ASCII.
#[derive(Default)]
struct NonAscii {
    valid: u64,
    /// Number of characters that aren't UTF-8, and the line of the first one.
    other: u64,
    first_other: Option<u64>,
    /// Number of control characters, which suggest a binary file.
    control: u64,
    lines: u64,
}

impl NonAscii {
    /// Counts the characters in `bytes`. Returns the range at the end that holds an incomplete character, which may
    /// continue in the next chunk.
    fn count(&mut self, bytes: &[u8], is_end: bool) -> Range<usize> {
        // Nearly all of a text is valid, and this finds that part much faster than the loop below.
        let mut at = Encoding::utf8_valid_up_to(bytes);
        self.count_valid(&bytes[..at]);
        for run in bytes[at..].utf8_chunks() {
            let invalid = run.invalid();
            at += run.valid().len() + invalid.len();
            self.count_valid(run.valid().as_bytes());
            if invalid.is_empty() {
                continue;
            }
            let may_continue = !is_end && at == bytes.len();
            if may_continue && std::str::from_utf8(invalid).is_err_and(|error| error.error_len().is_none()) {
                return at - invalid.len()..at;
            }
            self.other += 1;
            self.first_other.get_or_insert(self.lines + 1);
        }
        bytes.len()..bytes.len()
    }

    fn count_valid(&mut self, text: &[u8]) {
        self.lines += memchr::memchr_iter(b'\n', text).count() as u64;
        // With one-byte counters, the compiler vectorises the loop.
        for part in text.chunks(128) {
            let count = |test: fn(u8) -> bool| part.iter().fold(0_u8, |sum, byte| sum.wrapping_add(test(*byte).into()));
            self.control += u64::from(count(|byte| (byte < 8) | (14..=25).contains(&byte) | (28..32).contains(&byte)));
            self.valid += u64::from(count(|byte| byte >= 0xc0));
        }
    }
}

/// Fills the buffer, unless the text ends before.
fn read_full(text: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut length = 0;
    while length < buffer.len() {
        match text.read(&mut buffer[length..]) {
            Ok(0) => break,
            Ok(read) => length += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(length)
}

/// A reader that converts a text to UTF-8, and removes its byte-order mark.
pub struct Utf8<R> {
    text: R,
    encoding: &'static Encoding,
    /// `None` if the text is UTF-8 already. It isn't validated then, because SQLite's strings may contain any bytes.
    decoder: Option<Decoder>,
    raw: Vec<u8>,
    /// The part of `raw` that hasn't been consumed yet.
    left: Range<usize>,
    /// The decoded bytes. `ready` is the part of them that hasn't been read yet. The buffer is needed because a reader
    /// may ask for fewer bytes than one character has.
    decoded: Vec<u8>,
    ready: Range<usize>,
    is_start: bool,
    /// Whether the text has no more bytes than those in `raw`.
    has_ended: bool,
    /// Whether the decoder has reached the end of the text. It must not be called again after that.
    is_done: bool,
}

impl<R: Read> Utf8<R> {
    pub fn new(text: R, found: DetectedEncoding) -> Utf8<R> {
        let encoding = found.encoding;
        let decoder = (encoding != UTF_8).then(|| encoding.new_decoder_with_bom_removal());
        let decoded = vec![0; if decoder.is_some() { CHUNK_BYTES } else { 0 }];
        Utf8 {
            text,
            encoding,
            decoder,
            raw: vec![0; CHUNK_BYTES],
            left: 0..0,
            decoded,
            ready: 0..0,
            is_start: true,
            has_ended: false,
            is_done: false,
        }
    }

    /// Reads the next chunk, after the one before was used up.
    fn fill(&mut self) -> io::Result<()> {
        let length = read_full(&mut self.text, &mut self.raw)?;
        self.has_ended = length < CHUNK_BYTES;
        self.left = 0..length;
        let has_bom = self.decoder.is_none() && self.raw[..length].starts_with(BOM);
        if std::mem::take(&mut self.is_start) && has_bom {
            self.left.start = BOM.len();
        }
        Ok(())
    }
}

impl<R: Read> Read for Utf8<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if !self.ready.is_empty() {
                return Ok(take(&self.decoded, &mut self.ready, buffer));
            }
            if self.is_done {
                return Ok(0);
            }
            if self.left.is_empty() && !self.has_ended {
                self.fill()?;
            }
            let Some(decoder) = &mut self.decoder else {
                return Ok(take(&self.raw, &mut self.left, buffer));
            };
            let raw = &self.raw[self.left.clone()];
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(raw, &mut self.decoded, self.has_ended);
            self.left.start += read;
            self.ready = 0..written;
            if let DecoderResult::Malformed(..) = result {
                let why = format!("the text has bytes that aren't {}", self.encoding.name());
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
            self.is_done = self.has_ended && result == DecoderResult::InputEmpty;
        }
    }
}

/// Copies as much of `from[left]` as fits into `buffer`, advances `left`, and returns the number of bytes copied.
fn take(from: &[u8], left: &mut Range<usize>, buffer: &mut [u8]) -> usize {
    let length = left.len().min(buffer.len());
    buffer[..length].copy_from_slice(&from[left.start..left.start + length]);
    left.start += length;
    length
}

#[cfg(test)]
mod tests {
    use encoding_rs::{GBK, SHIFT_JIS, WINDOWS_1250, WINDOWS_1251, WINDOWS_1252};

    use super::*;

    fn detect(text: &[u8]) -> Result<DetectedEncoding, Error> {
        super::detect(io::Cursor::new(text))
    }

    const WESTERN: &str = "name,city\nZoë Müller,Köln\nJosé García,Cádiz\nFrançois Lefèvre,Orléans\n";

    #[test]
    fn encodings_are_recognised() {
        check("plain", b"id\n1\n", UTF_8, "id\n1\n");
        check("UTF-8", WESTERN.as_bytes(), UTF_8, WESTERN);
        check("marked UTF-8", &[b"\xef\xbb\xbf", WESTERN.as_bytes()].concat(), UTF_8, WESTERN);
        check("marked UTF-16", &units(&format!("\u{feff}{WESTERN}"), u16::to_le_bytes), UTF_16LE, WESTERN);
        check("marked UTF-16BE", &units(&format!("\u{feff}{WESTERN}"), u16::to_be_bytes), UTF_16BE, WESTERN);
        check("UTF-16 without a mark", &units(WESTERN, u16::to_le_bytes), UTF_16LE, WESTERN);
        check("a zero in a text", b"id,name\n1,Ann\0\n2,Bo\n", UTF_8, "id,name\n1,Ann\0\n2,Bo\n");
        for (encoding, text) in [
            (WINDOWS_1252, WESTERN),
            (WINDOWS_1250, "Łukasz Wiśniewski mieszka w Łodzi, a Żaneta Dąbrowska w Gdańsku\n"),
            (WINDOWS_1251, "Анна Иванова живёт в Москве, а Пётр Смирнов в Казани\n"),
            (SHIFT_JIS, "東京都の山田さんはお茶とケーキが好きです\n"),
            (GBK, "北京的李先生喜欢喝茶和吃蛋糕，他每天都去图书馆\n"),
        ] {
            check(encoding.name(), &encoding.encode(text).0, encoding, text);
        }

        #[track_caller]
        fn check(name: &str, bytes: &[u8], encoding: &'static Encoding, text: &str) {
            let found = detect(bytes).unwrap();
            assert_eq!(found.encoding, encoding, "{name}");
            assert_eq!(read(bytes, found).unwrap(), text, "{name}");
        }
    }

    #[test]
    fn only_a_text_that_is_not_unicode_is_read_again_for_a_guess() {
        struct Once<'a>(&'a [u8]);
        impl Read for Once<'_> {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                self.0.read(buffer)
            }
        }
        impl Seek for Once<'_> {
            fn seek(&mut self, _: io::SeekFrom) -> io::Result<u64> {
                Err(io::ErrorKind::NotSeekable.into())
            }
        }
        let text = "x".repeat(3 * CHUNK_BYTES) + "\n" + WESTERN;
        assert_eq!(super::detect(Once(text.as_bytes())).unwrap().encoding, UTF_8);
        let western = WINDOWS_1252.encode(&text).0;
        assert!(matches!(super::detect(Once(&western)), Err(Error::Read(_))));
        assert_eq!(detect(&western).unwrap().encoding, WINDOWS_1252);
    }

    #[test]
    fn a_character_may_span_two_chunks() {
        let text = "ä".repeat(CHUNK_BYTES) + "x" + &"ä".repeat(CHUNK_BYTES);
        assert_eq!(detect(text.as_bytes()).unwrap().encoding, UTF_8);
        let raw = units(&text, u16::to_le_bytes);
        let found = DetectedEncoding::named("utf-16le").unwrap();
        assert_eq!(read(&raw, found).unwrap(), text);
        // Some readers ask for single bytes.
        let mut reader = Utf8::new(raw.as_slice(), found);
        let mut byte = [0];
        let mut bytes = Vec::new();
        while reader.read(&mut byte).unwrap() == 1 {
            bytes.push(byte[0]);
        }
        assert!(bytes == text.as_bytes());
    }

    #[test]
    fn mixed_and_broken_texts_are_named() {
        let mixed = [WESTERN.as_bytes(), b"caf\xe9\n"].concat();
        let why = detect(mixed.as_slice()).unwrap_err().to_string();
        assert!(why.starts_with("line 5 has a character that isn't UTF-8"), "{why}");
        assert!(detect([0xff, 0xfe, 0, 0, b'a', 0, 0, 0].as_slice()).is_err());
        let why = detect(b"PGDMP\x01\x0f\0\x04\xff".as_slice()).unwrap_err().to_string();
        assert!(why.starts_with("this is a dump of PostgreSQL; the program db-to-sqlite"), "{why}");
        let why = detect(b"\x7fELF\x02\x01\x01\0\0\0\0\xf8\xff\0\0\0".as_slice()).unwrap_err().to_string();
        assert_eq!(why, "the file isn't text, and its format isn't known");
        let odd = read(&[b'a', 0, 0x00, 0xd8], DetectedEncoding::named("utf-16le").unwrap()).unwrap_err();
        assert_eq!(odd.to_string(), "the text has bytes that aren't UTF-16LE");
        assert!(DetectedEncoding::named("ebcdic").is_err());
        // A text that is declared as UTF-8 passes unchanged.
        let mut text = Vec::new();
        Utf8::new(b"a\xff".as_slice(), DetectedEncoding::named("utf-8").unwrap()).read_to_end(&mut text).unwrap();
        assert_eq!(text, b"a\xff");
    }

    fn read(bytes: &[u8], found: DetectedEncoding) -> io::Result<String> {
        let mut text = String::new();
        Utf8::new(bytes, found).read_to_string(&mut text)?;
        Ok(text)
    }

    fn units(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }
}

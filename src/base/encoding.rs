//! Turns the bytes of a file into text, with `encoding_rs`. No character is ever replaced: bytes that don't fit the
//! encoding are an error that names their line.
//!
//! A byte-order mark names the encoding. A text without one is UTF-8 if it is valid as that. For any other text,
//! `chardetng` guesses a code page, and the caller has to tell the user about the guess. A text with parts in UTF-8 is
//! refused, because any guess would spoil those.

use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, Read, Seek};

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Decoder, DecoderResult};
pub use encoding_rs::{Encoding, UTF_8};

/// The byte-order mark of UTF-8.
pub const BOM: &[u8] = b"\xef\xbb\xbf";

/// The byte-order mark of UTF-32LE, which begins like that of UTF-16LE.
const UTF_32_BOM: &[u8] = b"\xff\xfe\0\0";

/// Number of bytes that are read at once.
const CHUNK_BYTES: usize = 64 << 10;

/// Number of bytes at the start of a file in which zero bytes show that it isn't text.
const START_BYTES: usize = 1024;

/// Why bytes can't be read as text. No message quotes the file, because it may have secrets.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("unknown encoding '{0}'; examples are utf-8, utf-16le, windows-1252 and shift_jis")]
    Unknown(String),
    #[error("the file isn't text, or it is in UTF-32, or in UTF-16 without a byte-order mark; save a text as UTF-8")]
    NotText,
    #[error("line {line} has a character that isn't UTF-8; retype it, and save the file as UTF-8")]
    NotUtf8 { line: u64 },
    #[error("line {line} isn't UTF-8, but no code page fits the whole file; retype that line, or name the encoding")]
    Mixed { line: u64 },
    #[error(transparent)]
    Read(#[from] io::Error),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DetectedEncoding {
    pub encoding: &'static Encoding,
    /// If the encoding is a guess: the first line with a character that isn't UTF-8.
    pub guessed_from: Option<u64>,
}

impl DetectedEncoding {
    /// Returns the encoding with this name, such as `windows-1252` or `latin1`.
    pub fn named(name: &str) -> Result<DetectedEncoding, Error> {
        let encoding = Encoding::for_label(name.as_bytes()).ok_or_else(|| Error::Unknown(name.into()))?;
        Ok(DetectedEncoding { encoding, guessed_from: None })
    }
}

/// Returns the text of a file of settings or keys. A code page is refused, because a wrong guess would change a
/// password or a path.
pub fn decode(bytes: &[u8]) -> Result<String, Error> {
    match detect(io::Cursor::new(bytes)) {
        Ok(DetectedEncoding { guessed_from: Some(line), .. }) | Err(Error::Mixed { line }) => {
            Err(Error::NotUtf8 { line })
        }
        found => Ok(io::read_to_string(Utf8::new(bytes, found?.encoding))?),
    }
}

/// Reads a text from its start to find out its encoding. A text in a code page is read twice.
pub fn detect(mut text: impl Read + Seek) -> Result<DetectedEncoding, Error> {
    let mut start = Vec::new();
    (&mut text).take(START_BYTES as u64).read_to_end(&mut start)?;
    let encoding = from_start(&start)?;
    if encoding != UTF_8 {
        return Ok(DetectedEncoding { encoding, guessed_from: None });
    }
    let Some(line) = first_invalid_line(start.as_slice().chain(&mut text))? else {
        return Ok(DetectedEncoding { encoding: UTF_8, guessed_from: None });
    };
    if start.starts_with(BOM) {
        return Err(Error::NotUtf8 { line });
    }
    // Nearly any bytes are valid in some code page, so a binary file has to be refused before the guess.
    if start.contains(&0) {
        return Err(Error::NotText);
    }
    text.rewind()?;
    let encoding = guess_code_page(text)?.ok_or(Error::Mixed { line })?;
    Ok(DetectedEncoding { encoding, guessed_from: Some(line) })
}

/// Returns the encoding that the byte-order mark at the `start` of a text names, or UTF-8 if there is none.
pub fn from_start(start: &[u8]) -> Result<&'static Encoding, Error> {
    // Latin letters in UTF-16 are valid UTF-8 too, with a zero byte between each two of them.
    let has_wide_letters = start.windows(3).take(START_BYTES).any(|bytes| matches!(bytes, [0, 1..=255, 0]));
    match Encoding::for_bom(start) {
        Some(_) if start.starts_with(UTF_32_BOM) => Err(Error::NotText),
        Some((encoding, _)) => Ok(encoding),
        None if has_wide_letters => Err(Error::NotText),
        None => Ok(UTF_8),
    }
}

/// Returns the first line of a text that isn't UTF-8, if there is one.
fn first_invalid_line(text: impl Read) -> io::Result<Option<u64>> {
    let mut checked = Utf8::with_decoder(text, Some(UTF_8.new_decoder_without_bom_handling()));
    match io::copy(&mut checked, &mut io::sink()) {
        Ok(_) => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(Some(checked.line)),
        Err(error) => Err(error),
    }
}

/// From the first non-ASCII character on, guessing takes several times as long as loading the text. It is therefore
/// done only for a text that is known not to be Unicode. Returns `None` if no code page fits all of it.
fn guess_code_page(text: impl Read) -> io::Result<Option<&'static Encoding>> {
    let mut text = BufReader::with_capacity(CHUNK_BYTES, text);
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    let (mut has_utf8, mut has_binary) = (false, false);
    loop {
        let chunk = text.fill_buf()?;
        let length = chunk.len();
        detector.feed(chunk, length == 0);
        for field in chunk.split(|byte| b"\n\t,;\"'".contains(byte)).filter(|field| !field.is_ascii()) {
            has_utf8 |= str::from_utf8(field).is_ok();
            has_binary |= field.iter().any(|byte| matches!(byte, 0..=8 | 14..=25));
        }
        if length == 0 {
            let encoding = detector.guess(None, Utf8Detection::Deny);
            // With two bytes for each character, a short field is often valid UTF-8 by chance.
            return Ok((!(has_binary || has_utf8 && encoding.is_single_byte())).then_some(encoding));
        }
        text.consume(length);
    }
}

/// Does the same as [`String::from_utf8_lossy`], but several times as fast for valid text. It is for looking at SQL and
/// at values of the database, which may have any bytes, and not for reading a file.
pub fn lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode_without_bom_handling(bytes).0
}

/// A reader that converts a text to UTF-8, and removes its byte-order mark.
pub struct Utf8<R> {
    text: BufReader<R>,
    /// `None` if the text is UTF-8 already. It isn't validated then, because SQLite's strings may contain any bytes.
    decoder: Option<Decoder>,
    /// The last chunk, and how many of its bytes were read. The buffer is needed because a reader may ask for fewer
    /// bytes than one character has.
    decoded: String,
    taken: usize,
    /// The line that the decoder has reached.
    line: u64,
    is_start: bool,
    /// Whether the decoder has reached the end of the text. It must not be called again after that.
    is_done: bool,
}

impl<R: Read> Utf8<R> {
    pub fn new(text: R, encoding: &'static Encoding) -> Utf8<R> {
        Utf8::with_decoder(text, (encoding != UTF_8).then(|| encoding.new_decoder_with_bom_removal()))
    }

    fn with_decoder(text: R, decoder: Option<Decoder>) -> Utf8<R> {
        let text = BufReader::with_capacity(CHUNK_BYTES, text);
        // The decoder fills the string up to its capacity.
        let decoded = String::with_capacity(if decoder.is_some() { CHUNK_BYTES } else { 0 });
        Utf8 { text, decoder, decoded, taken: 0, line: 1, is_start: true, is_done: false }
    }
}

impl<R: Read> Read for Utf8<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(decoder) = &mut self.decoder else {
            if std::mem::take(&mut self.is_start) && self.text.fill_buf()?.starts_with(BOM) {
                self.text.consume(BOM.len());
            }
            return self.text.read(buffer);
        };
        while self.taken == self.decoded.len() && !self.is_done {
            let chunk = self.text.fill_buf()?;
            self.is_done = chunk.is_empty();
            self.decoded.clear();
            self.taken = 0;
            let (result, length) = decoder.decode_to_string_without_replacement(chunk, &mut self.decoded, self.is_done);
            self.text.consume(length);
            self.line += memchr::memchr_iter(b'\n', self.decoded.as_bytes()).count() as u64;
            if let DecoderResult::Malformed(..) = result {
                let why = format!("line {} has bytes that aren't {}", self.line, decoder.encoding().name());
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
        }
        let mut ready = &self.decoded.as_bytes()[self.taken..];
        let length = ready.read(buffer)?;
        self.taken += length;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::{GBK, SHIFT_JIS, UTF_16BE, UTF_16LE, WINDOWS_1250, WINDOWS_1251, WINDOWS_1252};

    use super::*;

    fn detect(text: &[u8]) -> Result<DetectedEncoding, Error> {
        super::detect(io::Cursor::new(text))
    }

    const WESTERN: &str = "name,city\nZoë Müller,Köln\nJosé García,Cádiz\nFrançois Lefèvre,Orléans\n";

    #[test]
    fn encodings_are_recognised() {
        check("empty", b"", UTF_8, "");
        check("plain", b"id\n1\n", UTF_8, "id\n1\n");
        check("UTF-8", WESTERN.as_bytes(), UTF_8, WESTERN);
        check("marked UTF-8", &[BOM, WESTERN.as_bytes()].concat(), UTF_8, WESTERN);
        check("marked UTF-16", &units(&format!("\u{feff}{WESTERN}"), u16::to_le_bytes), UTF_16LE, WESTERN);
        check("marked UTF-16BE", &units(&format!("\u{feff}{WESTERN}"), u16::to_be_bytes), UTF_16BE, WESTERN);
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
            assert_eq!(detect(bytes).unwrap().encoding, encoding, "{name}");
            assert_eq!(io::read_to_string(Utf8::new(bytes, encoding)).unwrap(), text, "{name}");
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
        assert_eq!(detect(&western).unwrap(), DetectedEncoding { encoding: WINDOWS_1252, guessed_from: Some(3) });
    }

    #[test]
    fn a_text_that_is_partly_utf8_gets_no_guess() {
        for (text, want) in [
            (b"Zo\xc3\xab\ncaf\xe9\n".as_slice(), 2),
            (b"caf\xe9\nZo\xc3\xab\n", 1),
            (b"[{\"a\":\"Zo\xc3\xab\"},{\"a\":\"caf\xe9\"}]", 1),
            (&["東京都の山田さん,Анна Иванова\n".as_bytes(), b"caf\xe9\n"].concat(), 2),
            (b"a\n\x01\xfc", 2),
        ] {
            assert!(matches!(detect(text), Err(Error::Mixed { line }) if line == want), "{}", text.escape_ascii());
        }
    }

    #[test]
    fn a_character_may_span_two_chunks() {
        let text = "ä".repeat(CHUNK_BYTES) + "x" + &"ä".repeat(CHUNK_BYTES);
        assert_eq!(detect(text.as_bytes()).unwrap().encoding, UTF_8);
        let raw = units(&text, u16::to_le_bytes);
        // Some readers ask for single bytes.
        let mut reader = Utf8::new(raw.as_slice(), UTF_16LE);
        let mut byte = [0];
        let mut bytes = Vec::new();
        while reader.read(&mut byte).unwrap() == 1 {
            bytes.push(byte[0]);
        }
        assert!(bytes == text.as_bytes());
    }

    #[test]
    fn no_character_is_replaced() {
        check(&units("\u{feff}Zoë", u16::to_le_bytes), "Zoë");
        check(b"a\nZo\xeb", "line 2 has a character that isn't UTF-8");
        check(&[BOM, WESTERN.as_bytes(), b"caf\xe9\n"].concat(), "line 5 has a character that isn't UTF-8");
        check(b"\xff\xfe\n\0\0\xd8", "line 2 has bytes that aren't UTF-16LE");
        check(&units("id,name", u16::to_le_bytes), "the file isn't text");
        check(b"\xff\xfe\0\0a\0\0\0", "the file isn't text");
        check(b"\x7fELF\x02\x01\x01\0\0\0\0\xf8\xff\0\0\0", "the file isn't text");
        assert!(DetectedEncoding::named("ebcdic").is_err());
        // A text that is declared as UTF-8 passes unchanged.
        let mut text = Vec::new();
        Utf8::new(b"a\xff".as_slice(), UTF_8).read_to_end(&mut text).unwrap();
        assert_eq!(text, b"a\xff");

        #[track_caller]
        fn check(bytes: &[u8], want: &str) {
            let got = decode(bytes).unwrap_or_else(|error| error.to_string());
            assert!(got.starts_with(want), "{got}");
        }
    }

    fn units(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }
}

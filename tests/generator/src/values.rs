//! Values as SQL expressions: ordinary ones, and those at the edges of each type.

use crate::random::Random;
use crate::{Encoding, literal};

/// What searches look for.
pub const WORDS: &[&str] = &["apple", "banana", "cherry", "running", "Grüße", "東京"];

const INTEGERS: &[&str] = &["0", "-1", "2147483648", "9007199254740993", "9223372036854775807", "-9223372036854775808"];

const REALS: &[&str] = &[
    "0.0",
    "-0.0",
    "1.0",
    "0.1",
    "0.1 + 0.2",
    "1e15",
    "9e999",
    "-9e999",
    "5e-324",
    "2.2250738585072014e-308",
    "1.797693134862315e308",
];

const TEXTS: &[&str] = &[
    "''",
    "'a'",
    "'A'",
    "'a  '",
    "'it''s'",
    "'NULL'",
    "'é😀'",
    r"'\0\r\b\\'",
    "'x''); DROP TABLE t; --'",
    "'one\nCOMMIT;\n.quit\ngo\n/\n'",
    "char(0)",
    "char(13)",
    "char(13, 10)",
    "char(9, 26, 27, 127, 160)",
    "char(65279)",
];

/// Bytes of strings that are invalid in their encoding, or that SQLite changes when it converts them to the other
/// encoding.
const RAW_UTF8: &[&str] = &["4DFC6C6C6572", "FF", "C328", "EDA080", "C080", "E282", "EFBFBF", "FF00270D0A"];
const RAW_UTF16: &[&[u16]] = &[&[0xd800], &[0xdc00, 0x41], &[0x41, 0xd83d, 0x42], &[0xffff], &[0x41, 0xfffe]];

pub fn any(random: &mut Random, encoding: Encoding) -> String {
    match random.below(4) {
        0 => integer(random),
        1 => real(random),
        2 => text(random, encoding),
        _ => blob(random),
    }
}

pub fn integer(random: &mut Random) -> String {
    if random.percent(20) { random.one(INTEGERS).into() } else { random.below(50).to_string() }
}

/// Returns a rowid. It is never the highest possible one, after which SQLite chooses rowids at random.
pub fn rowid(random: &mut Random) -> String {
    match random.below(10) {
        0 => random.one(&["0", "-1", "-7", "-9223372036854775807", "1099511627776"]).into(),
        _ => random.below(60).to_string(),
    }
}

pub fn real(random: &mut Random) -> String {
    let real = f64::from_bits(random.bits());
    match random.below(3) {
        0 if real.is_finite() => format!("{real:e}"),
        1 => format!("{}.{:02}", random.below(1000), random.below(100)),
        _ => random.one(REALS).into(),
    }
}

pub fn text(random: &mut Random, encoding: Encoding) -> String {
    match random.below(10) {
        0 | 1 => {
            let hex = |units: &[u16], order: fn(u16) -> u16| {
                units.iter().map(|unit| format!("{:04X}", order(*unit))).collect()
            };
            let digits: String = match encoding {
                Encoding::Utf8 => random.one(RAW_UTF8).into(),
                Encoding::Utf16Le => hex(random.one(RAW_UTF16), u16::swap_bytes),
                Encoding::Utf16Be => hex(random.one(RAW_UTF16), |unit| unit),
            };
            format!("CAST(X'{digits}' AS TEXT)")
        }
        2 => words(random),
        // These strings are never concatenated with others, because versions of SQLite disagree on whether digits
        // before a zero byte are a number.
        3 => random.one(&["'007'", "' 12'", "'1.50'", "'0x10'"]).into(),
        // This string needs several pages, and has more line breaks than SQLite's limit on the depth of an expression.
        4 if random.percent(20) => "replace(printf('%.1500c', 'x'), 'x', 'line' || char(13, 10))".into(),
        _ => (0..=random.below(3)).map(|_| random.one(TEXTS)).collect::<Vec<_>>().join(" || "),
    }
}

pub fn words(random: &mut Random) -> String {
    literal(&(0..=random.below(4)).map(|_| random.one(WORDS)).collect::<Vec<_>>().join(" "))
}

pub fn blob(random: &mut Random) -> String {
    if random.percent(5) {
        return format!("zeroblob({})", random.below(10_000));
    }
    format!("X'{}'", (0..random.below(6)).map(|_| format!("{:02x}", random.below(256))).collect::<String>())
}

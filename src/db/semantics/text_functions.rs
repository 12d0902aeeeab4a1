//! Replacements for SQLite's `instr()`, `replace()` and `trim()`. They return the same results, but take time linear in
//! the length of their arguments.
//!
//! SQLite's own functions take quadratic time, because they compare the whole pattern at each character of the string.
//! With a pattern of a megabyte this takes minutes, on every node. It happens inside a single VM step, so no limit on
//! steps can stop it.
//!
//! Source: SQLite `func.c`: `instrFunc`, `replaceFunc`, `trimFunc`; 3.54.1.

use std::collections::BTreeSet;
use std::ffi::{CStr, c_int, c_void};

use memchr::memmem;
use rusqlite::{Connection, ffi};

use super::budget;
use super::determinism::LENGTH_MAX;
use crate::SqlError;

type Function = unsafe extern "C" fn(*mut ffi::sqlite3_context, c_int, *mut *mut ffi::sqlite3_value);

/// Like SQLite's own functions, these can be used in indexes, CHECKs and generated columns.
pub(super) const FLAGS: c_int = ffi::SQLITE_UTF8 | ffi::SQLITE_DETERMINISTIC | ffi::SQLITE_INNOCUOUS;

const LEFT: usize = 1;
const RIGHT: usize = 2;

/// Replaces SQLite's own functions on `connection`.
pub(crate) fn install(connection: &Connection) -> Result<(), SqlError> {
    // SQLite's own trim() with one argument already takes linear time.
    let functions: [(&CStr, c_int, usize, Function); 5] = [
        (c"instr", 2, 0, instr),
        (c"replace", 3, 0, replace),
        (c"ltrim", 2, LEFT, trim),
        (c"rtrim", 2, RIGHT, trim),
        (c"trim", 2, LEFT | RIGHT, trim),
    ];
    for (name, arguments, sides, function) in functions {
        // SAFETY: the connection is open, and the name ends with a zero byte. The user data is a number that is never
        // used as a pointer.
        unsafe {
            let db = connection.handle();
            let data = std::ptr::without_provenance_mut::<c_void>(sides);
            let function = Some(function);
            let code =
                ffi::sqlite3_create_function_v2(db, name.as_ptr(), arguments, FLAGS, data, function, None, None, None);
            if code != ffi::SQLITE_OK {
                return Err(SqlError::of(db, code));
            }
        }
    }
    Ok(())
}

/// Returns a value as text. `None`: the value is NULL, or there is no memory for the text.
///
/// # Safety
/// `value` must be valid, and its type must not be read after this call. The text is valid until the value is used in
/// another way.
unsafe fn text<'a>(value: *mut ffi::sqlite3_value) -> Option<&'a [u8]> {
    // SAFETY: the caller guarantees that `value` is valid. The length is read after the text, because the conversion to
    // text can change it.
    unsafe {
        let start = ffi::sqlite3_value_text(value);
        let length = ffi::sqlite3_value_bytes(value) as usize;
        (!start.is_null()).then(|| std::slice::from_raw_parts(start, length))
    }
}

unsafe extern "C" fn instr(context: *mut ffi::sqlite3_context, _count: c_int, arguments: *mut *mut ffi::sqlite3_value) {
    // SAFETY: SQLite passes two values, which are valid during the call. Copies are freed after their last use.
    unsafe {
        let text_in = *arguments;
        let pattern = *arguments.add(1);
        let types = (ffi::sqlite3_value_type(text_in), ffi::sqlite3_value_type(pattern));
        match types {
            (ffi::SQLITE_NULL, _) | (_, ffi::SQLITE_NULL) => {}
            // The other functions are charged to the budget through the memory of their results. `instr()` allocates
            // nothing, so the length of the searched string is charged here.
            _ if !budget::allows(ffi::sqlite3_value_bytes(text_in)) => ffi::sqlite3_result_error_nomem(context),
            _ if ffi::sqlite3_value_bytes(pattern) == 0 => ffi::sqlite3_result_int(context, 1),
            (ffi::SQLITE_BLOB, ffi::SQLITE_BLOB) => {
                let bytes = |value| match ffi::sqlite3_value_bytes(value) as usize {
                    0 => &[],
                    length => std::slice::from_raw_parts(ffi::sqlite3_value_blob(value).cast::<u8>(), length),
                };
                let found = memmem::find(bytes(text_in), bytes(pattern));
                ffi::sqlite3_result_int(context, found.map_or(0, |at| at as c_int + 1));
            }
            (ffi::SQLITE_BLOB, _) | (_, ffi::SQLITE_BLOB) => {
                // Reading a blob as text would convert the value in place, and other users of the value would see text
                // too. The conversion is therefore done on copies.
                let copies = [text_in, pattern].map(|value| ffi::sqlite3_value_dup(value));
                answer_position(context, copies);
                copies.into_iter().for_each(|copy| ffi::sqlite3_value_free(copy));
            }
            _ => answer_position(context, [text_in, pattern]),
        }
    }
}

/// Returns the position of the second value in the first one as the function's result.
///
/// # Safety
/// As for [`text`], but the values may be NULL pointers.
unsafe fn answer_position(context: *mut ffi::sqlite3_context, values: [*mut ffi::sqlite3_value; 2]) {
    // SAFETY: the caller guarantees the same as for `text`.
    unsafe {
        match values.map(|value| text(value)) {
            [Some(text), Some(pattern)] => ffi::sqlite3_result_int(context, position(text, pattern) as c_int),
            _ => ffi::sqlite3_result_error_nomem(context),
        }
    }
}

/// Returns the number of the character at which `pattern` begins in `text`, from 1. 0: `text` doesn't contain
/// `pattern`.
fn position(text: &[u8], pattern: &[u8]) -> usize {
    let found = match pattern.first() {
        // Quirk: in a UTF-16 database, a blob of one byte becomes an empty text, which SQLite finds at the end of the
        // text.
        None => memchr::memchr(0, text).or(Some(text.len())),
        // No character begins with this byte, so the pattern can only match at the start of the text, where SQLite
        // always compares.
        Some(byte) if is_continuation(*byte) => text.starts_with(pattern).then_some(0),
        Some(_) => memmem::find(text, pattern),
    };
    match found {
        None => 0,
        Some(0) => 1,
        Some(at) => 2 + text[1..at].iter().filter(|byte| !is_continuation(**byte)).count(),
    }
}

fn is_continuation(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

unsafe extern "C" fn replace(
    context: *mut ffi::sqlite3_context,
    _count: c_int,
    arguments: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: SQLite passes three values, which are valid during the call. The result is written within its length, and
    // then belongs to SQLite.
    unsafe {
        let (Some(text_in), Some(pattern)) = (text(*arguments), text(*arguments.add(1))) else { return };
        // SQLite treats a pattern that begins with a zero byte as empty.
        if pattern.first().is_none_or(|first| *first == 0) {
            return answer(context, text_in);
        }
        let Some(replacement) = text(*arguments.add(2)) else { return };
        let finder = memmem::Finder::new(pattern);
        let matches = finder.find_iter(text_in).count();
        let length = text_in.len() - matches * pattern.len() + matches * replacement.len();
        if length.max(text_in.len() + 1) > LENGTH_MAX as usize {
            return ffi::sqlite3_result_error_toobig(context);
        }
        if matches == 0 {
            return answer(context, text_in);
        }
        let out = ffi::sqlite3_malloc64(length.max(1) as u64).cast::<u8>();
        if out.is_null() {
            return ffi::sqlite3_result_error_nomem(context);
        }
        let mut written = 0;
        let mut taken = 0;
        let mut put = |bytes: &[u8]| {
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), out.add(written), bytes.len());
            written += bytes.len();
        };
        for at in finder.find_iter(text_in) {
            put(&text_in[taken..at]);
            put(replacement);
            taken = at + pattern.len();
        }
        put(&text_in[taken..]);
        assert_eq!(written, length, "the second search must find the same matches");
        let free = Some(ffi::sqlite3_free as unsafe extern "C" fn(*mut c_void));
        ffi::sqlite3_result_text(context, out.cast(), length as c_int, free);
    }
}

unsafe extern "C" fn trim(context: *mut ffi::sqlite3_context, _count: c_int, arguments: *mut *mut ffi::sqlite3_value) {
    // SAFETY: SQLite passes two values, which are valid during the call. The user data is a number (`LEFT`, `RIGHT` or
    // both) and is never used as a pointer.
    unsafe {
        let (Some(text_in), Some(characters)) = (text(*arguments), text(*arguments.add(1))) else { return };
        let set = Characters::new(characters);
        let sides = ffi::sqlite3_user_data(context).addr();
        let mut rest = text_in;
        if sides & LEFT != 0 {
            rest = set.trim_start(rest);
        }
        if sides & RIGHT != 0 {
            rest = set.trim_end(rest);
        }
        answer(context, rest);
    }
}

/// Returns `text` as the function's result.
///
/// # Safety
/// `context` must belong to the running function.
unsafe fn answer(context: *mut ffi::sqlite3_context, text: &[u8]) {
    // SAFETY: the caller guarantees that `context` is valid; SQLite copies the text.
    unsafe { ffi::sqlite3_result_text(context, text.as_ptr().cast(), text.len() as c_int, ffi::SQLITE_TRANSIENT()) }
}

/// The set of characters that `trim()` removes. If the argument isn't valid UTF-8, one character can be a prefix of
/// another. If both match, the character that comes first in the argument is used.
struct Characters<'a> {
    text: &'a [u8],
    /// Where each distinct character first occurs in `text`, sorted by the character. Only offsets are stored, because
    /// there may be millions of characters.
    places: Vec<Place>,
    /// The lengths of the characters, sorted.
    lengths: Vec<usize>,
}

/// Start and end offset of a character. The end is stored because a character that isn't valid UTF-8 can have any
/// length, and finding its end again for each comparison would be slow.
type Place = (u32, u32);

fn character_at(text: &[u8], (start, end): Place) -> &[u8] {
    &text[start as usize..end as usize]
}

impl<'a> Characters<'a> {
    fn new(text: &'a [u8]) -> Self {
        let text = &text[..memchr::memchr(0, text).unwrap_or(text.len())];
        let tidy = |places: &mut Vec<Place>| {
            places.sort_unstable_by_key(|&place| (character_at(text, place), place));
            places.dedup_by_key(|place| character_at(text, *place));
        };
        let mut places = Vec::new();
        let mut lengths = BTreeSet::new();
        // The first `sorted` items of `places` are sorted and distinct. A character that is found among them isn't
        // added again.
        let mut start = 0;
        let mut sorted = 0;
        while start < text.len() {
            let end = start + length_of_first(&text[start..]);
            if places[..sorted].binary_search_by_key(&&text[start..end], |&place| character_at(text, place)).is_err() {
                places.push((start as u32, end as u32));
                lengths.insert(end - start);
                if places.len() > 2 * sorted {
                    tidy(&mut places);
                    sorted = places.len();
                }
            }
            start = end;
        }
        tidy(&mut places);
        Self { text, places, lengths: lengths.into_iter().collect() }
    }

    /// Returns the position of a character in the argument. `None`: it isn't removed.
    fn find(&self, character: &[u8]) -> Option<u32> {
        self.lengths.binary_search(&character.len()).ok()?;
        let at = self.places.binary_search_by_key(&character, |&place| character_at(self.text, place)).ok()?;
        Some(self.places[at].0)
    }

    fn trim_start<'t>(&self, mut text: &'t [u8]) -> &'t [u8] {
        while !text.is_empty() {
            let longest = length_of_first(text);
            let fitting = self.lengths.iter().take_while(|length| **length <= longest);
            let found = fitting.filter_map(|&length| Some((self.find(&text[..length])?, length))).min();
            let Some((_, length)) = found else { break };
            text = &text[length..];
        }
        text
    }

    fn trim_end<'t>(&self, mut text: &'t [u8]) -> &'t [u8] {
        // Start of the last character.
        let mut start = usize::MAX;
        while let Some(last) = text.len().checked_sub(1) {
            if start > last {
                start = text.iter().rposition(|byte| !is_continuation(*byte)).unwrap_or(0);
            }
            let found = [start, last].into_iter().filter_map(|at| Some((self.find(&text[at..])?, at))).min();
            let Some((_, at)) = found else { break };
            text = &text[..at];
        }
        text
    }
}

/// Returns the length in bytes of the first character of `text`, as SQLite counts it. `text` must not be empty.
fn length_of_first(text: &[u8]) -> usize {
    match text[0] {
        0xc0.. => 1 + text[1..].iter().take_while(|byte| is_continuation(**byte)).count(),
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use rusqlite::types::Value;

    use super::*;

    fn connection(encoding: &str) -> Connection {
        crate::testing::initialize();
        let connection = Connection::open_in_memory().unwrap();
        connection.execute_batch(&format!("PRAGMA encoding='{encoding}'; CREATE TABLE t(x)")).unwrap();
        connection
    }

    fn argument() -> impl Strategy<Value = (Value, bool)> {
        let bytes = proptest::collection::vec(proptest::sample::select(&b"aaab \0\x80\x81\xa9\xc3\xc3\xe2"[..]), 0..12);
        prop_oneof![
            1 => Just((Value::Null, false)),
            1 => (-200..200_i64).prop_map(|integer| (Value::Integer(integer), false)),
            1 => (-20..20_i64).prop_map(|n| (Value::Real(n as f64 / 8.0), false)),
            // A blob, or a text that may not be UTF-8.
            9 => (bytes, proptest::bool::weighted(0.8)).prop_map(|(bytes, is_text)| (Value::Blob(bytes), is_text)),
        ]
    }

    /// Memory must not grow with repeated characters, because a failed allocation outside of SQLite crashes the
    /// process.
    #[test]
    fn repeated_characters_take_no_memory() {
        let text = "abé€".repeat(100_000);
        let characters = Characters::new(text.as_bytes());
        assert_eq!(characters.places, [(0, 1), (1, 2), (2, 4), (4, 7)]);
        assert!(characters.places.capacity() < 16);
    }

    /// If each search read the long character again, this would take many minutes.
    #[test]
    fn a_long_character_does_not_slow_down_the_search_for_others() {
        let short = vec![b'a'; 1 << 20];
        let argument = [&[0xc3][..], &vec![0x80; 1 << 20], &short].concat();
        assert_eq!(Characters::new(&argument).trim_start(&short), b"");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4000))]
        #[test]
        fn results_are_those_of_sqlite(arguments in [argument(), argument(), argument()]) {
            thread_local! {
                static CONNECTIONS: Vec<[Connection; 2]> = ["UTF-8", "UTF-16le"].map(|encoding| {
                    let ours = connection(encoding);
                    install(&ours).unwrap();
                    [connection(encoding), ours]
                }).into();
            }
            let sql = |n: usize| if arguments[n].1 { format!("CAST(?{} AS TEXT)", n + 1) } else { format!("?{}", n + 1) };
            let a = sql(0);
            let b = sql(1);
            let c = sql(2);
            for call in [
                format!("instr({a}, {b})"),
                format!("replace({a}, {b}, {c})"),
                format!("ltrim({a}, {b})"),
                format!("rtrim({a}, {b})"),
                format!("trim({a}, {b})"),
            ] {
                let sql = format!("SELECT typeof({call}), CAST({call} AS BLOB), ?1, ?2, ?3");
                CONNECTIONS.with(|connections| {
                    for connections in connections {
                        let [want, got] = connections.each_ref().map(|connection| {
                            let values = arguments.each_ref().map(|(value, _)| value);
                            let row = |row: &rusqlite::Row<'_>| Ok((row.get::<_, String>(0)?, row.get::<_, Value>(1)?));
                            connection.query_row(&sql, values, row).unwrap()
                        });
                        prop_assert_eq!(got, want, "{}", call);
                    }
                    Ok(())
                })?;
            }
        }
    }

    #[test]
    fn they_are_legal_where_sqlites_own_are() {
        let connection = connection("UTF-8");
        install(&connection).unwrap();
        let sql = "CREATE TABLE u(a, b AS (replace(a, 'x', 'y')), CHECK (instr(a, 'z') = 0));
                   CREATE INDEX i ON u(trim(a, 'x')); INSERT INTO u(a) VALUES ('xax')";
        connection.execute_batch(sql).unwrap();
        let found: String =
            connection.query_row("SELECT b FROM u WHERE trim(a, 'x') = 'a'", [], |row| row.get(0)).unwrap();
        assert_eq!(found, "yay");
    }

    /// Returns the processor time that this thread has used. Unlike the time on a clock, it doesn't grow while other
    /// processes keep the machine busy.
    fn thread_time() -> Duration {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` is a valid place for the result.
        assert_eq!(unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) }, 0);
        Duration::new(time.tv_sec.try_into().unwrap(), time.tv_nsec.try_into().unwrap())
    }

    /// With SQLite's own functions, each of these calls takes minutes.
    #[test]
    fn long_patterns_take_no_time() {
        let connection = connection("UTF-8");
        install(&connection).unwrap();
        let text = "a".repeat(8 << 20);
        let half = "a".repeat(4 << 20);
        let all: String = (0x4e00..0x9e00).map(|c| char::from_u32(c).unwrap()).collect::<String>().repeat(20);
        let began = thread_time();
        for (sql, pattern) in [
            ("SELECT instr(?1, ?2 || 'b')", &half),
            ("SELECT length(replace(?1, ?2 || 'b', 'c'))", &half),
            ("SELECT length(trim(?1, ?2 || 'a'))", &all),
        ] {
            let _: i64 = connection.query_row(sql, [&text, pattern], |row| row.get(0)).unwrap();
        }
        let used = thread_time() - began;
        assert!(used.as_secs() < 30, "{used:?}");
    }
}

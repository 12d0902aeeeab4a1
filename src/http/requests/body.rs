//! Parses request bodies: SQL statements with their parameters.
//!
//! The brackets in a valid body are nested at most four levels deep: the list of statements, a statement with
//! parameters, an object of named parameters, and a blob as a list of bytes. Deeper nesting is refused, so no body can
//! overflow the stack.
//!
//! JSON is read token by token, and the first wrong token decides the error, as in rqlite (Go's `json.Decoder.Token`).
//! Malformed JSON after that token therefore doesn't matter. Only white space may follow the array. The way in which a
//! number is written decides its type: `1` is an integer, `1.0` and `1e3` are not.

use std::{borrow::Cow, collections::BTreeMap};

use jiter::{Jiter, JiterError, Peek};
use memchr::memchr_iter;

use rqlite_base::sql::{Class, classify};
use rqlite_db::command::{Parameter, Statement, Statements, Value};

/// Why a body is refused. The client gets a plain 400 with this text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("invalid JSON body")]
    InvalidJson,
    #[error("invalid request")]
    InvalidRequest,
    /// A body that was probably typed by hand.
    #[error(r#"{0}; send an array of statements, as in ["SELECT 1"] or [["SELECT ?", 1]]"#)]
    WrongForm(Box<Error>),
    #[error("no statements")]
    NoStatements,
    /// Contains a number as the client wrote it, or the name of the Go type for a JSON value.
    #[error("unsupported type {0}")]
    UnsupportedType(String),
    #[error("invalid number {0}")]
    InvalidNumber(String),
    /// A statement has more parameters than SQLite allows. The text is SQLite's.
    #[error("too many SQL variables")]
    TooManyParameters,
}

/// Maximum number of parameters that SQLite allows in a statement.
const PARAMETERS_MAX: usize = 32_766;

/// Whether a body with this Content-Type is SQL text, which counts as one statement. The comparison is case-sensitive.
///
/// Only `/db/execute` (without `queue`) and `/db/query` accept SQL text; all other endpoints parse every body as JSON.
pub(crate) fn is_text(content_type: &[u8]) -> bool {
    content_type.starts_with(b"text/plain")
}

/// Adds the right form to an `error` about a body that is no array. Clients that name a Content-Type get rqlite's exact
/// message, unless they call SQL text JSON.
pub(crate) fn with_advice(error: Error, content_type: &[u8], body: &[u8]) -> Error {
    let body = body.trim_ascii_start();
    let is_by_hand = content_type.is_empty() || content_type == b"application/x-www-form-urlencoded";
    let beginning = String::from_utf8_lossy(&body[..body.len().min(256)]);
    let is_sql = !matches!(classify(&beginning), Class::Empty | Class::Other);
    let needs_advice = is_sql && !is_text(&content_type.to_ascii_lowercase()) || is_by_hand && body.starts_with(b"{");
    if needs_advice { Error::WrongForm(error.into()) } else { error }
}

/// Returns how many bytes the parser needs for copies of `body`. The parser makes copies only if the body isn't valid
/// UTF-8, or contains `\u` escapes of UTF-16 surrogates.
pub(crate) fn copied_bytes(body: &[u8]) -> usize {
    // Each invalid byte is replaced by U+FFFD, which takes three bytes, and there may be two copies.
    if std::str::from_utf8(body).is_err() {
        return 6 * body.len();
    }
    if has_surrogates(body) { body.len() } else { 0 }
}

/// Parses an SQL text body, which is one statement. Bytes that aren't valid UTF-8 become U+FFFD.
pub fn parse_text(body: &[u8]) -> Statements {
    vec![Statement { sql: valid_utf8(body).into_owned(), parameters: Vec::new() }].into()
}

/// Parses a JSON body, such as `["SQL", ["SQL", 1, {"name": 2}]]`.
///
/// `admit` is called with the statements parsed so far, at regular intervals and once at the end. It can stop the
/// parsing by returning an error.
///
/// Shape: one statement per item of the array, including empty ones (`""`). `null` counts as `[]`.
/// Errors: the error of the first wrong token, or of `admit`.
/// Source: rqlite `http/request_parser.go` `ParseRequest`; v10, df4edc42.
pub fn parse_json<E: From<Error>>(
    body: &[u8],
    mut admit: impl FnMut(&Statements) -> Result<(), E>,
) -> Result<Statements, E> {
    let text = valid_utf8(body);
    let text = paired_surrogates(&text);
    let mut json = Jiter::new(text.as_bytes());

    let mut next = match json.peek().map_err(Error::from)? {
        Peek::Array => json.known_array().map_err(Error::from)?,
        Peek::Null => json.known_null().map(|()| None).map_err(Error::from)?,
        other => return Err(unexpected(&mut json, other, Error::InvalidRequest).into()),
    };
    let mut statements = Statements::with_capacity(body.len());
    while let Some(peek) = next {
        statements.push(&statement(&mut json, peek)?);
        if statements.len().is_multiple_of(ADMIT_INTERVAL) {
            admit(&statements)?;
        }
        next = json.array_step().map_err(Error::from)?;
    }
    json.finish().map_err(|_| Error::InvalidRequest)?;
    if statements.is_empty() {
        return Err(Error::NoStatements.into());
    }
    admit(&statements)?;
    Ok(statements)
}

/// Number of statements after which [`parse_json`] calls `admit` again.
const ADMIT_INTERVAL: usize = 256;

fn statement(json: &mut Jiter, peek: Peek) -> Result<Statement, Error> {
    match peek {
        Peek::String => return Ok(Statement { sql: json.known_str()?.to_string(), parameters: Vec::new() }),
        Peek::Array => {}
        other => return Err(unexpected(json, other, Error::InvalidRequest)),
    }

    let sql = match json.known_array()? {
        None => return Err(Error::InvalidRequest),
        Some(Peek::String) => json.known_str()?.to_string(),
        Some(other) => return Err(unexpected(json, other, Error::InvalidRequest)),
    };
    let mut parameters = Vec::new();
    while let Some(peek) = json.array_step()? {
        if peek == Peek::Object {
            parameters.extend(named_parameters(json)?);
        } else {
            parameters.push(parameter(json, peek)?);
        }
        if parameters.len() > PARAMETERS_MAX {
            return Err(Error::TooManyParameters);
        }
    }
    Ok(Statement { sql, parameters })
}

/// Parses an object in which each key is the name of a parameter. If a key is repeated, the last value wins. The
/// parameters are sorted by name; in rqlite their order is random.
fn named_parameters(json: &mut Jiter) -> Result<impl Iterator<Item = Parameter> + use<>, Error> {
    let mut named = BTreeMap::new();
    let mut key = json.known_object()?.map(str::to_string);
    while let Some(name) = key {
        let peek = json.peek()?;
        named.insert(name, parameter(json, peek)?);
        if named.len() > PARAMETERS_MAX {
            return Err(Error::TooManyParameters);
        }
        key = json.next_key()?.map(str::to_string);
    }
    Ok(named.into_iter().map(|(name, parameter)| Parameter { name, ..parameter }))
}

/// Parses a parameter, without a name.
fn parameter(json: &mut Jiter, peek: Peek) -> Result<Parameter, Error> {
    let value = value(json, peek)?;
    let is_spelled = peek == Peek::String && matches!(value, Some(Value::Blob(_)));
    Ok(Parameter { name: String::new(), value, is_spelled })
}

/// Parses the value of a parameter; `None` is NULL.
fn value(json: &mut Jiter, peek: Peek) -> Result<Option<Value>, Error> {
    Ok(Some(match peek {
        Peek::Null => {
            json.known_null()?;
            return Ok(None);
        }
        Peek::True | Peek::False => Value::Integer(json.known_bool(peek)?.into()),
        Peek::String => string(json.known_str()?),
        Peek::Array => Value::Blob(bytes(json)?.into()),
        Peek::Object => return Err(Error::UnsupportedType(type_of(peek).to_string())),
        _ => number(digits(json, peek)?)?,
    }))
}

fn number(text: &str) -> Result<Value, Error> {
    if let Ok(integer) = text.parse() {
        return Ok(Value::Integer(integer));
    }
    match text.parse::<f64>() {
        Ok(real) if real.is_finite() => Ok(Value::Real(real)),
        _ => Err(Error::InvalidNumber(text.to_string())),
    }
}

/// Returns a blob if the string is an SQL blob literal such as `x'00ff'`, and otherwise a text value.
fn string(text: &str) -> Value {
    blob_literal(text.trim()).map_or_else(|| Value::Text(text.to_string()), |blob| Value::Blob(blob.into()))
}

fn blob_literal(text: &str) -> Option<Vec<u8>> {
    let digits = text.strip_prefix(['x', 'X'])?.strip_prefix('\'')?.strip_suffix('\'')?.as_bytes();
    if !digits.len().is_multiple_of(2) {
        return None;
    }
    let digit = |byte: u8| char::from(byte).to_digit(16);
    digits.chunks(2).map(|pair| Some((digit(pair[0])? << 4 | digit(pair[1])?) as u8)).collect()
}

/// Parses an array of numbers from 0 to 255, which stands for a blob.
fn bytes(json: &mut Jiter) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let mut next = json.known_array()?;
    while let Some(peek) = next {
        if !peek.is_num() {
            return Err(unexpected(json, peek, Error::UnsupportedType(type_of(peek).to_string())));
        }
        let text = digits(json, peek)?;
        // Parsed as i64 first, since rqlite accepts `-0` as a byte.
        let byte = text.parse::<i64>().ok().and_then(|integer| u8::try_from(integer).ok());
        bytes.push(byte.ok_or_else(|| Error::UnsupportedType(text.to_string()))?);
        next = json.array_step()?;
    }
    Ok(bytes)
}

/// Returns a number as the client wrote it.
fn digits<'a>(json: &'a mut Jiter, peek: Peek) -> Result<&'a str, Error> {
    std::str::from_utf8(json.known_number_bytes(peek)?).map_err(|_| Error::InvalidJson)
}

/// Returns the error for a token that isn't allowed at this place: `error`, or [`Error::InvalidJson`] if the token
/// itself is malformed.
fn unexpected(json: &mut Jiter, peek: Peek, error: Error) -> Error {
    let token = match peek {
        Peek::Array | Peek::Object => return error,
        Peek::Null => json.known_null(),
        Peek::True | Peek::False => json.known_bool(peek).map(drop),
        Peek::String => json.known_str().map(drop),
        _ => json.known_number_bytes(peek).map(drop),
    };
    token.map_or(Error::InvalidJson, |()| error)
}

/// Returns the name of the Go type into which a JSON value is decoded.
fn type_of(peek: Peek) -> &'static str {
    match peek {
        Peek::Null => "<nil>",
        Peek::True | Peek::False => "bool",
        Peek::String => "string",
        Peek::Array => "[]interface {}",
        _ => "map[string]interface {}",
    }
}

/// Replaces each byte that isn't part of valid UTF-8 by U+FFFD, as Go does. Rust's lossy conversion would replace
/// several bytes by a single U+FFFD.
fn valid_utf8(body: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(body) {
        return text.into();
    }
    let mut text = String::with_capacity(body.len() + 16);
    for chunk in body.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text.into()
}

fn has_surrogates(text: &[u8]) -> bool {
    memchr_iter(b'\\', text).any(|at| matches!(text[at + 1..], [b'u', b'd' | b'D', ..]))
}

/// Replaces escapes of unpaired surrogates by `\ufffd`, as Go does. The JSON parser would refuse them.
pub(crate) fn paired_surrogates(text: &str) -> Cow<'_, str> {
    if !has_surrogates(text.as_bytes()) {
        return text.into();
    }
    let mut paired = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('\\') {
        paired.push_str(&rest[..at]);
        rest = &rest[at..];
        let (kept, length) = match (escaped_unit(rest), rest.get(6..).and_then(escaped_unit)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => (&rest[..12], 12),
            (Some(0xd800..=0xdfff), _) => ("\\ufffd", 6),
            // Skip the character after the backslash too: it may be another backslash.
            _ => {
                let length = 1 + rest[1..].chars().next().map_or(0, char::len_utf8);
                (&rest[..length], length)
            }
        };
        paired.push_str(kept);
        rest = &rest[length..];
    }
    paired.push_str(rest);
    paired.into()
}

/// Returns the UTF-16 code unit if the text begins with an escape `\uXXXX`.
fn escaped_unit(text: &str) -> Option<u16> {
    let digits = text.strip_prefix("\\u")?.get(..4)?;
    if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    u16::from_str_radix(digits, 16).ok()
}

impl From<JiterError> for Error {
    fn from(_: JiterError) -> Self {
        Error::InvalidJson
    }
}

impl From<jiter::JsonError> for Error {
    fn from(_: jiter::JsonError) -> Self {
        Error::InvalidJson
    }
}

#[cfg(test)]
mod tests {
    use super::{Error, PARAMETERS_MAX, parse_text};
    use rqlite_db::command::{Parameter, Statement, Statements, Value};

    fn parse_json(body: &[u8]) -> Result<Vec<Statement>, Error> {
        super::parse_json(body, |_| Ok(())).map(|statements| all(&statements))
    }

    fn all(statements: &Statements) -> Vec<Statement> {
        let mut at = 0;
        std::iter::from_fn(|| statements.next_at(&mut at)).collect::<Result<_, _>>().unwrap()
    }

    #[test]
    fn no_statement_has_more_parameters_than_sqlite_takes() {
        let positional = |count| format!(r#"[["a"{}]]"#, ",1".repeat(count));
        assert_eq!(parse_json(positional(PARAMETERS_MAX).as_bytes()).unwrap()[0].parameters.len(), PARAMETERS_MAX);
        check(&positional(PARAMETERS_MAX + 1), "too many SQL variables");
        let named: String = (0..=PARAMETERS_MAX).map(|n| format!(r#","n{n}":1"#)).collect();
        check(&format!(r#"[["a",{{{}}}]]"#, &named[1..]), "too many SQL variables");
    }

    #[test]
    fn a_request_that_grows_too_large_is_refused_while_it_is_parsed() {
        let body = format!("[{}", r#""SELECT 1","#.repeat(10_000));
        let parsed = super::parse_json(body.as_bytes(), |statements| {
            if statements.size() > 5_000 { Err(Error::InvalidRequest) } else { Ok(()) }
        });
        assert_eq!(parsed, Err(Error::InvalidRequest), "the body was parsed to its invalid end");
    }

    #[test]
    fn statements_and_parameters_are_read() {
        check(r#"["SELECT 1","SELECT 2"]"#, "SELECT 1 | SELECT 2");
        check(
            r#"[["SELECT ?",1,1.0,1e3,-0,9223372036854775807,9223372036854775808]]"#,
            "SELECT ? 1 1.0 1000.0 0 9223372036854775807 9.223372036854776e18",
        );
        check(r#"[["a",true,false,null,"t"]]"#, r#"a 1 0 NULL "t""#);
        check(r#"[["a",{"n":1,"m":[1,2]},{"k":null}, 5]]"#, "a m=x'0102' n=1 k=NULL 5");
        check(r#"[["a",{"n":1,"n":2},{}]]"#, "a n=2");
        check(r#"[["a",{"":"e"}]]"#, r#"a "e""#);
        check(r#"[["a",[],[0,255,-0]]]"#, "a x'' x'00FF00'");
        check(r#"[["a","x'0aFF'"," X'' ","x'0g'","x'0'","x'","X'00"]]"#, r#"a x'0AFF' x'' "x'0g'" "x'0'" "x'" "X'00""#);
        check("\n  [\"a\" , [ \"b\" , 1 ] ]\n", "a | b 1");
        check(r#"["",["",1]," "]"#, " |  1 |  ");
    }

    #[test]
    fn the_first_offending_token_decides() {
        check("", "invalid JSON body");
        check("hello", "invalid JSON body");
        check("\u{feff}[\"a\"]", "invalid JSON body");
        check(r#"{"sql":1}"#, "invalid request");
        check("{garbage", "invalid request");
        check(" null\n", "no statements");
        check("null x", "invalid request");
        check("[] []", "invalid request");
        check("[\"a\"]\n[\"b\"]", "invalid request");
        check(r#"["a"] trailing garbage"#, "invalid request");
        check("nul", "invalid JSON body");
        check("1", "invalid request");
        check(r#""a"#, "invalid JSON body");
        check("[]", "no statements");
        check("[", "invalid JSON body");
        check("[1]", "invalid request");
        check("[1 garbage", "invalid request");
        check("[01]", "invalid JSON body");
        check("[true]", "invalid request");
        check("[{}]", "invalid request");
        check("[[]]", "invalid request");
        check(r#"[[1,"a"]]"#, "invalid request");
        check(r#"[[["a"]]]"#, "invalid request");
        check("[NaN]", "invalid JSON body");
        check(r#"["a" "b"]"#, "invalid JSON body");
        check(r#"["a",]"#, "invalid JSON body");
        check(r#"["a""#, "invalid JSON body");
        check(r#"[["a",1"#, "invalid JSON body");
        check("[\"a\nb\"]", "invalid JSON body");
        check(r#"["\x"]"#, "invalid JSON body");
        check(r#"[["a",1e400]]"#, "invalid number 1e400");
        check(r#"[["a",Infinity]]"#, "invalid JSON body");
        check(r#"[["a",[1,256]]]"#, "unsupported type 256");
        check(r#"[["a",[-1]]]"#, "unsupported type -1");
        check(r#"[["a",[1.5]]]"#, "unsupported type 1.5");
        check(r#"[["a",[1e400]]]"#, "unsupported type 1e400");
        check(r#"[["a",["a" garbage"#, "unsupported type string");
        check(r#"[["a",[true]]]"#, "unsupported type bool");
        check(r#"[["a",[null]]]"#, "unsupported type <nil>");
        check(r#"[["a",[[1]]]]"#, "unsupported type []interface {}");
        check(r#"[["a",[{}]]]"#, "unsupported type map[string]interface {}");
        check(r#"[["a",{"n":{}}]]"#, "unsupported type map[string]interface {}");
        check(r#"[["a",{"n":}]]"#, "invalid JSON body");
        check(r#"[["a",{"n":1,}]]"#, "invalid JSON body");
    }

    #[test]
    fn invalid_unicode_becomes_the_replacement_character() {
        check(r#"["a\ud83db"]"#, "a\u{fffd}b");
        check(r#"["\ud83d\ude00"]"#, "\u{1f600}");
        check(r#"["\ud83d\ud83d\ude00"]"#, "\u{fffd}\u{1f600}");
        check(r#"["\ude00\n"]"#, "\u{fffd}\n");
        check(r#"["\\ud83d"]"#, "\\ud83d");
        check(r#"["\ud83d\\u"]"#, "\u{fffd}\\u");
        check(r#"["\ud83"]"#, "invalid JSON body");
        check(r#"["\ud83dé\"#, "invalid JSON body");
        assert_eq!(parse_json(b"[\"a\xe2\x82\"]").unwrap()[0].sql, "a\u{fffd}\u{fffd}");
        assert_eq!(parse_json(b"[\"\xff\\ud800\"]").unwrap()[0].sql, "\u{fffd}\u{fffd}");
        assert_eq!(parse_json(b"[\xff]"), Err(Error::InvalidJson));
    }

    #[test]
    fn a_text_body_is_one_statement() {
        assert_eq!(all(&parse_text(b"[\"a\"]\xff")), [Statement { sql: "[\"a\"]\u{fffd}".into(), parameters: vec![] }]);
        assert!(super::is_text(b"text/plain; charset=utf-8") && !super::is_text(b"Text/Plain"));
    }

    #[track_caller]
    fn check(body: &str, want: &str) {
        let statements = parse_json(body.as_bytes());
        assert_eq!(statements.map_or_else(|error| error.to_string(), |statements| print(&statements)), want, "{body}");
    }

    fn print(statements: &[Statement]) -> String {
        let print = |statement: &Statement| {
            statement
                .parameters
                .iter()
                .fold(statement.sql.clone(), |text, parameter| text + " " + &print_one(parameter))
        };
        statements.iter().map(print).collect::<Vec<_>>().join(" | ")
    }

    fn print_one(parameter: &Parameter) -> String {
        let value = match &parameter.value {
            None => "NULL".to_string(),
            Some(Value::Integer(integer)) => integer.to_string(),
            Some(Value::Real(real)) => format!("{real:?}"),
            Some(Value::Text(text)) => format!("{text:?}"),
            Some(Value::Blob(blob)) => {
                format!("x'{}'", blob.iter().map(|byte| format!("{byte:02X}")).collect::<String>())
            }
        };
        if parameter.name.is_empty() { value } else { format!("{}={value}", parameter.name) }
    }
}

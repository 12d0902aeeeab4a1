//! Reads JSON configuration files as Go does, and describes syntax errors with the words of Go's decoder.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::time::Duration;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{Error as _, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Value};
use strsim::{jaro, sorensen_dice};

use super::duration;

/// Pairs of messages for the same error: the beginning of `serde_json`'s message, and how Go describes the position of
/// the offending character.
///
/// Source: Go `encoding/json/scanner.go`.
const PLACES: &[(&str, &str)] = &[
    ("expected value", "looking for beginning of value"),
    ("key must be a string", "looking for beginning of object key string"),
    ("expected `:`", "after object key"),
    ("expected `,` or `}`", "after object key:value pair"),
    ("expected `,` or `]`", "after array element"),
    ("trailing characters", "after top-level value"),
    ("control character", "in string literal"),
    ("invalid escape", "in string escape code"),
    ("invalid number", "in numeric literal"),
];

/// A configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// It isn't JSON. The message is Go's.
    #[error("{message}")]
    Syntax { message: String, source: Error },
    /// A field is unknown or has the wrong type.
    #[error(transparent)]
    Field(#[from] Error),
    #[error(transparent)]
    Duration(#[from] duration::Error),
    #[error("invalid duration")]
    NotDuration,
}

/// Parses a configuration; see [`decode`].
pub fn parse<T: for<'a> Deserialize<'a>>(text: &str) -> Result<T, ConfigError> {
    parse_ignoring(text, &[])
}

/// Parses a configuration; see [`decode_ignoring`].
pub fn parse_ignoring<T: for<'a> Deserialize<'a>>(
    text: &str,
    ignored: &'static [&'static str],
) -> Result<T, ConfigError> {
    let value: Value = serde_json::from_str(text)
        .map_err(|source| ConfigError::Syntax { message: syntax_error(text, &source), source })?;
    decode_ignoring(value, ignored)
}

/// Decodes a configuration as Go does: the names of fields are case-insensitive, and `null` values are ignored.
///
/// Go also ignores unknown fields. Here they are errors, because a misspelled field would silently have no effect. The
/// exception is a name that begins with `_`, `#` or `/`, because people use such fields as comments.
pub fn decode<T: for<'a> Deserialize<'a>>(value: Value) -> Result<T, ConfigError> {
    decode_ignoring(value, &[])
}

/// Like [`decode`], but also accepts the fields `ignored` in the outermost object. These are fields that rqlite knows,
/// but that have no meaning here.
pub fn decode_ignoring<T: for<'a> Deserialize<'a>>(
    value: Value,
    ignored: &'static [&'static str],
) -> Result<T, ConfigError> {
    Ok(T::deserialize(Configuration { ignored, ..value.into() })?)
}

/// Decodes an optional string. As in Go, an empty string means none: `#[serde(deserialize_with = "filled")]`.
pub fn filled<'de, T: Deserialize<'de> + AsRef<OsStr>, D: Deserializer<'de>>(given: D) -> Result<Option<T>, D::Error> {
    Ok(Option::<T>::deserialize(given)?.filter(|text| !text.as_ref().is_empty()))
}

/// A part of a configuration file, which is decoded as [`decode`] says.
struct Configuration {
    value: Value,
    /// Where the value stands, for messages.
    field: &'static str,
    ignored: &'static [&'static str],
}

impl<'de> Deserializer<'de> for Configuration {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let Value::Object(given) = self.value else { return Err(Error::custom("expected a JSON object")) };
        let mut decoded = BTreeMap::new();
        for (name, value) in given {
            let lower = name.to_lowercase();
            match fields.iter().find(|field| **field == lower) {
                Some(_) if value.is_null() => {}
                // As in Go, the last one of several fields with the same name counts.
                Some(field) => drop(decoded.insert(*field, value)),
                None if self.ignored.contains(&lower.as_str()) || name.starts_with(['_', '#', '/']) => {}
                None => return Err(Error::custom(unknown(&name, fields))),
            }
        }
        let decoded = decoded.into_iter().map(|(field, value)| (field, Self { field, ..value.into() }));
        visitor.visit_map(MapDeserializer::<_, Error>::new(decoded.collect::<Vec<(_, Self)>>().into_iter()))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Array(values) => visitor.visit_seq(SeqDeserializer::new(values.into_iter().map(Self::from))),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Value::String(text) = &self.value else { return self.value.deserialize_any(visitor) };
        // serde quotes a string that has the wrong type. It may be a secret in the wrong field, so name the field instead.
        let quoted = format!("string {text:?}");
        let hide =
            |error: Error| Error::custom(error.to_string().replace(&quoted, &format!("string in {}", self.field)));
        self.value.deserialize_any(visitor).map_err(hide)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct newtype_struct tuple
        tuple_struct map enum identifier ignored_any
    }
}

impl From<Value> for Configuration {
    fn from(value: Value) -> Self {
        Self { value, field: "the file", ignored: &[] }
    }
}

impl IntoDeserializer<'_, Error> for Configuration {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Says that there is no field `name`, and which of the `fields` was probably meant.
fn unknown(name: &str, fields: &[&str]) -> String {
    format!("unknown field {name:?}; did you mean {:?}?", nearest(name, fields.iter().copied()))
}

/// Returns the `known` name that is most similar to `name`.
pub fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> &'a str {
    let lower = name.to_lowercase();
    // Sørensen-Dice similarity matches parts of a name, such as `user`. Jaro similarity matches swapped letters in
    // short names.
    let likeness = |known: &str| sorensen_dice(&lower, known) + jaro(&lower, known);
    known.max_by(|one, other| likeness(one).total_cmp(&likeness(other))).unwrap_or_default()
}

/// Parses a Go duration, or a number of nanoseconds.
pub fn duration(value: &Value) -> Result<Option<Duration>, ConfigError> {
    match value {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(duration::Duration::parse(text)?.to_std())),
        Value::Number(nanos) => {
            // A fraction is dropped, and a negative number becomes 0.
            let whole = nanos.as_u64().unwrap_or_else(|| nanos.as_f64().unwrap_or_default() as u64);
            Ok(Some(Duration::from_nanos(whole)))
        }
        _ => Err(ConfigError::NotDuration),
    }
}

/// Returns Go's message for `error`, which `serde_json` reported for `text`. If the error isn't in the first line, its
/// position is appended.
pub fn syntax_error(text: &str, error: &serde_json::Error) -> String {
    let line: usize = text.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    let at = line + error.column().saturating_sub(1);
    let Some(found) = text.get(at..).and_then(|rest| rest.chars().next()).filter(|_| !error.is_eof()) else {
        return "unexpected end of JSON input".into();
    };
    let said = error.to_string();
    let place = if said.starts_with("expected ident") {
        let start = text[..at].rfind(|c: char| !c.is_ascii_alphabetic()).map_or(0, |before| before + 1);
        let literal = ["true", "false", "null"].into_iter().find(|literal| text[start..].starts_with(&literal[..1]));
        let literal = literal.unwrap_or("null");
        let expected = literal.chars().nth(at - start).unwrap_or(' ');
        format!("in literal {literal} (expecting {expected:?})")
    } else if said.starts_with("trailing comma") {
        let what = if found == '}' { "object key string" } else { "value" };
        format!("looking for beginning of {what}")
    } else {
        match PLACES.iter().find(|(begin, _)| said.starts_with(begin)) {
            Some((_, place)) => (*place).into(),
            None => return said,
        }
    };
    match error.line() {
        1 => format!("invalid character {found:?} {place}"),
        line => format!("invalid character {found:?} {place} at line {line} column {}", error.column()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct File {
        username: String,
        perms: Vec<String>,
        tls: Option<Tls>,
        any: Value,
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Tls {
        cert_file: String,
        port: u16,
    }

    #[test]
    fn names_are_read_as_go_reads_them() {
        let read = |text| parse_ignoring::<File>(text, &["dial-timeout"]);
        let tls = Some(Tls { cert_file: "c".into(), port: 7 });
        let file = File { username: "a".into(), perms: vec!["all".into()], tls, any: serde_json::json!({"X": null}) };
        let text = r#"{"UserName":"b","username":"a","Perms":["all"],"TLS":{"Cert_File":"c","port":7,"CERT_FILE":null},
            "any":{"X":null},"_comment":1,"//":2,"Dial-Timeout":3}"#;
        assert_eq!(read(text).unwrap(), file);
        assert_eq!(read(r#"{"username":null,"tls":null}"#).unwrap(), File::default());
    }

    #[test]
    fn an_unknown_field_is_refused_with_the_nearest_one() {
        check(r#"{"user":"a"}"#, r#"unknown field "user"; did you mean "username"?"#);
        check(r#"{"name":"a"}"#, r#"unknown field "name"; did you mean "username"?"#);
        check(r#"{"Permissions":["all"]}"#, r#"unknown field "Permissions"; did you mean "perms"?"#);
        check(r#"{"tsl":{}}"#, r#"unknown field "tsl"; did you mean "tls"?"#);
        check(r#"{"tls":{"certificate_file":"c"}}"#, r#"unknown field "certificate_file"; did you mean "cert_file"?"#);
        check(r#"{"tls":[]}"#, "expected a JSON object");
        check(r#"{"username":1}"#, "invalid type: integer `1`, expected a string");

        #[track_caller]
        fn check(text: &str, want: &str) {
            assert_eq!(parse::<File>(text).unwrap_err().to_string(), want);
        }
    }

    #[test]
    fn errors_are_as_go_words_them() {
        check("not json", "invalid character 'o' in literal null (expecting 'u')");
        check("{\"a\": trap}", "invalid character 'a' in literal true (expecting 'u')");
        check("", "unexpected end of JSON input");
        check("{\"a\": 1", "unexpected end of JSON input");
        check("{\n  a: 1}", "invalid character 'a' looking for beginning of object key string at line 2 column 3");
        check("{\"a\": }", "invalid character '}' looking for beginning of value");
        check("{\"a\" 1}", "invalid character '1' after object key");
        check("{\"a\": 1 2}", "invalid character '2' after object key:value pair");
        check("{\"a\": 1,}", "invalid character '}' looking for beginning of object key string");
        check("{} x", "invalid character 'x' after top-level value");

        #[track_caller]
        fn check(text: &str, want: &str) {
            let error = serde_json::from_str::<serde_json::Value>(text).unwrap_err();
            assert_eq!(syntax_error(text, &error), want, "{error}");
        }
    }
}

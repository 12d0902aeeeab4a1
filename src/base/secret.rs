//! Passwords, keys, and URLs that may contain them. They can't be printed by accident: [`Secret`] has no `Display`, and
//! its `Debug` shows nothing. The functions of this module redact secrets inside longer strings, such as the command
//! line.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde_json::Value;

/// The placeholder that is shown instead of a secret.
const HIDDEN: &str = "***";

/// A field of a configuration is treated as secret if its name contains one of these words.
const FIELDS: [&str; 4] = ["password", "secret", "token", "key"];

/// The flag whose value may be the URL of a webhook.
const WEBHOOK_FLAG: &str = "cdc-config";

/// A value that must never be shown.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret<T = String>(T);

impl<T> Secret<T> {
    pub fn new(value: T) -> Self {
        Self(value)
    }

    /// Returns the value itself, which must not get into a message.
    pub fn reveal(&self) -> &T {
        &self.0
    }
}

impl Secret {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a URL as it may be shown: without user, password and parameters.
    pub fn shown(&self) -> String {
        shown(&self.0)
    }
}

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

impl From<String> for Secret {
    fn from(value: String) -> Self {
        Self(value)
    }
}

impl From<&str> for Secret {
    fn from(value: &str) -> Self {
        Self(value.into())
    }
}

/// Redacts the user and the password of all URLs in `text`.
pub fn hide_passwords(text: &str) -> Cow<'_, str> {
    if !text.contains('@') || !text.contains("://") {
        return text.into();
    }
    let mut safe = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("://") {
        let end =
            after.find(|letter: char| letter.is_whitespace() || "\"'<>`\\".contains(letter)).unwrap_or(after.len());
        safe.push_str(before);
        safe.push_str("://");
        rest = after;
        // Search for the last `@`, because a password may contain any character, even one that should have been
        // percent-encoded.
        if let Some(at) = after[..end].split("://").next().and_then(|url| url.rfind('@')) {
            safe.push_str(HIDDEN);
            rest = &after[at..];
        }
    }
    safe.push_str(rest);
    safe.into()
}

/// Returns the arguments of a command line with their secrets redacted, so that they may be shown.
pub fn command_line(arguments: &[String]) -> Vec<String> {
    let is_webhook = |flag: &str| flag.trim_matches(['-', '=']) == WEBHOOK_FLAG;
    let argument = |(at, argument): (usize, &String)| {
        let (flag, value) = match argument.split_once('=') {
            Some((flag, value)) if flag.starts_with('-') && !flag.contains([':', '{']) => {
                (&argument[..=flag.len()], value)
            }
            _ => ("", argument.as_str()),
        };
        let is_webhook = is_webhook(flag) || arguments[..at].last().is_some_and(|flag| is_webhook(flag));
        let value = match value.trim_start().starts_with('{') {
            // JSON that can't be parsed is hidden entirely, because any part of it could be a secret.
            true => serde_json::from_str(value).map_or_else(|_| HIDDEN.into(), |json| hide_fields(json).to_string()),
            false if is_webhook => webhook(value),
            false if value.contains("://") => shown(value),
            false => value.into(),
        };
        format!("{flag}{value}")
    };
    arguments.iter().enumerate().map(argument).collect()
}

/// Returns the value of `-cdc-config` as it may be shown. A relative path is treated as a URL, because it can't be told
/// from one that lacks its scheme.
pub fn webhook(value: &str) -> String {
    if value.starts_with(['/', '.']) {
        return value.into();
    }
    // If the scheme is missing, `://` may come later, after a secret.
    if value.split_once("://").is_some_and(|(scheme, _)| !scheme.contains(['/', '?', '@'])) {
        return origin(value);
    }
    origin(&format!("://{value}")).trim_start_matches("://").into()
}

/// Returns a URL without its user, password, path and query. Many services give a webhook its secret in the path.
fn origin(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + "://".len()));
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    match path {
        "" | "/" => hide_passwords(url).into(),
        // What looks like the host may be the beginning of a password.
        _ if path.contains('@') => format!("{scheme}{HIDDEN}"),
        _ => hide_passwords(&format!("{scheme}{authority}/{HIDDEN}")).into(),
    }
}

fn shown(url: &str) -> String {
    let shown = hide_passwords(url);
    match shown.split_once('?') {
        Some((before, _)) => format!("{before}?{HIDDEN}"),
        None => shown.into(),
    }
}

/// Hides the secrets in a configuration.
fn hide_fields(value: Value) -> Value {
    let is_secret = |name: &str| FIELDS.iter().any(|field| name.to_lowercase().contains(field));
    match value {
        Value::Object(fields) => {
            let field = |(name, value): (String, Value)| match is_secret(&name) {
                true => (name, HIDDEN.into()),
                false => (name, hide_fields(value)),
            };
            Value::Object(fields.into_iter().map(field).collect())
        }
        Value::Array(items) => items.into_iter().map(hide_fields).collect(),
        Value::String(text) if text.contains("://") => shown(&text).into(),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_not_printed() {
        let secret = Secret::from("geheim");
        assert_eq!(format!("{secret:?} {:?}", Some(&secret)), "*** Some(***)");
        assert_eq!(Secret::from("https://a:geheim@host:1/path?token=geheim").shown(), "https://***@host:1/path?***");
    }

    #[test]
    fn passwords_in_urls_are_hidden() {
        check("http://sink:geheim@host:1/x", "http://***@host:1/x");
        check("to http://geheim@a/b, and \"https://u:ge/h@eim@c\".", "to http://***@a/b, and \"https://***@c\".");
        check("http://a/b mail@host", "http://a/b mail@host");
        check("mail@host", "mail@host");
        check("http://a,http://u:geheim@b", "http://a,http://***@b");

        #[track_caller]
        fn check(text: &str, want: &str) {
            assert_eq!(hide_passwords(text), want);
        }
    }

    #[test]
    fn a_command_line_shows_no_secrets() {
        let arguments = [
            "-cdc-config",
            "http://sink:geheim@host/x?key=geheim",
            "-cdc-config=https://geheim@host",
            "--cdc-config=https://host/hooks/geheim",
            "-cdc-config=https://host/a@b/geheim",
            "-cdc-config=u:geheim@host/geheim?next=http://other",
            "-cdc-config=/etc/cdc.json",
            "-backup=s3://bucket/shop?secret=geheim",
            "-disco-config",
            r#"{"Token":"geheim","basic_auth":{"username":"u","password":"ge\"heim"},"address":"http://u:geheim@c:1"}"#,
            r#"-disco-config={"token":"geheim""#,
            "-fk=true",
            "data=1",
        ];
        let want = [
            "-cdc-config",
            "http://***@host/***",
            "-cdc-config=https://***@host",
            "--cdc-config=https://host/***",
            "-cdc-config=https://***",
            "-cdc-config=***@host/***",
            "-cdc-config=/etc/cdc.json",
            "-backup=s3://bucket/shop?***",
            "-disco-config",
            r#"{"Token":"***","basic_auth":{"username":"u","password":"***"},"address":"http://***@c:1"}"#,
            "-disco-config=***",
            "-fk=true",
            "data=1",
        ];
        assert_eq!(command_line(&arguments.map(String::from)), want);
    }
}

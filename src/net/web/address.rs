//! The URL of a server outside of the cluster, with its credentials.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Uri;
use hyper::header::HeaderValue;
use percent_encoding::percent_decode_str;
use url::{Position, Url};

/// The placeholder that is shown instead of a secret.
const HIDDEN: &str = "***";

/// A word up to this length is a part of many others by chance.
const SHORT_WORD_BYTES: usize = 3;

/// A URL. Its user and password are kept apart, and are sent as a header. Its path and its query are secret too, because
/// many services give a webhook its token there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    url: Url,
    pub uri: Uri,
    /// The value of the header `Authorization`.
    pub credentials: Option<HeaderValue>,
}

/// Why a URL can't be used. The message never contains the URL's password, path or query.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Url(#[from] url::ParseError),
    #[error(transparent)]
    Uri(#[from] hyper::http::uri::InvalidUri),
    #[error("unsupported scheme {0:?}")]
    Scheme(String),
}

/// Why a redirect is not followed.
#[derive(Debug, thiserror::Error)]
pub enum RedirectError {
    #[error("it redirects to an invalid address: {0}")]
    Invalid(#[from] Error),
    #[error("it redirects to {0}, which isn't encrypted")]
    Unencrypted(String),
}

impl Address {
    pub fn parse(text: &str) -> Result<Self, Error> {
        Self::new(Url::parse(text)?)
    }

    fn new(mut url: Url) -> Result<Self, Error> {
        if !matches!(url.scheme(), "http" | "https") {
            return Err(Error::Scheme(url.scheme().into()));
        }
        let credentials = credentials(&url);
        url.set_fragment(None);
        url.set_password(None).and_then(|()| url.set_username("")).expect("URLs of HTTP have a host");
        let uri = url.as_str().parse()?;
        Ok(Self { url, uri, credentials })
    }

    /// Returns the URL as it may be shown: only its scheme, its host and its port.
    pub fn shown(&self) -> String {
        let hidden = if self.path_and_query() == "/" { "" } else { HIDDEN };
        format!("{}/{hidden}", &self.url[..Position::BeforePath])
    }

    /// Hides the words of the path and the query in a server's message. Servers quote single parts of a URL, and escape
    /// them in many ways, so a search for the whole URL would miss them.
    pub fn hide_in(&self, message: &str) -> String {
        let given = self.path_and_query();
        let secrets = format!("{given} {}", percent_decode_str(given).decode_utf8_lossy()).to_lowercase();
        let secrets: Vec<_> = secrets.split(is_separator).filter(|secret| !secret.is_empty()).collect();
        let is_secret = |word: &str| {
            secrets.iter().any(|secret| word == *secret || secret.len() > SHORT_WORD_BYTES && word.contains(secret))
        };
        let parts = message.split_inclusive(is_separator).flat_map(|part| {
            let word = part.trim_end_matches(is_separator);
            [if is_secret(&word.to_lowercase()) { HIDDEN } else { word }, &part[word.len()..]]
        });
        parts.collect()
    }

    fn path_and_query(&self) -> &str {
        &self.url[Position::BeforePath..]
    }

    /// Returns the target of a redirect. The credentials are kept only if the host stays the same.
    pub fn redirected(&self, location: &str) -> Result<Self, RedirectError> {
        let mut next = Self::new(self.url.join(location).map_err(Error::Url)?)?;
        if self.url.scheme() == "https" && next.url.scheme() == "http" {
            return Err(RedirectError::Unencrypted(next.shown()));
        }
        if next.credentials.is_none() && next.url.host() == self.url.host() {
            next.credentials.clone_from(&self.credentials);
        }
        Ok(next)
    }
}

fn is_separator(letter: char) -> bool {
    !letter.is_alphanumeric()
}

/// Returns the header for the user and the password in a URL, either of which may be missing.
///
/// Source: Go `net/http.Client`.
fn credentials(url: &Url) -> Option<HeaderValue> {
    if url.username().is_empty() && url.password().is_none() {
        return None;
    }
    let decoded = |text: &str| percent_decode_str(text).collect::<Vec<u8>>();
    let user = decoded(url.username());
    let password = decoded(url.password().unwrap_or_default());
    let encoded = STANDARD.encode([&user[..], b":", &password].concat());
    let mut value = HeaderValue::try_from(format!("Basic {encoded}")).expect("base64 is ASCII");
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn credentials_of(address: &Address) -> String {
        let Some(value) = &address.credentials else { return String::new() };
        let encoded = value.to_str().unwrap().strip_prefix("Basic ").unwrap();
        String::from_utf8(STANDARD.decode(encoded).unwrap()).unwrap()
    }

    #[test]
    fn user_and_password_are_decoded() {
        check("http://user:p%40ss@host:1/x?y=1", "user:p@ss", "http://host:1/x?y=1");
        check("https://APIKEY@host/x", "APIKEY:", "https://host/x");
        check("http://:secret@host", ":secret", "http://host/");
        check("http://a%3Ab:c:d@host", "a:b:c:d", "http://host/");
        check("http://user:100%@host", "user:100%", "http://host/");
        check("http://user:p@ss@host", "user:p@ss", "http://host/");
        check("http://[::1]:8080/x#part", "", "http://[::1]:8080/x");

        #[track_caller]
        fn check(text: &str, credentials: &str, uri: &str) {
            let address = Address::parse(text).unwrap();
            assert_eq!((credentials_of(&address).as_str(), address.uri.to_string().as_str()), (credentials, uri));
            assert!(!format!("{address:?}").contains("Basic"), "{address:?}");
        }
    }

    #[test]
    fn only_the_server_is_shown() {
        let shown = |text| Address::parse(text).unwrap().shown();
        assert_eq!(shown("http://user:secret@host:1"), "http://host:1/");
        for text in ["https://host/secret", "https://host?secret", "https://host/a@secret", "https://host\\secret"] {
            assert_eq!(shown(text), "https://host/***", "{text}");
        }
    }

    #[test]
    fn a_message_repeats_no_part_of_the_path_or_the_query() {
        let address = Address::parse("http://host/a/T0PSECRET?key=s%C3%A9same").unwrap();
        for (message, want) in [
            ("Cannot POST /a/T0PSECRET?key=s%C3%A9same", "Cannot POST /***/***?***=***%***%***"),
            (r#"{"path":"\/a\/t0psecret"}"#, r#"{"path":"\/***\/***"}"#),
            ("no hook at %2FT0PSECRET", "no hook at %***"),
            ("sésame has expired", "*** has expired"),
            ("too many keys, try again", "too many keys, try again"),
        ] {
            assert_eq!(address.hide_in(message), want);
        }
    }

    #[test]
    fn credentials_stay_with_their_host() {
        let to = |from: &str, location: &str| {
            let next = Address::parse(from).unwrap().redirected(location).map_err(|error| error.to_string())?;
            Ok::<_, String>(format!("{} {}", credentials_of(&next), next.uri))
        };
        check(to("http://u:p@host/a/b", "/c"), Ok("u:p http://host/c"));
        check(to("http://u:p@host/a/b", "c?d"), Ok("u:p http://host/a/c?d"));
        check(to("http://u:p@host/a", "https://HOST/a"), Ok("u:p https://host/a"));
        check(to("http://u:p@host/a", "http://other/a"), Ok(" http://other/a"));
        check(to("http://u:p@host/a", "http://v@other/a"), Ok("v: http://other/a"));
        check(to("https://host/a", "http://host/a?b"), Err("it redirects to http://host/***, which isn't encrypted"));
        check(to("http://host/a", "ftp://host"), Err("it redirects to an invalid address: unsupported scheme \"ftp\""));

        #[track_caller]
        fn check(got: Result<String, String>, want: Result<&str, &str>) {
            assert_eq!(got.as_deref().map_err(String::as_str), want);
        }
    }
}

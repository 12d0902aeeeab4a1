//! The URL of a server outside of the cluster, with its credentials.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Uri;
use hyper::header::HeaderValue;
use percent_encoding::percent_decode_str;
use url::{Position, Url};

/// A URL. Its user and password are kept apart, and are sent as a header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    url: Url,
    pub uri: Uri,
    /// The value of the header `Authorization`.
    pub credentials: Option<HeaderValue>,
}

/// Why a URL can't be used. The message never contains the URL's password.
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

    /// Returns the URL as it may be shown: without user, password and parameters.
    pub fn shown(&self) -> &str {
        &self.url[..Position::AfterPath]
    }

    /// Returns the target of a redirect. The credentials are kept only if the host stays the same.
    pub fn redirected(&self, location: &str) -> Result<Self, RedirectError> {
        let mut next = Self::new(self.url.join(location).map_err(Error::Url)?)?;
        if self.url.scheme() == "https" && next.url.scheme() == "http" {
            return Err(RedirectError::Unencrypted(next.shown().into()));
        }
        if next.credentials.is_none() && next.url.host() == self.url.host() {
            next.credentials.clone_from(&self.credentials);
        }
        Ok(next)
    }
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
        check(to("https://host/a", "http://host/a?b"), Err("it redirects to http://host/a, which isn't encrypted"));
        check(to("http://host/a", "ftp://host"), Err("it redirects to an invalid address: unsupported scheme \"ftp\""));

        #[track_caller]
        fn check(got: Result<String, String>, want: Result<&str, &str>) {
            assert_eq!(got.as_deref().map_err(String::as_str), want);
        }
    }
}

//! Checks the settings that become parts of URLs and headers. The library `object_store` panics at some invalid ones.
//!
//! The errors name the setting, but never show its value, because that may be a secret in the wrong place.

use hyper::Uri;
use url::Url;

use super::Error;

/// Completes and checks the address of an object store. Without a scheme, it gets `https://`.
pub fn with_scheme(endpoint: &str) -> Result<String, Error> {
    let endpoint = endpoint.trim_end_matches('/');
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("https", endpoint));
    let scheme = scheme.to_ascii_lowercase();
    if scheme != "https" && scheme != "http" {
        return Err(invalid("endpoint", "use https://, or http:// for a store without encryption"));
    }
    let endpoint = format!("{scheme}://{rest}");
    url("endpoint", &endpoint)?;
    Ok(endpoint)
}

/// Checks a URL that the `setting` is a part of. Both parsers must accept it, because the library uses both.
pub(crate) fn url(setting: &str, text: &str) -> Result<Uri, Error> {
    let is_host = |host: &str| host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._[:]".contains(&byte));
    let uri = text.parse::<Uri>().ok().filter(|uri| uri.host().is_some_and(is_host) && Url::parse(text).is_ok());
    uri.ok_or_else(|| invalid(setting, "it gives no valid URL; look for a space, a line break or a wrong port"))
}

/// Checks the name of a bucket or a region. Object stores differ in their rules, so this refuses only what a URL can't
/// have.
pub(crate) fn name(setting: &str, text: &str) -> Result<(), Error> {
    match text.chars().find(|letter| !letter.is_ascii_graphic() || r##"?#"<>\^`{|}"##.contains(*letter)) {
        Some(letter) => Err(invalid(setting, &format!("it has the character {letter:?}"))),
        None => Ok(()),
    }
}

/// Checks a key or a token.
pub(crate) fn credential(setting: &str, text: &str) -> Result<(), Error> {
    if text.contains(char::is_control) {
        return Err(invalid(setting, "it has a line break or another control character"));
    }
    Ok(())
}

fn invalid(setting: &str, why: &str) -> Error {
    Error::Failed(format!("invalid {setting}: {why}"))
}

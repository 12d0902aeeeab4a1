//! Finds the credentials for Google: the key of a service account in a file, or else the account of the machine.

use std::path::Path;

use object_store::gcp::{GcpCredentialProvider, GoogleCloudStorageBuilder};

use crate::availability::read_keys;
use crate::http::describe;
use crate::{Error, Http};
use rqlite_base::encoding;

/// A longer value isn't shown as a path. A key file has more than 2,000 bytes.
const PATH_BYTES_MAX: usize = 1024;

/// `configured` is the setting `credentials_path`, which may be empty.
pub(super) fn find(http: &Http, configured: &Path) -> Result<GcpCredentialProvider, Error> {
    if configured != Path::new("") {
        return http.accounts.get(configured.to_owned(), read_key(http, configured), |key| build(http, Some(key)));
    }
    let given = http.world().host.env("GOOGLE_APPLICATION_CREDENTIALS").filter(|path| !path.is_empty());
    let key = given.map(|path| read_key(http, Path::new(&path)));
    http.accounts.get((), Ok(key), |key| {
        let Some(key) = key.clone() else { return build(http, None) };
        // An unusable file is only a warning, because the variable may be set for other programs, which support more
        // kinds of credentials.
        key.and_then(|key| build(http, Some(&key))).or_else(|error| {
            tracing::warn!(
                "GOOGLE_APPLICATION_CREDENTIALS is ignored, and the account of the machine is used instead: {error}"
            );
            build(http, None)
        })
    })
}

fn build(http: &Http, key: Option<&str>) -> Result<GcpCredentialProvider, Error> {
    // The library demands a bucket, although its credentials don't depend on that.
    let mut builder = GoogleCloudStorageBuilder::new().with_bucket_name("any").with_http_connector(http.for_tokens());
    if let Some(key) = key {
        builder = builder.with_service_account_key(key);
    }
    Ok(builder.build().map_err(|error| Error::Failed(describe(&error)))?.credentials().clone())
}

fn read_key(http: &Http, path: &Path) -> Result<String, Error> {
    let shown = path.display().to_string();
    let why = match read_keys(&*http.world().disk, path) {
        Ok(Some(content)) => return service_account(path, &content),
        _ if shown.len() > PATH_BYTES_MAX || shown.contains(['{', '\n']) => {
            "give the path of a file with Google's key, not the key itself".into()
        }
        Ok(None) => format!("open {shown}: no such file or directory"),
        Err(error) => format!("open {shown}: {error}"),
    };
    Err(Error::Failed(why))
}

/// Returns the content of a file with credentials, if it is the key of a service account.
fn service_account(path: &Path, content: &[u8]) -> Result<String, Error> {
    let text = encoding::decode(content).map_err(|error| Error::Failed(format!("{}: {error}", path.display())))?;
    let json: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    match json["type"].as_str() {
        // The library's error would quote a string, which is the whole key if the file was encoded twice.
        None if !json.is_object() => Err(Error::Failed(format!("{}: the key isn't a JSON object", path.display()))),
        None | Some("service_account") => Ok(text),
        Some(other) => Err(Error::Failed(format!(
            "{}: credentials of the type {other} aren't supported; use the key of a service account, or run on a machine that \
             has an account",
            path.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_was_encoded_twice_is_not_shown() {
        let refused = service_account(Path::new("key.json"), br#""{\"private_key\": \"secret\"}""#);
        assert_eq!(refused, Err(Error::Failed("key.json: the key isn't a JSON object".into())));
    }
}

//! Turns the URL of a store into the configuration file that it stands for, with the recommended settings.

use std::collections::BTreeMap;
use std::io;
use std::path::{self, Path, PathBuf};

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};

use crate::recovery::restore_error::Cause;
use rqlite_base::world::World;

/// The name of the full backup below the URL's path. All other objects are named after it.
const NAME: &str = "db.sqlite3.gz";

/// The default of `retention`, and the value with which nothing is removed.
const RETENTION: &str = "7d";
const FOREVER: &str = "forever";

/// The parameters of every URL.
const COMMON: [&str; 3] = ["retention", "name", "cluster"];

/// Each scheme, its `type` in a file, and its own parameters, which are keys of `sub` there.
const SCHEMES: [(&str, &str, &[&str]); 4] = [
    ("s3", "s3", &["endpoint", "region", "force_path_style"]),
    ("gs", "gcs", &["endpoint"]),
    ("az", "azure", &["endpoint", "account"]),
    ("file", "file", &[]),
];

/// The variables of Azure's own tools. The clients of the other stores read their variables themselves.
const AZURE_VARIABLES: [(&str, &str); 3] = [
    ("account", "AZURE_STORAGE_ACCOUNT"),
    ("account_key", "AZURE_STORAGE_KEY"),
    ("sas_token", "AZURE_STORAGE_SAS_TOKEN"),
];

const NO_CREDENTIALS: &str = "credentials don't belong in a URL: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, \
                              GOOGLE_APPLICATION_CREDENTIALS, or AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY";

pub(super) fn is_url(given: &Path) -> bool {
    given.to_string_lossy().contains("://")
}

/// Returns the settings for a URL, or for the path of a directory.
pub(super) fn settings(world: &World, given: &Path) -> Result<Value, Cause> {
    if !is_url(given) {
        let directory = path::absolute(given)?.to_string_lossy().into_owned();
        return recommended("file", &directory, BTreeMap::new(), |_| None);
    }
    parse(&given.to_string_lossy(), |name| world.host.env(name))
}

/// Returns the URL of the store in `directory`.
pub(super) fn of_directory(directory: &Path) -> io::Result<PathBuf> {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'?').add(b' ');
    Ok(format!("file://{}", utf8_percent_encode(&path::absolute(directory)?.to_string_lossy(), ESCAPED)).into())
}

/// No error repeats a value, which could be a secret in the wrong place.
fn parse(url: &str, env: impl Fn(&str) -> Option<String>) -> Result<Value, Cause> {
    let (scheme, rest) = url.trim().split_once("://").unwrap_or_default();
    let (_, kind, own) = SCHEMES.iter().find(|(known, ..)| known.eq_ignore_ascii_case(scheme)).ok_or(
        "use s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH or a directory. For a store that is compatible \
         with S3, add ?endpoint=https://HOST",
    )?;
    if rest.contains('@') && *kind != "file" {
        return Err(NO_CREDENTIALS.into());
    }
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let known = [own, &COMMON[..]].concat();
    let mut parameters = BTreeMap::new();
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        if !known.contains(&name) {
            let known = known.join(", ");
            return Err(format!(
                "unknown parameter {name:?}; there are {known}. Credentials come from the environment"
            )
            .into());
        }
        if value.is_empty() || value.contains('?') || parameters.insert(name, decoded(value)?).is_some() {
            return Err(format!("the parameter {name} needs one value; & separates parameters").into());
        }
    }
    recommended(kind, &decoded(place)?, parameters, env)
}

fn decoded(text: &str) -> Result<String, Cause> {
    Ok(percent_decode_str(text).decode_utf8()?.into_owned())
}

/// `place` is a bucket with a path in it, or a directory.
fn recommended(
    kind: &str,
    place: &str,
    mut parameters: BTreeMap<&str, String>,
    env: impl Fn(&str) -> Option<String>,
) -> Result<Value, Cause> {
    let place = place.trim_end_matches('/');
    let object = match parameters.remove("name") {
        Some(name) => format!("{place}/{name}"),
        // The log and /status show a store in this form.
        None if kind != "file" && place.contains('/') && place.ends_with(".gz") => place.into(),
        None => format!("{place}/{NAME}"),
    };
    let parts = if kind == "file" { object.rsplit_once('/') } else { object.split_once('/') };
    let (container, name) = parts.expect("the object's name has a slash");
    let mut sub = match kind {
        "s3" => json!({"bucket": container, "path": name}),
        "gcs" => json!({"bucket": container, "name": name}),
        "azure" => json!({"container": container, "path": name}),
        _ => json!({"dir": container, "name": name}),
    };
    let keep = parameters.remove("retention").or(Some(RETENTION.into())).filter(|keep| keep != FOREVER);
    let cluster = parameters.remove("cluster").unwrap_or_default();
    if let Some(style) = parameters.remove("force_path_style") {
        sub["force_path_style"] = style.parse::<bool>().map_err(|_| "force_path_style is true or false")?.into();
    }
    for (key, variable) in AZURE_VARIABLES.into_iter().filter(|_| kind == "azure") {
        sub[key] = env(variable).unwrap_or_default().into();
    }
    for (key, value) in parameters {
        sub[key] = value.into();
    }
    if sub["account"] == "" {
        return Err("set AZURE_STORAGE_ACCOUNT, or add ?account=NAME".into());
    }
    Ok(json!({"type": kind, "sub": sub, "history": {"keep": keep}, "cluster": cluster}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_stands_for_a_file() {
        let shop = json!({"bucket": "b", "path": "shop/db.sqlite3.gz"});
        for (url, want) in [
            ("s3://b/shop", shop.clone()),
            ("S3://b/sh%6fp/\n", shop.clone()),
            ("s3://b/shop/db.sqlite3.gz", shop),
            (
                "s3://b?name=x&region=r&endpoint=http://h:1",
                json!({"bucket": "b", "path": "x", "region": "r", "endpoint": "http://h:1"}),
            ),
            ("gs://b", json!({"bucket": "b", "name": NAME})),
            (
                "az://c?account=a",
                json!({"container": "c", "path": NAME, "account": "a", "account_key": "k", "sas_token": ""}),
            ),
            ("file:///mnt/$a/", json!({"dir": "/mnt/$a", "name": NAME})),
        ] {
            let settings = parse(url, |name| (name == "AZURE_STORAGE_KEY").then(|| "k".into())).unwrap();
            assert_eq!((&settings["sub"], &settings["history"]), (&want, &json!({"keep": "7d"})), "{url}");
        }
        assert_eq!(parse("s3://b?retention=forever", |_| None).unwrap()["history"], json!({"keep": null}));
    }

    #[test]
    fn a_wrong_url_is_refused_without_its_values() {
        for (url, want) in [
            ("s3://id:hush/hush@b/p", "credentials don't belong"),
            ("s3://b?secret_access_key=hush", "unknown parameter"),
            ("gs://b?region=hush", "there are endpoint, retention"),
            ("s3://b?region=a&region=hush", "needs one value"),
            ("s3://b?endpoint=", "needs one value"),
            ("https://hush/b", "use s3://BUCKET/PATH"),
            ("az://c", "AZURE_STORAGE_ACCOUNT"),
        ] {
            let why = parse(url, |_| None).unwrap_err().to_string();
            assert!(why.contains(want) && !why.contains("hush"), "{url}: {why}");
        }
    }
}

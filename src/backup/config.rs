//! Parses the configuration files of `-auto-backup` and `-auto-restore`. The format is rqlite's, with a few more
//! settings, which are marked "Not in rqlite".

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::archive::retention::tiers::Tiers;
use crate::archive::settings::ArchiveSettings;
use crate::recovery::restore_error::Cause;
use crate::recovery::target::Target;
use rqlite_base::go;
use rqlite_base::go::json::{decode, decode_ignoring, duration, parse};
use rqlite_base::reload;
use rqlite_base::world::World;
use rqlite_objects::encrypted::Keys;
use rqlite_objects::{Location, azure, gcs, s3, with_scheme};

/// Default of `timeout`: a restore that makes no progress for this long has failed.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(30);

/// The `interval` that switches the periodic full backups off.
const NEVER: &str = "never";

/// Default of `verify`: how often a backup is read back and checked.
const VERIFY_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Default of `history.every`.
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Defaults of `history.base_every` and `history.renew_after`.
const BASE_INTERVAL: Duration = Duration::from_secs(3600);
const RENEW_AFTER: Duration = Duration::from_secs(30 * 24 * 3600);

/// Lowest allowed `bandwidth`, in bytes per second. A lower value is probably a number whose unit was forgotten.
const BANDWIDTH_MIN: u64 = 10_000;

/// The units of `bandwidth`, each with its size in bytes.
const BANDWIDTH_UNITS: [(&str, f64); 10] = [
    ("B", 1.0),
    ("kB", 1e3),
    ("MB", 1e6),
    ("GB", 1e9),
    ("KiB", 1024.0),
    ("MiB", 1_048_576.0),
    ("GiB", 1_073_741_824.0),
    ("kbit", 125.0),
    ("Mbit", 125e3),
    ("Gbit", 125e6),
];

pub(super) const DAY: Duration = Duration::from_secs(24 * 3600);

/// The fields of `sub` for the kinds of object stores that rqlite supports. As in rqlite, fields that belong to another
/// kind are ignored, because a file may still have them after its `type` was changed. Fields that rqlite doesn't have
/// are rejected instead, so that a setting for encryption is never silently ignored.
const SUB_FIELDS: [&str; 11] = [
    "access_key_id",
    "bucket",
    "credentials_path",
    "dir",
    "endpoint",
    "force_path_style",
    "name",
    "path",
    "project_id",
    "region",
    "secret_access_key",
];

/// What rqlite's error messages call the two files.
pub(crate) const BACKUP_FILE: &str = "auto-backup file";
pub(crate) const RESTORE_FILE: &str = "auto-restore file";

/// Why a configuration file can't be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to read {file}: {source}")]
    Unreadable { file: String, source: Cause },
    #[error("failed to parse {file}: {source}")]
    Invalid { file: String, source: Cause },
}

/// Settings of automatic backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    pub location: Location,
    pub interval: Duration,
    /// Whether the file has `history`, and no `interval` of a day or less. Then the age of the newest backup decides when
    /// the next one is due, so that restarts neither add backups nor postpone them. Not in rqlite.
    pub(crate) is_rare: bool,
    /// Whether the `interval` is `never`, so that a full backup is made only if a client asks for one. Not in rqlite.
    pub(crate) is_on_demand: bool,
    pub(crate) compress: bool,
    pub vacuum: bool,
    /// Whether each backup becomes a new object, with the time in its name.
    pub(crate) timestamp: bool,
    /// Which of the timestamped backups are kept. Not in rqlite.
    pub(crate) keep: Keep,
    /// Whether this cluster promotes itself once no other one makes the full backups. Not in rqlite.
    pub(crate) adopt: bool,
    /// Time after which a backup is read back and checked again. Not in rqlite.
    pub(crate) verify: Duration,
    /// The limit for uploads and background checks, in bytes per second. Not in rqlite.
    pub(crate) bandwidth: Option<u64>,
    /// Settings of the log archive. Not in rqlite.
    pub history: Option<ArchiveSettings>,
}

impl Backup {
    /// Returns the settings that find the newest state of these backups.
    pub(crate) fn for_recovery(&self) -> Restore {
        Restore {
            location: self.location.clone(),
            timeout: RESTORE_TIMEOUT,
            continue_on_failure: false,
            if_exists: false,
            latest: false,
            cluster: String::new(),
            copy: false,
            at: Target::Latest,
            timestamp: self.timestamp,
            has_archive: self.history.is_some(),
            has_full_backups: !self.is_on_demand,
        }
    }
}

/// Which backups with a time in their names are kept. The newest backup, and the last one that was read back without
/// errors, are always kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    All,
    Newest(u64),
    For(Duration),
}

/// Settings of an automatic restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    pub location: Location,
    /// Longest time without progress.
    pub timeout: Duration,
    /// Whether the cluster starts empty if the restore fails.
    pub continue_on_failure: bool,
    /// Whether the cluster starts empty if the object store has no backup at all. Not in rqlite.
    pub if_exists: bool,
    /// Whether to restore the newest of the objects with a time in their names. Not in rqlite.
    pub latest: bool,
    /// Id of the cluster whose backups to restore, if the object store has several. Not in rqlite.
    pub cluster: String,
    /// Whether the object store is a copy that may lack the newest objects. Not in rqlite.
    pub copy: bool,
    /// Which state to restore. Not in rqlite.
    pub at: Target,
    /// Whether the same file asks for backups with a time in their names, and for a log archive.
    pub timestamp: bool,
    pub has_archive: bool,
    pub has_full_backups: bool,
}

/// The content of a configuration file. The files for backups and for restores accept the same fields, because people
/// use one file for both.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct File {
    version: i64,
    #[serde(rename = "type")]
    kind: String,
    sub: Value,
    encrypt_to: Vec<String>,
    decrypt_with: PathBuf,

    // Only for backups.
    interval: Value,
    no_compress: bool,
    vacuum: bool,
    timestamp: bool,
    keep: Value,
    adopt: bool,
    verify: Value,
    bandwidth: Value,
    history: Value,

    // Only for restores.
    timeout: Value,
    continue_on_failure: bool,
    if_exists: bool,
    latest: bool,
    cluster: String,
    copy: bool,
    at: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct History {
    every: Value,
    base_every: Value,
    renew_after: Value,
    keep: Value,
    keep_hourly: Value,
    keep_daily: Value,
    keep_weekly: Value,
    keep_monthly: Value,
    keep_yearly: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Folder {
    dir: String,
    name: String,
}

/// Reads the configuration file of `-auto-backup` at `path`.
pub fn backup(world: &World, path: &Path) -> Result<Backup, Error> {
    read(world, path, BACKUP_FILE, parse_backup)
}

/// Parses the configuration file of `-auto-backup` at `path`, which contains `bytes`.
pub fn backup_in(world: &World, path: &Path, bytes: &[u8]) -> Result<Backup, Cause> {
    parse_backup(&expand(world, path, bytes))
}

/// Reads the configuration file of `-auto-restore` at `path`.
pub fn restore(world: &World, path: &Path) -> Result<Restore, Error> {
    read(world, path, RESTORE_FILE, parse_restore)
}

/// Reads the settings for a recovery from either kind of configuration file.
pub fn recovery_of(world: &World, path: &Path) -> Result<Restore, Error> {
    read(world, path, &path.display().to_string(), parse_restore)
}

/// Reads and parses the file at `path`. `file` is the name for it in error messages.
fn read<T>(world: &World, path: &Path, file: &str, parse: fn(&str) -> Result<T, Cause>) -> Result<T, Error> {
    let bytes = reload::content(&*world.disk, path);
    let bytes = bytes.map_err(|error| Error::Unreadable { file: file.into(), source: error.into() })?;
    parse(&expand(world, path, &bytes)).map_err(invalid(file))
}

/// Returns a function that turns an error about the settings in `file` into an [`Error`].
pub(crate) fn invalid<E: Into<Cause>>(file: &str) -> impl Fn(E) -> Error {
    move |error| Error::Invalid { file: file.into(), source: error.into() }
}

/// Returns the text of the file at `path`, with environment variables replaced by their values.
fn expand(world: &World, path: &Path, bytes: &[u8]) -> String {
    go::expand(&String::from_utf8_lossy(bytes), |name| {
        let value = world.host.env(name);
        if value.is_none() {
            tracing::warn!("{} contains ${name}, but there is no such environment variable", path.display());
        }
        value
    })
}

fn parse_backup(text: &str) -> Result<Backup, Cause> {
    let file: File = parse(text)?;
    check_version(file.version)?;
    if file.encrypt_to.is_empty() != file.decrypt_with.as_os_str().is_empty() {
        return Err("encrypt_to and decrypt_with must be given together: backups are read back to check them".into());
    }
    let location = encrypted(location(&file.kind, file.sub)?, file.encrypt_to, file.decrypt_with)?;
    let is_on_demand = file.interval == NEVER;
    if is_on_demand && file.history.is_null() {
        return Err("invalid interval: \"never\" needs history, or nothing would be backed up".into());
    }
    let is_daily = (file.interval.is_null() || is_on_demand) && !file.history.is_null();
    let interval = if is_daily { Some(DAY) } else { duration(&file.interval)? };
    let why = if file.interval.is_null() { "set interval, history, or both" } else { "it must be greater than 0" };
    // The error message begins like rqlite's.
    let interval = interval.filter(|interval| !interval.is_zero()).ok_or(format!("invalid interval: {why}"))?;
    Ok(Backup {
        location,
        interval,
        is_rare: is_daily || interval > DAY && !file.history.is_null(),
        is_on_demand,
        compress: !file.no_compress,
        vacuum: file.vacuum,
        timestamp: file.timestamp,
        keep: keep(&file.keep, file.timestamp)?,
        adopt: file.adopt,
        verify: duration(&file.verify)?.unwrap_or(VERIFY_INTERVAL),
        bandwidth: bandwidth(&file.bandwidth)?,
        history: archive_settings(file.history)?,
    })
}

fn parse_restore(text: &str) -> Result<Restore, Cause> {
    let file: File = parse(text)?;
    check_version(file.version)?;
    let at = if file.at.is_empty() { Target::Latest } else { file.at.parse().map_err(|why| format!("at: {why}"))? };
    if matches!(at, Target::Point(_) | Target::Named(_)) && file.latest {
        return Err("at and latest exclude each other".into());
    }
    let location = encrypted(location(&file.kind, file.sub)?, file.encrypt_to, file.decrypt_with)?;
    let timeout = duration(&file.timeout)?.filter(|timeout| !timeout.is_zero()).unwrap_or(RESTORE_TIMEOUT);
    Ok(Restore {
        location: location.for_restore(timeout),
        timeout,
        continue_on_failure: file.continue_on_failure,
        if_exists: file.if_exists,
        latest: file.latest,
        cluster: file.cluster,
        copy: file.copy,
        at,
        timestamp: file.timestamp,
        has_archive: !file.history.is_null(),
        has_full_backups: file.interval != NEVER,
    })
}

fn check_version(version: i64) -> Result<(), Cause> {
    if version > 1 { Err("invalid version".into()) } else { Ok(()) }
}

fn location(kind: &str, sub: Value) -> Result<Location, Cause> {
    let missing = |name: &str| format!("{name} is missing").into();
    let sub = if sub.is_null() { Value::Object(Map::new()) } else { sub };
    match kind {
        "s3" => {
            // An unset environment variable expands to an empty string, which must not silently turn off one of these
            // settings.
            if let Some(key) =
                ["server_side_encryption", "kms_key_id", "storage_class"].iter().find(|key| sub[key] == "")
            {
                return Err(format!("{key} is empty; give it a value, or leave it out").into());
            }
            let mut settings: s3::Settings = decode_ignoring(sub, &SUB_FIELDS)?;
            if !settings.endpoint.is_empty() {
                settings.endpoint = with_scheme(settings.endpoint.reveal())?.into();
            }
            settings.path = settings.path.trim_start_matches('/').into();
            if settings.bucket.is_empty() || settings.path.is_empty() {
                return Err(missing(if settings.bucket.is_empty() { "bucket" } else { "path" }));
            }
            if settings.access_key_id.is_empty() != settings.secret_access_key.is_empty() {
                return Err("access_key_id and secret_access_key must be given together".into());
            }
            settings.check()?;
            Ok(Location::S3(settings))
        }
        "azure" => Ok(Location::Azure(azure_settings(decode(sub)?)?)),
        "gcs" => {
            let settings: gcs::Settings = decode_ignoring(sub, &SUB_FIELDS)?;
            if settings.bucket.is_empty() || settings.name.is_empty() {
                return Err(missing(if settings.bucket.is_empty() { "bucket" } else { "name" }));
            }
            Ok(Location::Gcs(settings))
        }
        "file" => {
            let Folder { dir, name } = decode_ignoring(sub, &SUB_FIELDS)?;
            if !Path::new(&dir).is_absolute() {
                return Err(format!("directory path must be absolute: {dir}").into());
            }
            if name.is_empty() || name.contains(['/', '\\']) || name == "." || name == ".." {
                return Err(format!(
                    "invalid file parameter: {name} (must be a simple filename without path separators)"
                )
                .into());
            }
            Ok(Location::Folder { directory: dir.into(), name })
        }
        // The error messages begin like rqlite's.
        "" => Err("unsupported storage type: type is missing; use s3, gcs, azure or file".into()),
        _ => Err(format!("unsupported storage type {kind:?}; use s3, gcs, azure or file").into()),
    }
}

fn azure_settings(mut settings: azure::Settings) -> Result<azure::Settings, Cause> {
    if !settings.endpoint.is_empty() {
        settings.endpoint = with_scheme(settings.endpoint.reveal())?.into();
    }
    if settings.endpoint.reveal().contains('?') {
        return Err("endpoint must not have a query: a SAS token belongs in sas_token".into());
    }
    settings.path = settings.path.trim_start_matches('/').into();
    for (key, value) in [("account", &settings.account), ("container", &settings.container), ("path", &settings.path)] {
        if value.is_empty() {
            return Err(format!("{key} is missing").into());
        }
        // `account` becomes a part of the host name, and `container` a part of the path, of each request.
        if key != "path"
            && !value.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
        {
            return Err(format!("invalid {key}: Azure allows only lower-case letters, digits and hyphens").into());
        }
    }
    if !settings.account_key.is_empty() && !settings.sas_token.is_empty() {
        return Err("account_key and sas_token exclude each other".into());
    }
    Ok(settings)
}

/// Parses `bandwidth`: a number of bytes per second, or a string such as `5MB/s` or `40 Mbit/s`.
fn bandwidth(value: &Value) -> Result<Option<u64>, Cause> {
    let with_unit = |text: &str| {
        let text = text.strip_suffix("/s").unwrap_or(text);
        let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic())?);
        // Units are case-sensitive, which rejects `Mb`: some people would mean bits by it, and others bytes.
        let (_, bytes) = BANDWIDTH_UNITS.iter().find(|(name, _)| *name == unit || (*name, unit) == ("kB", "KB"))?;
        Some(number.trim().parse::<f64>().ok()? * bytes)
    };
    let bytes = match value {
        Value::Null => return Ok(None),
        Value::String(text) => with_unit(text),
        other => other.as_f64(),
    };
    match bytes.map(|bytes| bytes as u64) {
        Some(bytes @ BANDWIDTH_MIN..) => Ok(Some(bytes)),
        _ => {
            Err(format!("invalid bandwidth {value}: use a rate such as \"5MB/s\" or \"40Mbit/s\", of at least 10kB/s")
                .into())
        }
    }
}

fn encrypted(location: Location, encrypt_to: Vec<String>, decrypt_with: PathBuf) -> Result<Location, Cause> {
    if decrypt_with.as_os_str().is_empty() {
        return Ok(location);
    }
    if decrypt_with.to_string_lossy().to_uppercase().contains("AGE-SECRET-KEY-") {
        return Err("decrypt_with must be the path of a file with the key, not the key itself".into());
    }
    Ok(Location::Encrypted(Box::new(location), Keys { encrypt_to, decrypt_with }))
}

fn archive_settings(value: Value) -> Result<Option<ArchiveSettings>, Cause> {
    if value.is_null() {
        return Ok(None);
    }
    let history: History = decode(value).map_err(|why| format!("history: {why}"))?;
    let every = duration(&history.every)?.filter(|every| !every.is_zero()).unwrap_or(ARCHIVE_INTERVAL);
    let time = |key: &str, value: &Value, example: &str| {
        let invalid = || format!("invalid {key} {value} of history: use a time such as \"{example}\"");
        (!value.is_null()).then(|| value.as_str().and_then(period).ok_or_else(invalid)).transpose()
    };
    let count = |key: &str, value: &Value| {
        let count = if value.is_null() { Some(0) } else { value.as_u64().and_then(|count| u32::try_from(count).ok()) };
        count.ok_or_else(|| format!("invalid {key} {value} of history: use a number of base backups"))
    };
    let keep = time("keep", &history.keep, "7d")?;
    let tiers = Tiers {
        hourly: count("keep_hourly", &history.keep_hourly)?,
        daily: count("keep_daily", &history.keep_daily)?,
        weekly: count("keep_weekly", &history.keep_weekly)?,
        monthly: count("keep_monthly", &history.keep_monthly)?,
        yearly: count("keep_yearly", &history.keep_yearly)?,
    };
    if keep.is_none() && !tiers.is_empty() {
        return Err(
            "keep_hourly, keep_daily, keep_weekly, keep_monthly and keep_yearly need keep in history: without it nothing is removed"
                .into(),
        );
    }
    let base_every = time("base_every", &history.base_every, "1h")?.unwrap_or(BASE_INTERVAL);
    let renew_after = time("renew_after", &history.renew_after, "30d")?;
    // When a page is uploaded again, the base backups that the tiers keep still need its old copy. If pages were
    // renewed every month, each monthly base backup would therefore be a whole copy of the database.
    let renew_after = renew_after.unwrap_or(RENEW_AFTER.max(2 * tiers.reach()));
    Ok(Some(ArchiveSettings { every, keep, tiers, base_every, renew_after }))
}

/// Parses a duration that isn't zero: `30d`, or a Go duration.
fn period(text: &str) -> Option<Duration> {
    let days = text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok()).map(|days| DAY * days);
    let time = days.or_else(|| go::Duration::parse(text).ok().map(go::Duration::to_std));
    time.filter(|time| !time.is_zero())
}

/// Parses `keep`: the number of backups to keep, or how long to keep them, as `30d` or as a Go duration.
fn keep(value: &Value, timestamp: bool) -> Result<Keep, Cause> {
    let invalid = || format!("invalid keep {value}: use a number of backups, or a time such as \"30d\"");
    let keep = match value {
        Value::Null => return Ok(Keep::All),
        Value::Number(number) => Keep::Newest(number.as_u64().filter(|count| *count > 0).ok_or_else(invalid)?),
        Value::String(text) => Keep::For(period(text).ok_or_else(invalid)?),
        _ => return Err(invalid().into()),
    };
    if timestamp { Ok(keep) } else { Err("keep needs timestamp: without it there is only one backup".into()) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const S3: &str = r#""sub":{"bucket":"b","path":"/p/db.gz","access_key_id":"k","secret_access_key":"s"}"#;

    /// Returns the keys and defaults in a section of the reference.
    fn documented(heading: &str) -> Vec<(&'static str, &'static str)> {
        let page = include_str!("../../docs/reference/backup-settings.md");
        let section = page.split("\n#").find(|section| section.starts_with(&format!("# {heading}\n"))).unwrap();
        let rows = section.lines().filter_map(|row| match row.split('|').map(str::trim).collect::<Vec<_>>()[..] {
            [.., keys, default, _, ""] if keys.starts_with('`') => Some((keys, default)),
            _ => None,
        });
        rows.flat_map(|(keys, default)| keys.split(", ").map(move |key| (key.trim_matches('`'), default))).collect()
    }

    #[test]
    fn the_reference_lists_exactly_the_keys_that_are_accepted() {
        let keys = |headings: &[&str]| -> BTreeSet<String> {
            headings.iter().flat_map(|heading| documented(heading)).map(|(key, _)| key.into()).collect()
        };
        let fields = |prefix: &str, debug: String| -> Vec<String> {
            let names = debug.lines().filter_map(|line| Some(line.split_once(':')?.0.trim()));
            names.map(|name| format!("{prefix}{}", name.replace("kind", "type"))).collect()
        };
        let file = fields("", format!("{:#?}", File::default()));
        let history = fields("history.", format!("{:#?}", History::default()));
        assert_eq!(keys(&["Settings for backups", "Settings for restores"]), file.into_iter().chain(history).collect());
        let of_s3 = fields("", format!("{:#?}", s3::Settings::default()));
        let of_azure = fields("", format!("{:#?}", azure::Settings::default()));
        let all = of_s3.into_iter().chain(of_azure).chain(SUB_FIELDS.map(String::from));
        assert_eq!(keys(&["Stores"]), all.filter(|key| key != "restore_timeout").collect());
    }

    #[test]
    fn a_documented_default_changes_nothing() {
        let plain = serde_json::json!({"type": "file", "sub": {"dir": "/d", "name": "n"}, "history": {}});
        let parsed =
            |file: &Value| (parse_backup(&file.to_string()).unwrap(), parse_restore(&file.to_string()).unwrap());
        let mut checked = 0;
        for (key, default) in ["Settings for backups", "Settings for restores"].into_iter().flat_map(documented) {
            let Ok(default) = serde_json::from_str::<Value>(default.trim_matches('`')) else { continue };
            let mut file = plain.clone();
            *key.split('.').fold(&mut file, |value, key| &mut value[key]) = default;
            assert_eq!(parsed(&file), parsed(&plain), "{key}");
            checked += 1;
        }
        assert_eq!(checked, 19);
    }

    #[test]
    fn a_backup_file_is_parsed() {
        let settings = parse_backup(&format!(r#"{{"version":1,"type":"s3","interval":"5m",{S3}}}"#)).unwrap();
        let Location::S3(s3) = &settings.location else { panic!("{settings:?}") };
        assert_eq!((s3.bucket.as_str(), s3.path.as_str()), ("b", "p/db.gz"));
        assert_eq!(settings.location.to_string(), "s3://b/p/db.gz");
        assert_eq!(settings.interval, Duration::from_secs(300));
        assert_eq!((settings.verify, settings.keep), (VERIFY_INTERVAL, Keep::All));
        assert!(settings.compress && !settings.vacuum && !settings.timestamp && !settings.adopt);

        let file = r#""type":"file","SUB":{"dir":"/d","name":"n"},"interval":1000000000,"_other":[1],"vacuum":null"#;
        let settings =
            parse_backup(&format!(r#"{{{file},"timestamp":true,"keep":"30d","no_compress":true}}"#)).unwrap();
        assert_eq!(settings.location.to_string(), "dir:/d, file:n");
        assert_eq!((settings.interval, settings.keep), (Duration::from_secs(1), Keep::For(DAY * 30)));
        assert_eq!(settings.history, None);
        let settings =
            parse_backup(&format!(r#"{{{file},"timestamp":true,"keep":7,"history":{{"keep":"7d"}}}}"#)).unwrap();
        assert_eq!(settings.keep, Keep::Newest(7));
        let every = ARCHIVE_INTERVAL;
        let base_every = BASE_INTERVAL;
        let renew_after = RENEW_AFTER;
        let history = ArchiveSettings { every, keep: Some(DAY * 7), tiers: Tiers::default(), base_every, renew_after };
        assert_eq!(settings.history, Some(history.clone()));
        let tiers = r#""keep_hourly":1,"keep_daily":2,"keep_weekly":3,"keep_monthly":4"#;
        let settings =
            parse_backup(&format!(r#"{{{file},"history":{{"keep":"7d","base_every":"1d",{tiers}}}}}"#)).unwrap();
        let tiers = Tiers { hourly: 1, daily: 2, weekly: 3, monthly: 4, yearly: 0 };
        let renew_after = DAY * 2 * 4 * 31;
        assert_eq!(settings.history, Some(ArchiveSettings { tiers, base_every: DAY, renew_after, ..history }));
    }

    #[test]
    fn an_invalid_backup_file_is_refused() {
        let s3 = |rest: &str| format!(r#"{{"type":"s3",{S3},{rest}}}"#);
        let file = |dir: &str, name: &str| {
            format!(r#"{{"type":"file","interval":"1s","sub":{{"dir":"{dir}","name":"{name}"}}}}"#)
        };
        let unknown = r#"unknown field "compress"; did you mean "no_compress"?"#;
        check(&s3(r#""interval":"1s","compress":true"#), unknown);
        let unknown = r#"unknown field "directory"; did you mean "dir"?"#;
        check(r#"{"type":"file","interval":"1s","sub":{"directory":"/d","name":"n"}}"#, unknown);
        check("not json", "invalid character 'o' in literal null (expecting 'u')");
        check("[]", "expected a JSON object");
        check(r#"{"version":2}"#, "invalid version");
        check(r#"{"version":1}"#, "unsupported storage type: type is missing; use s3, gcs, azure or file");
        check(r#"{"type":"ftp","interval":"1s"}"#, r#"unsupported storage type "ftp"; use s3, gcs, azure or file"#);
        check(&s3(r#""interval":"0s""#), "invalid interval: it must be greater than 0");
        check(&s3(r#""interval":"-1s""#), "invalid interval: it must be greater than 0");
        check(&s3(r#""version":1"#), "invalid interval: set interval, history, or both");
        check(&s3(r#""interval":"0s","history":{}"#), "invalid interval: it must be greater than 0");
        check(&s3(r#""interval":"xx""#), "time: invalid duration \"xx\"");
        check(&s3(r#""interval":"1s","keep":3"#), "keep needs timestamp: without it there is only one backup");
        check(
            &s3(r#""interval":"1s","timestamp":true,"keep":"soon""#),
            "invalid keep \"soon\": use a number of backups, or a time such as \"30d\"",
        );
        let invalid = "invalid keep 7 of history: use a time such as \"7d\"";
        check(&s3(r#""interval":"1s","history":{"keep":7}"#), invalid);
        check(
            &s3(r#""history":{"base_every":"0s"}"#),
            "invalid base_every \"0s\" of history: use a time such as \"1h\"",
        );
        let invalid = "invalid keep_daily \"7d\" of history: use a number of base backups";
        check(&s3(r#""history":{"keep":"1d","keep_daily":"7d"}"#), invalid);
        let alone = "keep_hourly, keep_daily, keep_weekly, keep_monthly and keep_yearly need keep in history: without it nothing is removed";
        check(&s3(r#""history":{"keep_daily":7}"#), alone);
        check(r#"{"type":"s3","interval":"1s"}"#, "bucket is missing");
        let alone = "encrypt_to and decrypt_with must be given together: backups are read back to check them";
        check(&s3(r#""interval":"1s","encrypt_to":["age1x"]"#), alone);
        check(&s3(r#""interval":"1s","decrypt_with":"/key""#), alone);
        let secret = r#""interval":"1s","encrypt_to":["age1x"],"decrypt_with":"AGE-SECRET-KEY-1""#;
        check(&s3(secret), "decrypt_with must be the path of a file with the key, not the key itself");
        check(&file("rel", "n"), "directory path must be absolute: rel");
        check(&file("/d", "a/b"), "invalid file parameter: a/b (must be a simple filename without path separators)");

        #[track_caller]
        fn check(text: &str, want: &str) {
            assert_eq!(parse_backup(text).unwrap_err().to_string(), want, "{text}");
        }
    }

    #[test]
    fn a_bandwidth_has_a_unit_that_leaves_no_doubt() {
        let parsed = |text: &str| bandwidth(&serde_json::from_str(text).unwrap()).ok().flatten();
        for text in ["5000000", r#""5MB/s""#, r#""40 Mbit/s""#, r#""0.005GB""#] {
            assert_eq!(parsed(text), Some(5_000_000), "{text}");
        }
        assert_eq!(parsed(r#""64KiB/s""#), Some(65_536));
        for text in ["5", "0", "-1", "true", r#""5""#, r#""5Mb/s""#, r#""5MB/h""#, r#""-5MB""#, r#""""#] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }

    #[test]
    fn a_setting_that_cannot_work_is_refused_by_its_name() {
        let s3 = r#""bucket":"b","path":"p""#;
        let azure = r#""account":"a","container":"c","path":"p""#;
        for (kind, required, more, key) in [
            ("s3", s3, r#""server_side_encryption":"yes""#, "invalid server_side_encryption"),
            ("s3", s3, r#""server_side_encryption":"aws:kms","kms_key_id":"""#, "kms_key_id is empty"),
            ("s3", s3, r#""kms_key_id":"k""#, "kms_key_id needs"),
            ("s3", s3, r#""storage_class":"DEEP_ARCHIVE""#, "invalid storage_class"),
            ("s3", s3, r#""storage_class":"glacier""#, "invalid storage_class"),
            ("gcs", r#""bucket":"b","name":"n""#, r#""kms_key_id":"k""#, r#"unknown field "kms_key_id""#),
            ("azure", azure, r#""storage_class":"Cool""#, r#"unknown field "storage_class""#),
            ("azure", azure, r#""account_key":"k","sas_token":"t""#, "account_key and sas_token"),
            ("azure", azure, r#""endpoint":"a.example.com?sig=1""#, "endpoint must not"),
            ("azure", r#""account":"a""#, r#""path":"p""#, "container is missing"),
            ("azure", r#""account":"a.b/""#, r#""container":"c","path":"p""#, "invalid account"),
        ] {
            let error = parse_backup(&format!(r#"{{"type":"{kind}","history":{{}},"sub":{{{required},{more}}}}}"#));
            assert!(error.as_ref().is_err_and(|error| error.to_string().starts_with(key)), "{more}: {error:?}");
        }
    }

    #[test]
    fn a_missing_file_differs_from_an_invalid_one() {
        let world = rqlite_os::world();
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(matches!(backup(&world, file.path()), Err(Error::Invalid { .. })));
        assert!(matches!(backup(&world, &file.path().with_extension("missing")), Err(Error::Unreadable { .. })));
    }

    #[test]
    fn a_restore_file_is_parsed() {
        let settings = parse_restore(&format!(r#"{{"type":"s3","timeout":"5s","latest":true,{S3}}}"#)).unwrap();
        assert_eq!(
            (settings.timeout, settings.continue_on_failure, settings.latest),
            (Duration::from_secs(5), false, true)
        );
        let settings =
            parse_restore(r#"{"type":"file","continue_on_failure":true,"sub":{"dir":"/d","name":"n"}}"#).unwrap();
        assert_eq!((settings.timeout, settings.continue_on_failure), (RESTORE_TIMEOUT, true));

        let settings = parse_restore(&format!(r#"{{"type":"s3","at":"a/7","decrypt_with":"/key",{S3}}}"#)).unwrap();
        assert_eq!(
            settings.at,
            Target::Point(crate::archive::restore::RecoveryPoint::Entry { timeline: "a".into(), index: 7 })
        );
        assert!(matches!(&settings.location, Location::Encrypted(_, keys) if keys.decrypt_with == Path::new("/key")));
        let of_backups = parse_restore(&format!(r#"{{"type":"s3","interval":"5m","vacuum":true,{S3}}}"#));
        assert!(of_backups.is_ok(), "one file can serve for both");
        let unknown = parse_restore(&format!(r#"{{"type":"s3","time_out":"5s",{S3}}}"#));
        assert_eq!(unknown.unwrap_err().to_string(), r#"unknown field "time_out"; did you mean "timeout"?"#);
        let both = parse_restore(&format!(r#"{{"type":"s3","at":"a/7","latest":true,{S3}}}"#));
        assert_eq!(both.unwrap_err().to_string(), "at and latest exclude each other");
        let wrong = parse_restore(&format!(r#"{{"type":"s3","at":"12h",{S3}}}"#));
        assert_eq!(
            wrong.unwrap_err().to_string(),
            "at: 12h is neither a time such as 2026-12-21T14:03:00Z, nor TIMELINE/INDEX"
        );
    }

    #[test]
    fn a_secret_in_the_wrong_key_is_not_shown() {
        let azure = r#""type": "azure", "sub": {"container": "c", "path": "p", "account":"#;
        for fields in [
            format!(r#"{azure} "HIDDEN=="}}"#),
            format!(r#"{azure} "a", "endpoint": "AccountName=a;AccountKey=HIDDEN=="}}"#),
            format!(r#"{azure} "a"}}, "encrypt_to": "AGE-SECRET-KEY-HIDDEN""#),
            format!(r#"{azure} "a"}}, "decrypt_with": " # created: today\nAGE-SECRET-KEY-HIDDEN""#),
            r#""type": "s3", "sub": {"bucket": "b", "path": "p", "server_side_encryption": "HIDDEN"}"#.into(),
        ] {
            let error = parse_restore(&format!("{{{fields}}}")).unwrap_err().to_string();
            assert!(!error.contains("HIDDEN") && !error.contains("invalid character"), "{error}");
        }
    }
}

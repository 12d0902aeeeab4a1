//! Parses the configuration files of `-auto-backup` and `-auto-restore`. The format is rqlite's, with a few more
//! settings, which are marked "Not in rqlite". A [URL](url) can stand for such a file.

mod url;

#[cfg(test)]
mod tests;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::archive::retention::tiers::Tiers;
use crate::archive::settings::ArchiveSettings;
use crate::recovery::restore_error::Cause;
use crate::recovery::target::Target;
use rqlite_base::encoding;
use rqlite_base::go;
use rqlite_base::go::json::{decode, decode_ignoring, duration, parse};
use rqlite_base::reload;
use rqlite_base::secret::Secret;
use rqlite_base::world::World;
use rqlite_objects::encrypted::Keys;
use rqlite_objects::{Location, azure, folder, gcs, s3, with_scheme};
use rqlite_store::ids::ClusterId;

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
/// kind are ignored, because a file may still have them after its `type` was changed. Other fields are rejected
/// instead, so that a setting for encryption is never silently ignored.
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

/// An unset environment variable expands to an empty string, which must not silently turn off one of these fields of
/// `sub`.
const NEVER_EMPTY: [&str; 5] =
    ["server_side_encryption", "sse_kms_key_id", "kms_key_id", "kms_key_name", "storage_class"];

/// The files that this server or rqlite writes beside the backups in a directory.
const RESERVED_NAMES: [&str; 3] = ["METADATA.json", "METADATA.json.tmp", ".touch"];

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
    #[error("cannot use {url}: {source}")]
    Url { url: String, source: Cause },
}

/// Settings of automatic backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    pub location: Location,
    /// Whether a missing directory is created, as rqlite does for a file of settings.
    pub creates_directory: bool,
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
    /// See [`Location::prepare`].
    pub(crate) async fn prepare(&self, world: &World) -> Result<(), rqlite_objects::Error> {
        if self.location.directory().is_none() {
            return Ok(());
        }
        let (location, creates) = (self.location.clone(), self.creates_directory);
        folder::call(world, move |disk| location.prepare(disk, creates)).await
    }

    /// Returns the settings that find the newest state of these backups.
    pub(crate) fn for_recovery(&self) -> Restore {
        Restore {
            location: self.location.clone(),
            timeout: RESTORE_TIMEOUT,
            continue_on_failure: false,
            if_exists: false,
            latest: false,
            cluster: ClusterId::default(),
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
    pub cluster: ClusterId,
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
    Ok(Backup { creates_directory: is_file(world, path), ..read(world, path, BACKUP_FILE, parse_backup)? })
}

/// Parses the configuration file of `-auto-backup` at `path`, which contains `bytes`.
pub fn backup_in(world: &World, path: &Path, bytes: &[u8]) -> Result<Backup, Cause> {
    parse_backup(&expand(world, path, &encoding::decode(bytes)?))
}

/// Reads the configuration file of `-auto-restore` at `path`.
pub fn restore(world: &World, path: &Path) -> Result<Restore, Error> {
    read(world, path, RESTORE_FILE, parse_restore)
}

/// Reads the settings for a recovery from either kind of configuration file.
pub fn recovery_of(world: &World, path: &Path) -> Result<Restore, Error> {
    read(world, path, &path.display().to_string(), parse_restore)
}

/// Whether a flag names a configuration file, and neither a URL nor the directory of a store.
pub fn is_file(world: &World, path: &Path) -> bool {
    !url::is_url(path) && !world.disk.stat(path).is_ok_and(|stat| stat.is_dir)
}

/// Replaces the path of a store's directory by its URL, so that nothing later has to ask a file server what it is. A node
/// that `has_data` doesn't need its store to start, so for it a path that is away stands for a directory too, unless it is
/// named like a file of settings.
pub async fn resolve(world: &World, given: &Path, has_data: bool) -> Result<PathBuf, Cause> {
    if url::is_url(given) {
        return Ok(given.into());
    }
    let path = given.to_path_buf();
    let found = folder::call(world, move |disk| Ok(disk.stat(&path))).await;
    let may_be_away = has_data && given.extension().is_none_or(|it| it != "json") && !shown(given).contains('?');
    let is_directory = match found {
        Ok(Ok(stat)) => stat.is_dir,
        Ok(Err(error)) => may_be_away && error.kind() != ErrorKind::NotADirectory,
        Err(_) if may_be_away => true,
        Err(silent) => return Err(silent.into()),
    };
    Ok(if is_directory { url::of_directory(given)? } else { given.into() })
}

/// Returns the value of such a flag for a message. A URL may contain a secret by mistake.
pub fn shown(path: &Path) -> String {
    Secret::new(path.display().to_string()).shown()
}

/// Reads and parses the file at `path`. `file` is the name for it in error messages.
fn read<T>(world: &World, path: &Path, file: &str, parse: fn(&str) -> Result<T, Cause>) -> Result<T, Error> {
    if !is_file(world, path) {
        let parsed = url::settings(world, path).and_then(|settings| parse(&settings.to_string()));
        return parsed.map_err(|source| Error::Url { url: shown(path), source });
    }
    let bytes = reload::content(&*world.disk, path);
    let bytes = bytes.map_err(|error| Error::Unreadable { file: file.into(), source: error.into() })?;
    if bytes.starts_with(rqlite_db::check::MAGIC) {
        return Err(invalid(file)("this is a database, not a file of settings; load it with .restore in the shell"));
    }
    let text = encoding::decode(&bytes).map_err(invalid(file))?;
    parse(&expand(world, path, &text)).map_err(invalid(file))
}

/// Returns a function that turns an error about the settings in `file` into an [`Error`].
pub(crate) fn invalid<E: Into<Cause>>(file: &str) -> impl Fn(E) -> Error {
    move |error| Error::Invalid { file: file.into(), source: error.into() }
}

/// Returns the `text` of the file at `path`, with environment variables replaced by their values.
fn expand(world: &World, path: &Path, text: &str) -> String {
    go::expand(text, |name| {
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
        creates_directory: true,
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
        cluster: file.cluster.into(),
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
    let (key, other) = if matches!(kind, "gcs" | "file") { ("name", "path") } else { ("path", "name") };
    if matches!(kind, "s3" | "azure" | "gcs" | "file")
        && sub[other].is_string()
        && sub.as_object().is_some_and(|sub| !sub.keys().any(|found| found.eq_ignore_ascii_case(key)))
    {
        return Err(format!("{key} is missing: with the type {kind:?}, write {key:?} instead of {other:?}").into());
    }
    if let Some(key) = NEVER_EMPTY.iter().find(|key| sub[key] == "") {
        return Err(format!("{key} is empty; give it a value, or leave it out").into());
    }
    match kind {
        "s3" => {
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
            settings.check()?;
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
            if RESERVED_NAMES.contains(&name.as_str()) {
                return Err(format!("invalid file parameter: {name} is reserved; choose another name").into());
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

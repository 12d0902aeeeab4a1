//! Examines an object store for properties that make backups less safe without making them fail: ignored write
//! conditions, versioning, and lifecycle rules. `-auto-backup-test` prints the findings, and a leader logs the warnings
//! among them.

use std::fmt;

use super::pending_object::{TEST_ATTEMPTS, probe_name, sweep};
use rqlite_base::world::UnixTime;
use rqlite_objects::dialect::{ConditionForm, WriteKind};
use rqlite_objects::rules::{Action, Rule, Rules};
use rqlite_objects::{Bucket, Condition, Error, Http, Labels, Location, put, split};

/// One line of the report.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    Ok(String),
    /// Something is missing or unknown.
    Note(String),
    /// A setting of the bucket loses backups, or costs money.
    Warning(String),
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ok(text) => write!(f, "ok      {text}"),
            Self::Note(text) => write!(f, "note    {text}"),
            Self::Warning(text) => write!(f, "warning {text}"),
        }
    }
}

/// Whether the object store enforces the condition of one kind of write.
pub(crate) struct Enforcement {
    kind: WriteKind,
    form: ConditionForm,
    pub is_enforced: bool,
}

impl Enforcement {
    pub(crate) fn finding(&self) -> Finding {
        let header = if self.kind.replaces { "replace" } else { "create" };
        let what = format!("conditional write ({header}{})", if self.kind.is_multipart { ", multipart" } else { "" });
        let risk = "the leader compares the object just before it writes, so a deposed one could overwrite a newer backup \
                    only within that round trip";
        match self.form {
            ConditionForm::Omitted => {
                Finding::Note(format!("{what}: the store refuses the condition, so it isn't sent: {risk}"))
            }
            _ if !self.is_enforced => Finding::Note(format!("{what}: the store ignores the condition: {risk}")),
            ConditionForm::Unquoted => Finding::Ok(format!("{what}, with the ETag of If-Match unquoted")),
            ConditionForm::Standard => Finding::Ok(what),
        }
    }
}

/// Tries each kind of conditional write on the test object, once with a condition that holds and once with a condition
/// that doesn't. As a side effect, `http` learns the object store's dialect. The account must be able to read.
pub(crate) async fn conditions(
    bucket: &dyn Bucket,
    http: &Http,
    location: &Location,
) -> Result<Vec<Enforcement>, Error> {
    let mut probe = Probe { bucket, http, name: probe_name(location), writes: 0 };
    // A crash may have interrupted the last test.
    sweep(bucket, &probe.name, UnixTime::EPOCH).await;
    let testing = async {
        let mut found = probe.test(false).await?;
        found.extend(probe.test(true).await?);
        Ok(found)
    };
    let found = testing.await;
    // Some accounts may not delete objects. Then the next test overwrites the test object.
    let _ = bucket.remove(&probe.name).await;
    found
}

/// Writes the test object, and checks that the object store has applied the settings for new objects to it. The account
/// must be able to read.
pub(crate) async fn object_settings(bucket: &dyn Bucket, location: &Location) -> Result<Vec<Finding>, Error> {
    if !matches!(location.unencrypted(), Location::S3(settings) if settings.has_object_settings()) {
        return Ok(Vec::new());
    }
    let probe = probe_name(location);
    put(bucket, &probe, &Labels::new(), Condition::None, "?".into()).await?;
    let confirmed = bucket.confirm_settings(&probe).await;
    // Some accounts may not delete objects. Then the next test overwrites the test object.
    let _ = bucket.remove(&probe).await;
    Ok(confirmed?.into_iter().map(Finding::Ok).collect())
}

/// The test object.
struct Probe<'a> {
    bucket: &'a dyn Bucket,
    http: &'a Http,
    name: String,
    writes: usize,
}

impl Probe<'_> {
    /// Tests creating and replacing. Returns nothing for an object store that has no multipart uploads to test.
    async fn test(&mut self, is_multipart: bool) -> Result<Vec<Enforcement>, Error> {
        let removed = self.bucket.remove(&self.name).await;
        // If the account may not delete, the test object may still exist, so it must be written without a condition.
        let condition = if removed.is_ok() { Condition::Absent } else { Condition::None };
        let Some(outdated) = self.write_version(condition, is_multipart).await? else { return Ok(Vec::new()) };
        self.write_version(outdated.clone(), is_multipart).await?;
        let mut found = Vec::new();
        for (replaces, unmet) in [(false, Condition::Absent), (true, outdated)] {
            let kind = WriteKind { replaces, is_multipart };
            let is_enforced = self.is_refused(unmet, is_multipart).await?;
            found.push(Enforcement { kind, form: self.http.dialect().form(kind), is_enforced });
        }
        Ok(found)
    }

    /// Writes with a condition that holds. Returns the condition that the object is still this version.
    async fn write_version(&mut self, condition: Condition, is_multipart: bool) -> Result<Option<Condition>, Error> {
        let Some(labels) = self.write(condition, is_multipart).await? else { return Ok(None) };
        match self.bucket.head(&self.name).await? {
            Some(found) if found.labels == labels => Ok(Some(Condition::Matches(found.version))),
            _ => Err(Error::Failed("the store doesn't return the metadata that was just written".into())),
        }
    }

    async fn is_refused(&mut self, unmet: Condition, is_multipart: bool) -> Result<bool, Error> {
        for _ in 0..TEST_ATTEMPTS {
            match self.write(unmet.clone(), is_multipart).await {
                Err(Error::Changed) => return Ok(true),
                written => written?,
            };
        }
        Ok(false)
    }

    /// Writes the object and returns its labels, or `None` if the object store has no multipart uploads.
    async fn write(&mut self, condition: Condition, is_multipart: bool) -> Result<Option<Labels>, Error> {
        // An ETag may be a digest of the content, so each version needs its own.
        self.writes += 1;
        let content = "?".repeat(self.writes);
        let labels = Labels::from([("rqlite-probe".into(), self.writes.to_string())]);
        let mut upload = self.bucket.write(&self.name, &labels, condition, content.len() as u64).await?;
        let writing = async {
            if is_multipart && !upload.force_multipart() {
                return Ok(None);
            }
            upload.push(content.into()).await?;
            upload.finish().await.map(|()| Some(labels))
        };
        let written = writing.await;
        if !matches!(written, Ok(Some(_))) {
            upload.abort().await;
        }
        written
    }
}

/// Checks what versioning and lifecycle rules do to the objects of the backup `name`. `is_timed` says whether the names
/// of the backups begin with a time.
pub(crate) fn check_rules(Rules { is_versioned, lifecycle }: &Rules, name: &str, is_timed: bool) -> Vec<Finding> {
    let rules = lifecycle.as_deref().unwrap_or_default();
    // A rule that expires old versions only helps if it covers all our objects, so it must match their common prefix. A
    // harmful rule is reported even if it matches only a few.
    let common = if is_timed { split(name).0 } else { name };
    let expires_versions =
        rules.iter().any(|rule| rule.action == Action::ExpireNoncurrent && common.starts_with(&rule.prefix));
    let mut findings = vec![match is_versioned {
        None => Finding::Note("versioning: the store doesn't tell this account whether it is on".into()),
        Some(false) => Finding::Ok("versioning is off".into()),
        Some(true) if expires_versions => Finding::Ok("versioning is on, and a lifecycle rule expires noncurrent versions".into()),
        Some(true) => Finding::Warning(
            "versioning is on: the bucket keeps every backup that is replaced or deleted, in spite of keep; make sure that a \
             lifecycle rule expires noncurrent versions"
                .into(),
        ),
    }];
    for Rule { id, action, .. } in rules.iter().filter(|rule| touches(&rule.prefix, name, is_timed)) {
        let harm = match action {
            Action::Expire => {
                "deletes objects by their age, also those that a recovery still needs; exclude the backups from it, and use keep"
            }
            Action::MoveToColdStorage => {
                "moves objects to a storage class from which a recovery can't read them; exclude the backups from it"
            }
            Action::ExpireNoncurrent => continue,
        };
        findings.push(Finding::Warning(format!("lifecycle rule {id:?} {harm}")));
    }
    if lifecycle.is_none() {
        findings.push(Finding::Note("lifecycle rules: the store doesn't show them to this account".into()));
    } else if findings.len() == 1 {
        findings.push(Finding::Ok("no lifecycle rule deletes or archives backups".into()));
    }
    findings
}

/// Whether a backup of `name`, or an object of its log archive, may begin with `prefix`.
fn touches(prefix: &str, name: &str, is_timed: bool) -> bool {
    let archive = format!("{name}.history/");
    let is_time = |rest: &str| rest.bytes().all(|byte| byte.is_ascii_digit());
    archive.starts_with(prefix)
        || prefix.starts_with(&archive)
        || is_timed && prefix.strip_prefix(split(name).0).is_some_and(is_time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_that_harm_these_backups_are_warned_of() {
        for (prefix, action, is_timed, is_versioned, want) in [
            ("", Action::Expire, false, false, 1),
            ("a/", Action::MoveToColdStorage, false, false, 1),
            ("a/db.history/c/", Action::Expire, false, false, 1),
            ("a/20", Action::Expire, true, false, 1),
            ("a/20", Action::Expire, false, false, 0),
            ("b/", Action::Expire, true, false, 0),
            ("a/db2", Action::Expire, true, false, 0),
            ("a/", Action::Expire, false, true, 2),
            ("a/", Action::ExpireNoncurrent, true, true, 0),
            ("a/db", Action::ExpireNoncurrent, true, true, 1),
            ("b/", Action::ExpireNoncurrent, false, true, 1),
        ] {
            let lifecycle = Some(vec![Rule { id: "r".into(), prefix: prefix.into(), action }]);
            let findings = check_rules(&Rules { is_versioned: Some(is_versioned), lifecycle }, "a/db", is_timed);
            let warnings = findings.iter().filter(|finding| matches!(finding, Finding::Warning(_)));
            assert_eq!(warnings.count(), want, "{prefix} {action:?}: {findings:?}");
        }
    }
}

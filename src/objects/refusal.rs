//! Classifies the responses with which an object store refuses a request. Other crates see only the resulting
//! [`Error`]. Within this crate, the clients and the retry loop also branch on a few statuses, such as 404 and 416, and
//! on the [`Cause`]s that have a special meaning for one kind of request.
//!
//! The status and the error code decide. A message may quote the names of buckets and objects, so words in it prove
//! nothing. Where an object store has no code for a cause, the fixed beginning or end of its message is compared.
//!
//! The status 403 has several causes. An error code identifies some of them: the object is in cold storage, the bucket
//! is full, or the keys are wrong. Without such a code, the account may lack a permission, or the refusal may be
//! temporary, because it comes from a proxy or from credentials that are being renewed. The only way to tell these
//! apart is to see whether the refusal persists. [`super::retry`] therefore retries such a request, and callers see
//! only persistent refusals.

use std::error::Error as StdError;
use std::{fmt, iter};

use hyper::StatusCode;
use object_store::RetryError;

use super::Error;

/// Parts of the error codes that say that the object store is full, in lower case. They come from Ceph, MinIO,
/// Backblaze and Google, among others.
const FULL_CODES: [&str; 5] = ["quota", "storagefull", "insufficientstorage", "cap_exceeded", "storagelimit"];
/// Backblaze's S3 API sends this with the code `AccessDenied`.
const FULL_MESSAGE: &str = "Cannot upload files, storage cap exceeded";

/// Parts of the error codes that say that an object is locked, in lower case.
const LOCKED_CODES: [&str; 4] = ["objectlocked", "retentionpolicynotmet", "underactivehold", "blobimmutable"];
/// How the messages of S3 and MinIO about a locked object begin, and how Google's about a hold ends.
const LOCKED_MESSAGES: [&str; 2] =
    ["Access Denied because object protected by object lock", "Object is WORM protected"];
const HOLD_MESSAGE_END: &str = " until hold is removed.";

/// How S3's messages begin if a write needs a checksum. Their code is `InvalidRequest`.
const CHECKSUM_MESSAGES: [&str; 2] = ["Content-MD5 ", "Missing required header for this request: Content-MD5"];

/// The message of the library `object_store`, whose type for this error is private.
const RANGE_IGNORED: &str = "Received non-partial response when range requested";

/// Error codes of a 403 that the same request would get again.
const LASTING: [&str; 3] = ["SignatureDoesNotMatch", "InvalidAccessKeyId", "AuthenticationFailed"];

/// Error codes that say that the bucket is in another region. The first is our own, for a refusal without a body.
pub(crate) const WRONG_REGION: &str = "WrongRegion";
const REGION_CODES: [&str; 5] = [
    WRONG_REGION,
    "AuthorizationHeaderMalformed",
    "IllegalLocationConstraintException",
    "InvalidRegion",
    "PermanentRedirect",
];

/// Storage classes whose objects have to be restored before they can be read.
const COLD_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

/// What an object store has answered instead of doing a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// `None` if there was no HTTP response, as for a directory.
    pub(crate) status: Option<StatusCode>,
    /// Such as `AccessDenied`. Like the message, it may be empty.
    pub(crate) code: String,
    pub(crate) message: String,
    /// What has failed, such as `cannot read NAME`, if a caller has added that.
    pub(crate) subject: Box<str>,
}

impl Refusal {
    /// Reads a response of S3 or Azure.
    pub(crate) fn from_xml(status: StatusCode, body: &str) -> Self {
        let between = |tag: &str| {
            let (_, text) = body.split_once(&format!("<{tag}>"))?;
            // Azure adds lines with the id and the time of the request.
            text.split_once(&format!("</{tag}>"))?.0.lines().next()
        };
        let texts = ["Code", "Message"].map(|tag| between(tag).unwrap_or_default());
        let [code, message] = texts.map(|text| quick_xml::escape::unescape(text).unwrap_or(text.into()).into_owned());
        let refusal = Self { status: Some(status), code, message, subject: Box::default() };
        match between("Region").filter(|_| REGION_CODES.contains(&&*refusal.code)) {
            Some(region) => refusal.with_hint(&format!(
                "the bucket is in the region {region}; add region={region} to the URL, or \"region\" to the settings"
            )),
            None => refusal,
        }
    }

    /// Reads a response of Google's JSON API.
    pub(crate) fn from_json(status: StatusCode, body: &[u8]) -> Self {
        let body: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let fields = [&body["error"]["errors"][0]["reason"], &body["error"]["message"]];
        let [code, message] = fields.map(|field| field.as_str().unwrap_or_default().into());
        Self { status: Some(status), code, message, subject: Box::default() }
    }

    /// Returns the response behind an error of the library `object_store`, if there was one.
    pub(crate) fn behind(error: &(dyn StdError + 'static)) -> Option<Self> {
        let mut causes = iter::successors(Some(error), |&error| error.source());
        let failed = causes.find_map(|cause| cause.downcast_ref::<RetryError>())?;
        // S3 can fail after it has sent the status 200. That counts as a response that broke off.
        let status = failed.status().filter(|status| !status.is_success())?;
        Some(Self::from_xml(status, failed.body().unwrap_or_default()))
    }

    pub fn with_subject(self, subject: String) -> Self {
        Self { subject: subject.into(), ..self }
    }

    /// Adds to the message what the refusal means.
    pub(crate) fn with_hint(self, hint: &str) -> Self {
        let separator = if self.message.is_empty() { "" } else { ": " };
        Self { message: format!("{}{separator}{hint}", self.message), ..self }
    }

    pub(crate) fn classify(self) -> Error {
        let code = self.code.to_ascii_lowercase();
        let has_code = |parts: &[&str]| parts.iter().any(|part| code.contains(part));
        let is_full = has_code(&FULL_CODES) || self.message.starts_with(FULL_MESSAGE);
        let is_locked =
            has_code(&LOCKED_CODES) || self.begins_with(&LOCKED_MESSAGES) || self.message.ends_with(HOLD_MESSAGE_END);
        match (self.status.map_or(0, u16::from), self.code.as_str()) {
            (507, _) => Error::Full(self),
            // 429 and 503 aren't in this list, because with them a quota is a limit on the rate of requests.
            (400 | 403 | 409 | 413, _) if is_full => Error::Full(self),
            (400 | 403 | 409, _) if is_locked => Error::Locked(self),
            (403, "InvalidObjectState") | (409, "BlobArchived" | "BlobBeingRehydrated") => Error::Cold(self),
            (403, _) => Error::Forbidden(self),
            _ => Error::Refused(self),
        }
    }

    fn begins_with(&self, messages: &[&str]) -> bool {
        messages.iter().any(|message| self.message.starts_with(message))
    }
}

impl From<String> for Refusal {
    fn from(message: String) -> Self {
        Self { status: None, code: String::new(), message, subject: Box::default() }
    }
}

/// Formats the refusal in short, such as `403 Forbidden: SignatureDoesNotMatch: …`.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = self.status.map(|status| status.to_string()).unwrap_or_default();
        let parts = [&*self.subject, &status, &self.code, &self.message].into_iter().filter(|part| !part.is_empty());
        f.write_str(&Vec::from_iter(parts).join(": "))
    }
}

/// Why a request has failed, where that changes what a client does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The body of the request arrived too slowly. S3 reports this with the status 400.
    StalledBody,
    /// The write had no checksum. Buckets with object lock demand one.
    MissingChecksum,
    /// A range was requested, but the object store has answered with the whole object.
    RangeIgnored,
    /// Azure has refused a conditional write, because the blob isn't as the condition says.
    UnmetCondition,
}

/// Returns the cause of an error, if it is one that clients treat specially.
pub(crate) fn cause(error: &Error) -> Option<Cause> {
    match error {
        Error::Failed(text) if text == RANGE_IGNORED => Some(Cause::RangeIgnored),
        Error::Refused(refusal) => match refusal.code.as_str() {
            "RequestTimeout" => Some(Cause::StalledBody),
            "MissingContentMD5" => Some(Cause::MissingChecksum),
            "ConditionNotMet" | "BlobAlreadyExists" | "BlobNotFound" => Some(Cause::UnmetCondition),
            _ => refusal.begins_with(&CHECKSUM_MESSAGES).then_some(Cause::MissingChecksum),
        },
        _ => None,
    }
}

/// Whether a refusal may be temporary, and end by itself within seconds.
pub(crate) fn may_pass(error: &Error) -> bool {
    matches!(error, Error::Forbidden(refusal) if !LASTING.contains(&refusal.code.as_str()))
}

/// Whether the objects of a storage class have to be restored before they can be read.
pub(crate) fn is_cold(class: &str) -> bool {
    COLD_CLASSES.iter().any(|cold| class.eq_ignore_ascii_case(cold))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(status: u16, code: &str, message: &str) -> Refusal {
        let body = format!("<?xml version=\"1.0\"?><Error><Code>{code}</Code><Message>{message}</Message></Error>");
        Refusal::from_xml(status.try_into().unwrap(), &body)
    }

    #[test]
    fn the_error_code_tells_the_causes_of_a_403_apart() {
        for (status, code, message, want, passes) in [
            (403, "InvalidObjectState", "", Error::Cold as fn(Refusal) -> Error, false),
            (403, "QuotaExceeded", "", Error::Full, false),
            (400, "XMinioAdminBucketQuotaExceeded", "", Error::Full, false),
            (507, "", "", Error::Full, false),
            (429, "quotaExceeded", "", Error::Refused, false),
            (403, "AccessDenied", "Access Denied because object protected by object lock.", Error::Locked, false),
            (409, "BlobImmutableDueToPolicy", "", Error::Locked, false),
            (409, "BlobArchived", "", Error::Cold, false),
            (403, "SignatureDoesNotMatch", "", Error::Forbidden, false),
            (403, "AccessDenied", "", Error::Forbidden, true),
            (403, "", "", Error::Forbidden, true),
        ] {
            let refusal = refusal(status, code, message);
            let error = refusal.clone().classify();
            assert_eq!((may_pass(&error), error), (passes, want(refusal)));
        }
    }

    #[test]
    fn the_names_in_a_message_decide_nothing() {
        for name in ["quotations", "objectlocked", "InvalidObjectState", "InvalidAccessKeyId", "RequestTimeout"] {
            let message = format!("User backup is not authorized on arn:aws:s3:::{name}/Content-MD5");
            assert!(may_pass(&refusal(403, "AccessDenied", &message).classify()), "{name}");
            assert_eq!(cause(&refusal(400, "InvalidRequest", &message).classify()), None, "{name}");
        }
    }

    #[test]
    fn a_refusal_shows_the_fields_that_it_has() {
        assert_eq!(refusal(403, "AccessDenied", "No.").to_string(), "403 Forbidden: AccessDenied: No.");
        assert_eq!(refusal(404, "", "").to_string(), "404 Not Found");
        let body = br#"{"error": {"message": "No.", "errors": [{"reason": "retentionPolicyNotMet"}]}}"#;
        assert_eq!(Refusal::from_json(StatusCode::FORBIDDEN, body), refusal(403, "retentionPolicyNotMet", "No."));
    }
}

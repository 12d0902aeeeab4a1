//! Classifies the responses with which an object store refuses a request. Other crates see only the resulting
//! [`Error`]. Within this crate, the clients and the retry loop also branch on a few statuses, such as 404 and 416, and
//! on the [`Cause`]s that have a special meaning for one kind of request.
//!
//! The error code of a response is available only as text: the library `object_store` exposes it only in its messages,
//! and some object stores send a message without a code. This module is the only one that interprets that text.
//!
//! The status 403 has several causes. An error code identifies some of them: the object is in cold storage, the bucket
//! is full, or the keys are wrong. Without such a code, the account may lack a permission, or the refusal may be
//! temporary, because it comes from a proxy or from credentials that are being renewed. The only way to tell these
//! apart is to see whether the refusal persists. [`super::retry`] therefore retries such a request, and callers see
//! only persistent refusals.

use super::Error;

/// Substrings of error codes and messages that say that the object store is full, in lower case. They come from Ceph,
/// MinIO, Backblaze and Google, among others.
const FULL: [&str; 6] = ["quota", "storagefull", "insufficientstorage", "cap exceeded", "cap_exceeded", "storagelimit"];

/// Substrings of error codes and messages that say that an object is locked, in lower case. They come from S3, MinIO,
/// Google and Azure.
const LOCKED: [&str; 6] = [
    "protected by object lock",
    "objectlocked",
    "worm protected",
    "retention policy",
    "hold and cannot be",
    "blobimmutable",
];

/// Error codes of a 403 that the same request would get again.
const LASTING: [&str; 3] = ["SignatureDoesNotMatch", "InvalidAccessKeyId", "AuthenticationFailed"];

/// Storage classes whose objects have to be restored before they can be read.
const COLD_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

/// Returns the error for a response with this `status`. `text` has the object store's error code and message, if it has
/// sent any.
pub(crate) fn classify(status: Option<u16>, text: String) -> Error {
    let has_one_of = |parts: &[&str]| parts.iter().any(|part| text.to_lowercase().contains(part));
    match status {
        Some(507) => Error::Full(text),
        // 429 and 503 aren't in this list, because with them "quota" means a limit on the rate of requests.
        Some(400 | 403 | 409 | 413) if has_one_of(&FULL) => Error::Full(text),
        Some(400 | 403 | 409) if has_one_of(&LOCKED) => Error::Locked(text),
        Some(403) if text.contains("InvalidObjectState") => Error::Cold(text),
        Some(409) if text.contains("BlobArchived") || text.contains("BlobBeingRehydrated") => Error::Cold(text),
        Some(403) => Error::Forbidden(text),
        _ => Error::Failed(text),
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

/// The error codes and the parts of messages that identify each cause.
const CAUSES: [(&str, Cause); 6] = [
    ("RequestTimeout", Cause::StalledBody),
    ("Content-MD5", Cause::MissingChecksum),
    ("non-partial response", Cause::RangeIgnored),
    ("ConditionNotMet", Cause::UnmetCondition),
    ("BlobAlreadyExists", Cause::UnmetCondition),
    ("BlobNotFound", Cause::UnmetCondition),
];

/// Returns the cause of an error, if it is one that clients treat specially.
pub(crate) fn cause(error: &Error) -> Option<Cause> {
    let text = error.to_string();
    CAUSES.iter().find(|(code, _)| text.contains(code)).map(|(_, cause)| *cause)
}

/// Whether a refusal may be temporary, and end by itself within seconds.
pub(crate) fn may_pass(error: &Error) -> bool {
    matches!(error, Error::Forbidden(text) if !LASTING.iter().any(|code| text.contains(code)))
}

/// Whether the objects of a storage class have to be restored before they can be read.
pub(crate) fn is_cold(class: &str) -> bool {
    COLD_CLASSES.iter().any(|cold| class.eq_ignore_ascii_case(cold))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_code_tells_the_causes_of_a_403_apart() {
        for (status, text, want, passes) in [
            (403, "403 Forbidden: InvalidObjectState", Error::Cold as fn(String) -> Error, false),
            (403, "403 Forbidden: QuotaExceeded", Error::Full, false),
            (400, "400 Bad Request: XMinioAdminBucketQuotaExceeded", Error::Full, false),
            (507, "507 Insufficient Storage", Error::Full, false),
            (429, "429 Too Many Requests: the quota of requests", Error::Failed, false),
            (
                403,
                "403 Forbidden: AccessDenied: Access Denied because object protected by object lock.",
                Error::Locked,
                false,
            ),
            (409, "409 Conflict: BlobImmutableDueToPolicy", Error::Locked, false),
            (409, "409 Conflict: BlobArchived", Error::Cold, false),
            (403, "403 Forbidden: SignatureDoesNotMatch", Error::Forbidden, false),
            (403, "403 Forbidden: AccessDenied", Error::Forbidden, true),
            (403, "403 Forbidden", Error::Forbidden, true),
        ] {
            let error = classify(Some(status), text.into());
            assert_eq!((may_pass(&error), error), (passes, want(text.into())));
        }
    }
}

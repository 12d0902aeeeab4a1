//! Decides what a store means when it refuses a request. No other code looks at the statuses and error codes of refusals.
//!
//! The status 403 has several causes. An error code tells some of them: the object is in cold storage, the bucket is full, or the keys
//! are wrong. Otherwise the account may lack a right, or the refusal comes from a proxy or from credentials that are being renewed, and
//! will pass. Only time tells these apart, so [`super::retry`] repeats such a request, and callers see only refusals that have lasted.

use super::Error;

/// Parts of error codes and messages that say that the store has no room, in lower case. They are those of Ceph, MinIO, Backblaze and
/// Google, among others.
const FULL: [&str; 6] = ["quota", "storagefull", "insufficientstorage", "cap exceeded", "cap_exceeded", "storagelimit"];

/// Parts of error codes and messages that say that an object is locked, in lower case. They are those of S3, MinIO, Google and Azure.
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

/// Returns the error for a response with this `status`. `text` has the store's error code and message, if it has sent any.
pub(super) fn classify(status: Option<u16>, text: String) -> Error {
    let has_one_of = |parts: &[&str]| parts.iter().any(|part| text.to_lowercase().contains(part));
    match status {
        Some(507) => Error::Full(text),
        // With 429 and 503, "quota" means a rate of requests.
        Some(400 | 403 | 409 | 413) if has_one_of(&FULL) => Error::Full(text),
        Some(400 | 403 | 409) if has_one_of(&LOCKED) => Error::Locked(text),
        Some(403) if text.contains("InvalidObjectState") => Error::Cold(text),
        Some(409) if text.contains("BlobArchived") || text.contains("BlobBeingRehydrated") => Error::Cold(text),
        Some(403) => Error::Forbidden(text),
        _ => Error::Failed(text),
    }
}

/// Whether a refusal may end by itself within seconds.
pub(super) fn may_pass(error: &Error) -> bool {
    matches!(error, Error::Forbidden(text) if !LASTING.iter().any(|code| text.contains(code)))
}

/// Whether the objects of a storage class can't be read.
pub(super) fn is_cold(class: &str) -> bool {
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

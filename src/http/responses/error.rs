//! Decides which HTTP status and message the client gets for each [`Failure`].
//!
//! rqlite answers the same error differently at different endpoints, so the response depends on both the failure and
//! the endpoint.

use std::error::Error;
use std::sync::Arc;

use crate::requests::body;
use rqlite_base::phrases;
use rqlite_base::world::panics::Panicked;
use rqlite_store::members;

/// The kind of an endpoint. The kind decides how failures are answered, whether requests wait for the store while the
/// node starts, and which counters record forwarded requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    Execute,
    /// `/db/execute?queue`.
    Queue,
    Query,
    Request,
    /// The endpoints of Hrana streams, such as `/v3/pipeline`.
    Stream,
    Sql,
    Load,
    Backup,
    /// `/boot` and `/db/optimize`, which only the leader answers, and which no node forwards.
    Boot,
    Snapshot,
    Leader,
    Remove,
    Promote,
    Demote,
    /// `/status`, `/nodes` and the other pages that show the state of a node. With `node=`, another node answers them.
    Status,
}

impl Endpoint {
    /// Whether requests to this endpoint contain SQL or data, and so can't be served before the store is open.
    pub(crate) fn needs_store(self) -> bool {
        use Endpoint as E;
        matches!(self, E::Execute | E::Queue | E::Query | E::Request | E::Stream | E::Sql | E::Load)
    }

    /// Whether this endpoint is about the members of the cluster. Its errors are then JSON.
    pub(crate) fn concerns_members(self) -> bool {
        matches!(self, Self::Leader | Self::Remove | Self::Promote | Self::Demote)
    }
}

/// The error behind a [`Failure`]. It is in an `Arc` so that a failure can be cloned: all retries of a COMMIT get the
/// same failure.
pub(crate) type Cause = Arc<dyn Error + Send + Sync>;

/// Converts an error, or a message for the client, into a [`Cause`].
pub(crate) fn cause(error: impl Into<Box<dyn Error + Send + Sync>>) -> Cause {
    error.into().into()
}

/// Why a request failed. Errors of other modules are converted into this type.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Body(#[from] body::Error),
    /// A parameter or an uploaded file that the endpoint can't use.
    #[error("{0}")]
    Invalid(#[source] Cause),
    #[error("query not specified")]
    QueryNotSpecified,
    #[error("request too large")]
    TooLarge,
    /// The client stopped sending the body.
    #[error("timeout reading request body")]
    BodyTimeout,

    /// Another node has forwarded the request, but this node doesn't accept the client's credentials or permissions.
    #[error("not authorized")]
    Unauthorized,

    /// The client asked for a redirect to the leader (`redirect`).
    #[error("redirected to {location}")]
    Redirected { location: String },
    /// The client asked for a redirect, but this node knows of no leader. Nothing was done.
    #[error("{}", phrases::LEADER_NOT_FOUND)]
    RedirectTargetUnknown,

    /// There is no leader, or it has lost its quorum. Nothing was done, so clients may send the request again.
    #[error("{}", phrases::LEADER_NOT_FOUND)]
    LeaderNotFound,
    /// The leader couldn't be reached, or has failed to answer a read. Nothing was done.
    #[error("{0}")]
    Undelivered(#[source] Cause),
    /// The leader has failed to answer. The request may have been carried out.
    #[error("{0}")]
    Transport(#[source] Cause),
    /// The client asked for the state of a node that isn't in the cluster.
    #[error("no node has the id {0}")]
    NoSuchNode(String),
    /// The client wants a node that isn't in the cluster to lead, or to change its role.
    #[error("{}", members::Error::NodeNotFound)]
    NotMember,
    #[error("not leader")]
    NotLeader,
    /// Another node has forwarded the request to this node, but the leader is the node at the given address. Nothing
    /// was done.
    #[error("not leader")]
    OtherLeader(String),
    #[error("leadership lost while committing log")]
    LeadershipLost,
    #[error("timed out enqueuing operation")]
    EnqueueTimeout,
    /// Only production could answer the request. Nothing was done.
    #[error("{0}")]
    Standby(#[source] Cause),
    #[error("stale read")]
    StaleRead,
    #[error("store not open")]
    NotOpen,
    #[error("store not ready")]
    NotReady,
    /// The node is shutting down. The operation may nevertheless have been carried out.
    #[error("node is stopping")]
    Stopping,

    #[error("{}", phrases::DISALLOWED_PRAGMA)]
    DisallowedPragma,
    /// This server has refused the whole request, although rqlite would run it. See `src/store/statements/precheck.rs`
    /// for examples.
    #[error("{0}")]
    Refused(String),
    /// SQLite's message for a request that failed as a whole, for example because its COMMIT failed.
    #[error("{0}")]
    Sql(#[source] Cause),
    /// An interactive transaction has a conflict, was lost, or can't begin yet.
    #[error("{0}")]
    Transaction(#[source] Cause),

    #[error("queue wait timeout")]
    QueueWaitTimeout,
    #[error("too busy")]
    TooBusy,
    /// Writes are refused while the disk has too little free space.
    #[error("insufficient disk space")]
    DiskLow,

    /// A backup waited for a load to end, but that took too long.
    #[error("load in progress")]
    BackupBlockedByLoad,
    #[error("cannot read the backup: {0}")]
    Download(#[source] Cause),
    #[error("cannot read the log archive: {0}")]
    Archive(#[source] Cause),
    /// Something that the request needs, such as the database at a recovery point, isn't available yet.
    #[error("{0}")]
    RetryLater(#[source] Cause),

    #[error("load already in progress")]
    LoadInProgress,
    #[error("invalid SQLite data: {0}")]
    InvalidSqlite(String),
    #[error("insufficient disk space: need {need} bytes, {free} free")]
    DiskTooSmall { need: u64, free: u64 },
    #[error("load outcome unknown: {0}")]
    LoadOutcomeUnknown(String),

    /// `/boot`: the body is shorter than the header of a database file.
    #[error("EOF")]
    BootTooShort,
    /// `/boot`: the body doesn't begin like a database file.
    #[error("invalid SQLite data")]
    BootNotSqlite,
    #[error("not single-node")]
    NotSingleNode,

    #[error("invalid JSON: {0}")]
    InvalidJson(#[source] Cause),

    /// A bug: there was a panic while the request was parsed, or its response rendered.
    #[error("internal error")]
    Panicked,
    /// Any other error.
    #[error("{0}")]
    Internal(#[source] Cause),
}

impl Failure {
    pub(crate) fn invalid(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Invalid(cause(error))
    }
}

impl From<Panicked> for Failure {
    fn from(_: Panicked) -> Self {
        Failure::Panicked
    }
}

impl From<members::Error> for Failure {
    fn from(error: members::Error) -> Self {
        match error {
            members::Error::NotLeader => Failure::LeaderNotFound,
            members::Error::NodeNotFound => Failure::NotMember,
            error => Failure::Internal(cause(error)),
        }
    }
}

/// How a failed request is answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// 200 with `{"results":[],"error":text}`.
    Envelope(String),
    /// 200 with `{"results":[{"error":text}],"error":text}`. Some clients look for errors only in the results, and
    /// crash if there is no result.
    EnvelopeWithResult(String),
    /// A response with this status, whose text/plain body is `text` and a line break. If the endpoint
    /// [concerns the members](Endpoint::concerns_members), the body is `{"error":text}`, except for a 400.
    Plain { status: u16, text: String, retry_after_secs: Option<u32> },
    /// A 301 to this URL.
    Redirect { location: String },
}

/// Returns the response to `failure` at `endpoint`.
///
/// rqlite has no 413, no 507, no 503 `too busy`, and no 408 for a body that doesn't arrive.
///
/// Source: `docs/reference/http.md`, `docs/reference/backup-and-restore.md`, `docs/reference/server.md`.
pub(crate) fn answer(endpoint: Endpoint, failure: &Failure) -> Reply {
    use Failure as F;
    match failure {
        F::Body(_) | F::Invalid(_) | F::QueryNotSpecified => plain(400, failure.to_string()),
        F::InvalidSqlite(_) | F::BootNotSqlite | F::InvalidJson(_) => plain(400, failure.to_string()),
        F::Unauthorized if endpoint.concerns_members() => plain(401, "unauthorized".into()),
        F::Unauthorized => plain(401, format!("remote {} not authorized", operation(endpoint))),
        F::NoSuchNode(_) | F::NotMember => plain(404, failure.to_string()),
        F::QueueWaitTimeout | F::BodyTimeout => plain(408, failure.to_string()),
        F::TooLarge => plain(413, failure.to_string()),
        F::Redirected { location } => Reply::Redirect { location: location.clone() },

        F::RedirectTargetUnknown | F::Internal(_) => plain(500, failure.to_string()),
        F::Panicked | F::DiskTooSmall { .. } | F::LoadOutcomeUnknown(_) => plain(500, failure.to_string()),
        F::Stopping | F::Download(_) => plain(500, failure.to_string()),
        F::LeaderNotFound | F::TooBusy | F::LoadInProgress | F::Standby(_) => plain(503, failure.to_string()),
        F::NotSingleNode | F::BootTooShort | F::OtherLeader(_) | F::Archive(_) => plain(503, failure.to_string()),
        // rqlite answers these failures with status 200. Some clients treat that as success, so they lose writes or see
        // no rows.
        F::NotOpen | F::NotReady if endpoint.needs_store() => plain(503, failure.to_string()),
        F::BackupBlockedByLoad => Reply::Plain { status: 503, text: failure.to_string(), retry_after_secs: Some(1) },
        F::RetryLater(_) => Reply::Plain { status: 503, text: failure.to_string(), retry_after_secs: Some(5) },
        F::Undelivered(why) if endpoint == Endpoint::Stream => answer(endpoint, &F::RetryLater(why.clone())),
        F::Undelivered(why) => answer(endpoint, &F::Transport(why.clone())),
        F::DiskLow => plain(507, failure.to_string()),

        F::Transport(_)
        | F::NotLeader
        | F::LeadershipLost
        | F::EnqueueTimeout
        | F::StaleRead
        | F::NotOpen
        | F::NotReady
        | F::DisallowedPragma
        | F::Refused(_)
        | F::Sql(_)
        | F::Transaction(_) => answer_request_error(endpoint, failure),
    }
}

/// Returns the response to a request that failed as a whole. Most `/db` endpoints report this in the body of a 200.
fn answer_request_error(endpoint: Endpoint, failure: &Failure) -> Reply {
    use Endpoint as E;
    match (endpoint, failure) {
        (E::Execute | E::Query | E::Request | E::Queue | E::Load, Failure::Refused(why)) => {
            Reply::EnvelopeWithResult(why.clone())
        }
        (E::Execute | E::Query | E::Request | E::Sql, _) => Reply::Envelope(failure.to_string()),
        (E::Queue | E::Load, Failure::DisallowedPragma) => Reply::Envelope(failure.to_string()),
        // Only a load of SQL text can fail with an SQL error.
        (E::Load, Failure::Sql(_) | Failure::Transaction(_)) => Reply::Envelope(failure.to_string()),
        (E::Load, Failure::Transport(why)) => plain(500, format!("remote node failed to load: {why}")),
        (E::Status, Failure::NotOpen) => plain(503, format!("store nodes: {failure}")),
        (E::Snapshot | E::Leader, Failure::NotOpen) | (E::Boot, _) => plain(503, failure.to_string()),
        (E::Queue | E::Stream | E::Load | E::Backup | E::Snapshot | E::Status, _)
        | (E::Leader | E::Remove | E::Promote | E::Demote, _) => plain(500, failure.to_string()),
    }
}

/// Returns what rqlite calls the operation of an endpoint.
fn operation(endpoint: Endpoint) -> &'static str {
    match endpoint {
        Endpoint::Execute | Endpoint::Queue => "Execute",
        Endpoint::Query | Endpoint::Sql => "query",
        Endpoint::Request | Endpoint::Stream => "Request",
        Endpoint::Backup => "backup",
        Endpoint::Load | Endpoint::Boot => "load",
        Endpoint::Snapshot => "snapshot",
        Endpoint::Leader | Endpoint::Remove | Endpoint::Promote | Endpoint::Demote => "change of members",
        Endpoint::Status => "status",
    }
}

fn plain(status: u16, text: String) -> Reply {
    Reply::Plain { status, text, retry_after_secs: None }
}

#[cfg(test)]
mod tests {
    use super::{Endpoint, Failure, Reply, answer, cause};
    use crate::requests::body;

    const ENDPOINTS: [Endpoint; 15] = [
        Endpoint::Execute,
        Endpoint::Queue,
        Endpoint::Query,
        Endpoint::Request,
        Endpoint::Stream,
        Endpoint::Sql,
        Endpoint::Load,
        Endpoint::Backup,
        Endpoint::Boot,
        Endpoint::Snapshot,
        Endpoint::Leader,
        Endpoint::Remove,
        Endpoint::Promote,
        Endpoint::Demote,
        Endpoint::Status,
    ];

    #[test]
    fn s06_the_whole_map() {
        let failures = [
            Failure::Body(body::Error::InvalidJson),
            Failure::invalid("why"),
            Failure::QueryNotSpecified,
            Failure::InvalidSqlite("file is not a database".into()),
            Failure::BootNotSqlite,
            Failure::InvalidJson(cause("why")),
            Failure::NoSuchNode("n9".into()),
            Failure::NotMember,
            Failure::QueueWaitTimeout,
            Failure::BodyTimeout,
            Failure::TooLarge,
            Failure::Redirected { location: "http://host:4001/db/query".into() },
            Failure::RedirectTargetUnknown,
            Failure::Panicked,
            Failure::Internal(cause("why")),
            Failure::Stopping,
            Failure::Archive(cause("why")),
            Failure::RetryLater(cause("why")),
            Failure::DiskTooSmall { need: 2, free: 1 },
            Failure::LoadOutcomeUnknown("why".into()),
            Failure::LeaderNotFound,
            Failure::TooBusy,
            Failure::LoadInProgress,
            Failure::NotSingleNode,
            Failure::BootTooShort,
            Failure::BackupBlockedByLoad,
            Failure::DiskLow,
            Failure::Transport(cause("read protobuf length: EOF")),
            Failure::NotLeader,
            Failure::LeadershipLost,
            Failure::EnqueueTimeout,
            Failure::StaleRead,
            Failure::NotOpen,
            Failure::NotReady,
            Failure::DisallowedPragma,
            Failure::Refused("why".into()),
            Failure::Sql(cause("cannot commit - no transaction is active")),
        ];
        insta::assert_snapshot!(failures.iter().map(print).collect::<String>(), @r"
        Body | all | 400 invalid JSON body
        Invalid | all | 400 why
        QueryNotSpecified | all | 400 query not specified
        InvalidSqlite | all | 400 invalid SQLite data: file is not a database
        BootNotSqlite | all | 400 invalid SQLite data
        InvalidJson | all | 400 invalid JSON: why
        NoSuchNode | all | 404 no node has the id n9
        NotMember | all | 404 node not found in cluster
        QueueWaitTimeout | all | 408 queue wait timeout
        BodyTimeout | all | 408 timeout reading request body
        TooLarge | all | 413 request too large
        Redirected | all | 301 http://host:4001/db/query
        RedirectTargetUnknown | all | 500 leader not found
        Panicked | all | 500 internal error
        Internal | all | 500 why
        Stopping | all | 500 node is stopping
        Archive | all | 503 cannot read the log archive: why
        RetryLater | all | 503 why (Retry-After: 5)
        DiskTooSmall | all | 500 insufficient disk space: need 2 bytes, 1 free
        LoadOutcomeUnknown | all | 500 load outcome unknown: why
        LeaderNotFound | all | 503 leader not found
        TooBusy | all | 503 too busy
        LoadInProgress | all | 503 load already in progress
        NotSingleNode | all | 503 not single-node
        BootTooShort | all | 503 EOF
        BackupBlockedByLoad | all | 503 load in progress (Retry-After: 1)
        DiskLow | all | 507 insufficient disk space
        Transport | Execute Query Request Sql | 200 error: read protobuf length: EOF
        Transport | Queue Stream Backup Snapshot Leader Remove Promote Demote Status | 500 read protobuf length: EOF
        Transport | Load | 500 remote node failed to load: read protobuf length: EOF
        Transport | Boot | 503 read protobuf length: EOF
        NotLeader | Execute Query Request Sql | 200 error: not leader
        NotLeader | Queue Stream Load Backup Snapshot Leader Remove Promote Demote Status | 500 not leader
        NotLeader | Boot | 503 not leader
        LeadershipLost | Execute Query Request Sql | 200 error: leadership lost while committing log
        LeadershipLost | Queue Stream Load Backup Snapshot Leader Remove Promote Demote Status | 500 leadership lost while committing log
        LeadershipLost | Boot | 503 leadership lost while committing log
        EnqueueTimeout | Execute Query Request Sql | 200 error: timed out enqueuing operation
        EnqueueTimeout | Queue Stream Load Backup Snapshot Leader Remove Promote Demote Status | 500 timed out enqueuing operation
        EnqueueTimeout | Boot | 503 timed out enqueuing operation
        StaleRead | Execute Query Request Sql | 200 error: stale read
        StaleRead | Queue Stream Load Backup Snapshot Leader Remove Promote Demote Status | 500 stale read
        StaleRead | Boot | 503 stale read
        NotOpen | Execute Queue Query Request Stream Sql Load Boot Snapshot Leader | 503 store not open
        NotOpen | Backup Remove Promote Demote | 500 store not open
        NotOpen | Status | 503 store nodes: store not open
        NotReady | Execute Queue Query Request Stream Sql Load Boot | 503 store not ready
        NotReady | Backup Snapshot Leader Remove Promote Demote Status | 500 store not ready
        DisallowedPragma | Execute Queue Query Request Sql Load | 200 error: disallowed pragma
        DisallowedPragma | Stream Backup Snapshot Leader Remove Promote Demote Status | 500 disallowed pragma
        DisallowedPragma | Boot | 503 disallowed pragma
        Refused | Execute Queue Query Request Load | 200 error, also in a result: why
        Refused | Stream Backup Snapshot Leader Remove Promote Demote Status | 500 why
        Refused | Sql | 200 error: why
        Refused | Boot | 503 why
        Sql | Execute Query Request Sql Load | 200 error: cannot commit - no transaction is active
        Sql | Queue Stream Backup Snapshot Leader Remove Promote Demote Status | 500 cannot commit - no transaction is active
        Sql | Boot | 503 cannot commit - no transaction is active
        ");
    }

    #[test]
    fn a_failure_keeps_its_cause() {
        let failure = Failure::from(rqlite_store::Error::ClientGone);
        let Failure::Internal(cause) = &failure else { panic!("{failure:?}") };
        assert!(cause.is::<rqlite_store::Error>());
        assert!(std::error::Error::source(&failure).is_some());
    }

    /// Prints one line for each group of endpoints that give the same response.
    fn print(failure: &Failure) -> String {
        let mut groups: Vec<(String, Vec<String>)> = Vec::new();
        for endpoint in ENDPOINTS {
            let text = print_answer(&answer(endpoint, failure));
            let name = format!("{endpoint:?}");
            match groups.iter_mut().find(|(answer, _)| *answer == text) {
                Some((_, names)) => names.push(name),
                None => groups.push((text, vec![name])),
            }
        }

        let name = format!("{failure:?}");
        let name = name.split([' ', '(']).next().unwrap_or("");
        let line = |(text, names): &(String, Vec<String>)| {
            let names = if names.len() == ENDPOINTS.len() { "all".to_string() } else { names.join(" ") };
            format!("{name} | {names} | {text}\n")
        };
        groups.iter().map(line).collect()
    }

    fn print_answer(answer: &Reply) -> String {
        match answer {
            Reply::Envelope(text) => format!("200 error: {text}"),
            Reply::EnvelopeWithResult(text) => format!("200 error, also in a result: {text}"),
            Reply::Plain { status, text, retry_after_secs: None } => format!("{status} {text}"),
            Reply::Plain { status, text, retry_after_secs: Some(secs) } => {
                format!("{status} {text} (Retry-After: {secs})")
            }
            Reply::Redirect { location } => format!("301 {location}"),
        }
    }
}

//! `/db/query?at=` and `/db/request?at=`: time-travel queries.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hyper::header::HeaderValue;

use crate::api::{Body, Call, Failure, Params, Response};
use crate::endpoints::data::query;
use crate::middleware::proxy;
use crate::requests::params::{Execution, Timeout, parameters};
use crate::requests::receive;
use crate::requests::receive::Received;
use crate::responses::error::cause;
use crate::responses::results;
use rqlite_backup::archive::names;
use rqlite_backup::archive::restore::RecoveryPoint;
use rqlite_backup::time_travel::{CopySource, Error, PITR_OFF};
use rqlite_base::go::time::rfc3339;
use rqlite_base::point_name;
use rqlite_base::typed_time;
use rqlite_base::world::UnixTime;
use rqlite_store::course::Course;
use rqlite_store::ids::TimelineId;
use rqlite_store::query::ConsistencyLevel;
use rqlite_store::time_travel::{DatabaseCopy, Source};

/// The response header that says how the node has interpreted a time in `at`.
const AT_HEADER: &str = "x-rqlite-at-time";

/// How long to wait for other nodes to report how far back their recent past reaches. Their answers only improve an
/// error message.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

const BEHIND: &str = "this node doesn't have the latest writes yet; retry later";

/// The value of the parameter `at`.
#[derive(Clone)]
pub(crate) enum At {
    Point(RecoveryPoint),
    /// The name of a recovery point. Only a node with the log archive can look it up.
    Name(String),
}

parameters! {
    pub(crate) struct Past {
        /// A recovery point: a time, `TIMELINE/INDEX`, or a name from `/recovery-points` or `/db/open`. Needs the
        /// permission `history`.
        at: Option<String>,
        execution: Execution,
    }
}

parameters! {
    pub(crate) struct PastQuery {
        /// The SQL of a GET request.
        q: Option<String>,
        past: Past,
    }
}

pub(crate) async fn query(call: Call, Params(params): Params<PastQuery>, body: Body) -> Result<Response, Failure> {
    let PastQuery { q, past: Past { at, execution } } = params;
    let point = parse_point(&call, &at.unwrap_or_default())?;
    read(&call, &execution, point, query::receive(&call, q, body).await?).await
}

pub(crate) async fn request(call: Call, Params(params): Params<Past>, body: Body) -> Result<Response, Failure> {
    let point = parse_point(&call, &params.at.unwrap_or_default())?;
    let received = receive::json(&call, body).await?;
    if call.store()?.has_write(received.statements.clone()).await? {
        return Err(Failure::invalid("at: the past can't be changed, so all statements must be reads"));
    }
    read(&call, &params.execution, point, received).await
}

async fn read(call: &Call, params: &Execution, point: At, received: Received) -> Result<Response, Failure> {
    let Received { statements, bytes, held } = received;
    let time = understood(&point);
    if needs_leader(call, &point)
        && let Some(response) = proxy::forward_patiently(call, params.forwarding, bytes).await?
    {
        return Ok(with_time(response, time));
    }
    let database = database_at(call, point, params.forwarding.timeout).await?;
    let query = query::query(params, statements, ConsistencyLevel::None, query::LINEARIZABLE_TIMEOUT);
    results::read(call, params, database.query(query).await?, held, None)
        .await
        .map(|response| with_time(response, time))
}

/// Whether a request for this recovery point has to be answered by the leader. That is the case if this node has no
/// access to the log archive (a read replica may have none), if it is still waiting for a database, or if `at` names a
/// file from `/db/open`. Only the leader has such files.
pub(crate) fn needs_leader(call: &Call, at: &At) -> bool {
    !has_log_archive(call)
        || matches!(at, At::Point(point) if is_file(point))
        || call.store().is_ok_and(|store| store.awaits_database())
}

fn is_file(point: &RecoveryPoint) -> bool {
    matches!(point, RecoveryPoint::Entry { timeline, .. } if Source::of(timeline) == Source::File)
}

pub(crate) fn has_log_archive(call: &Call) -> bool {
    call.api.backups().is_some_and(|backups| backups.archiver().is_some())
}

/// Parses the recovery point in the parameter `at`.
pub(crate) fn parse_point(call: &Call, at: &str) -> Result<At, Failure> {
    if point_name::is_valid(at) {
        return Ok(At::Name(at.into()));
    }
    let now = call.api.world.clock.now();
    match RecoveryPoint::parse(at, now) {
        Ok(RecoveryPoint::Time { time, .. }) if time > now => {
            Err(Failure::invalid(format!("at: this time is in the future: {}", rfc3339(Some(time)))))
        }
        Ok(point) => Ok(At::Point(point)),
        Err(error) => Err(Failure::invalid(format!("at: {error}"))),
    }
}

/// If the recovery point was given as a time, returns that time as the node has interpreted it, in RFC 3339.
pub(crate) fn understood(at: &At) -> Option<String> {
    if let At::Point(RecoveryPoint::Time { time, .. }) = at { Some(rfc3339(Some(*time))) } else { None }
}

/// Adds the interpreted `time` to a response as a header, unless the leader has already set that header.
pub(crate) fn with_time(mut response: Response, time: Option<String>) -> Response {
    if let Some(time) = time.and_then(|time| HeaderValue::try_from(time).ok()) {
        response.headers_mut().entry(AT_HEADER).or_insert(time);
    }
    response
}

/// Returns the database as it was at `point`.
///
/// Errors: [`Failure::RetryLater`] while it is being restored.
pub(crate) async fn database_at(call: &Call, point: At, timeout: Timeout) -> Result<Arc<DatabaseCopy>, Failure> {
    database_within(call, point, Course::default(), timeout).await
}

/// Like [`database_at`], without what the `course` leaves out.
pub(super) async fn database_within(
    call: &Call,
    at: At,
    course: Course,
    timeout: Timeout,
) -> Result<Arc<DatabaseCopy>, Failure> {
    let timeout = timeout.or_default();
    let time = understood(&at);
    let (point, is_named) = match at {
        At::Point(point) => (point, false),
        At::Name(name) => (find_name(call, &name).await?, true),
    };
    if is_file(&point) {
        return Ok(call.api.time_travel.held(&point)?);
    }
    let backups = call.api.backups();
    let store = call.store()?;
    let archiver = backups.as_ref().and_then(|backups| backups.archiver());
    if archiver.is_none() && !store.time_travel().has_recent_past() {
        return Err(Failure::invalid(format!("{PITR_OFF}, or set -recent-past to more than 0s")));
    }
    let end = store.log().applied_end();
    match &point {
        RecoveryPoint::Time { time, .. } if end.time.is_none_or(|last| last <= *time) => {
            catch_up(call, timeout).await?
        }
        RecoveryPoint::Entry { timeline, index } if *index >= end.next => {
            ensure_applied(call, timeline, *index, timeout).await?
        }
        _ => {}
    }
    let mut source = CopySource::new(&call.api.world, store, archiver);
    source.course = course;
    source.is_named = is_named;
    let copy = match call.api.time_travel.get(source, point.clone(), timeout).await {
        Err(error @ Error::TooOld(_)) => {
            Err(Error::Unknown(format!("{error}. {}", way_further_back(call, &point).await?)))
        }
        copy => copy,
    };
    match (copy, time) {
        (Err(Error::Unknown(why)), Some(time)) => Err(Failure::invalid(format!("{why}\nThe time was read as {time}"))),
        // The message includes the absolute time for the retry. A relative time, such as `10m`, would mean a later
        // recovery point in the next request.
        (Err(Error::Preparing(progress)), Some(time)) => {
            Err(Error::Preparing(format!("as of {time}: {progress}")).into())
        }
        (copy, _) => Ok(copy?),
    }
}

/// Returns the recovery point with this `name`. The object store is asked each time, because the name may have been
/// removed and then given to another recovery point.
async fn find_name(call: &Call, name: &str) -> Result<RecoveryPoint, Failure> {
    let found = match call.api.backups().filter(|backups| backups.archiver().is_some()) {
        Some(backups) => backups.find_name(name).await?,
        None => None,
    };
    found
        .map(|point| point.entry())
        .ok_or_else(|| Failure::invalid(format!("at: {}", names::unknown(name, typed_time::EXAMPLES))))
}

/// Returns advice on how to reach a recovery point that is older than this node's recent past. A node's recent past
/// starts over when the node installs a snapshot, so another node's recent past may reach further back.
async fn way_further_back(call: &Call, point: &RecoveryPoint) -> Result<String, Failure> {
    let cluster = &call.open()?.cluster;
    let members = call.store()?.members().list();
    let voters = members.iter().filter(|member| member.is_voter && member.id != call.api.config.node_id);
    let asked = voters.map(async |member| {
        let begins = cluster.describe(&member.node.raft_addr, DESCRIBE_TIMEOUT).await.ok()?.recent_past?;
        let has_it = match point {
            RecoveryPoint::Entry { index, .. } => begins.index <= *index,
            RecoveryPoint::Time { time, .. } => UnixTime::from_millis(begins.time_ms) <= *time,
        };
        has_it.then_some(&member.id)
    });
    Ok(match join_all(asked).await.into_iter().flatten().next() {
        Some(id) => format!(
            "But node {id} has it. Let that node lead, with POST /leader and the body {}, and then ask again",
            serde_json::json!({"id": id})
        ),
        None => "To reach further back, raise -recent-past, or set `history` in the file of -auto-backup".into(),
    })
}

/// Waits until this node has applied the entry at `index`, which is later than the node's last applied write. Refuses
/// an index that the cluster hasn't reached yet, because the state at that index isn't determined yet. Entries of other
/// timelines aren't checked here, but looked up in the log archive later.
async fn ensure_applied(call: &Call, timeline: &TimelineId, index: u64, timeout: Duration) -> Result<(), Failure> {
    catch_up(call, timeout).await?;
    let store = call.store()?;
    let end = store.log().applied_end();
    if !Source::of(timeline).is_own_log(&end.timeline) || index < end.next {
        return Ok(());
    }
    let last = store.consistency().acknowledged_index();
    if index > last {
        return Err(Failure::invalid(format!(
            "at: there is no entry {index} in the log, which ends at {timeline}/{last}"
        )));
    }
    if store.consistency().catch_up(index, timeout).await { Ok(()) } else { Err(Failure::RetryLater(cause(BEHIND))) }
}

/// Waits until this node has applied every write that was acknowledged before the call.
async fn catch_up(call: &Call, timeout: Duration) -> Result<(), Failure> {
    let store = call.store()?;
    let retry = |why: &str| Err(Failure::RetryLater(cause(why)));
    // A node that has just started knows no leader yet.
    let Some(leader) = store.leader() else { return retry("there is no leader; retry later") };
    if leader.id == call.api.config.node_id {
        store.consistency().read_index(timeout).await?;
        return Ok(());
    }
    match call.open()?.cluster.confirmed_index(&leader.node.raft_addr, timeout).await {
        Ok(index) if store.consistency().catch_up(index, timeout).await => Ok(()),
        Ok(_) => retry(BEHIND),
        Err(error) => retry(&format!("cannot ask the leader whether this node has the latest writes: {error}")),
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Unknown(_) | Error::TooOld(_) => Failure::invalid(error),
            Error::Preparing(_) | Error::Busy => Failure::RetryLater(cause(error)),
            Error::Panicked(panicked) => panicked.into(),
            Error::Failed(_) => Failure::Internal(cause(error)),
        }
    }
}

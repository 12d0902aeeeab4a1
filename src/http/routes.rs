//! The table of endpoints, and the router that serves it.

use std::sync::{Arc, LazyLock};

use axum::Router;
use hyper::Method;

use super::api::Content::{self, Backup, Database, Json, JsonLines, Metrics, Nothing, Text};
use super::api::{Endpoint as E, Permission as P, Route, When};
use super::endpoints::backups::{auto_backup, backup, boot, load};
use super::endpoints::backups::{overview, recovery_points, table};
use super::endpoints::cluster::{attest, leader};
use super::endpoints::cluster::{nodes, optimize, remove, snapshot, suffrage};
use super::endpoints::data::execute;
use super::endpoints::data::{query, queue, request, sql};
use super::endpoints::monitoring::{debug, hour, metrics};
use super::endpoints::monitoring::{pprof, readyz, samples, status};
use super::endpoints::pages::openapi;
use super::endpoints::pages::{console, licenses};
use super::endpoints::past::{compare, log, open, restore, time_travel};
use super::hrana;
use super::middleware::checks::{Checks, Guarded};
use super::state::Api;

const ANY: &[Method] = &[];
const GET: &[Method] = &[Method::GET];
const GET_HEAD: &[Method] = &[Method::GET, Method::HEAD];
const GET_POST: &[Method] = &[Method::GET, Method::POST];
const GET_POST_DELETE: &[Method] = &[Method::GET, Method::POST, Method::DELETE];
const POST: &[Method] = &[Method::POST];
const DELETE: &[Method] = &[Method::DELETE];

const OBJECT: Content = Json("Object");
const STATEMENTS: Content = Json("Statements");
const RESULTS: Content = Json("Results");

pub static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(table);

/// Returns the router of a node: all endpoints, each wrapped in the middleware [`Checks`].
pub fn router(api: &Arc<Api>) -> Router {
    let checks = Arc::new(Checks::new(api, &ROUTES));
    let mut router = Router::new().fallback_service(Guarded(checks.clone(), None));
    for route in ROUTES.iter() {
        for path in route.aliases.iter().map(String::as_str).chain([route.path]) {
            router = router.route_service(path, Guarded(checks.clone(), Some(route)));
        }
    }
    router
}

#[rustfmt::skip]
fn table() -> Vec<Route> {
    use P::{Execute, History, Query, Status};
    let queued = Route::new(POST, "/db/execute/queued", E::Queue, &[Execute], queue::handle);
    let past_query = Route::new(GET_POST, "/db/query/past", E::Query, &[Query, History], time_travel::query);
    let past_request = Route::new(POST, "/db/request/past", E::Request, &[Query, Execute, History], time_travel::request);
    let past_backup = Route::new(GET, "/db/backup/past", E::Backup, &[P::Backup, History], backup::past);
    let first_api = Route::new(POST, "/v0", E::Stream, &[Query], hrana::statements).strict();
    vec![
        Route::new(POST, "/db/execute", E::Execute, &[Execute], execute::handle).prefix().count(|n| &n.http.executions)
            .variant(When::Parameter("queue"), queued.count(|n| &n.http.queued_executions))
            .about("Executes writes", STATEMENTS, RESULTS),
        Route::new(GET_POST, "/db/query", E::Query, &[Query], query::handle).prefix().count(|n| &n.http.queries)
            .variant(When::Parameter("at"), past_query.count(|n| &n.http.queries))
            .about("Executes reads", STATEMENTS, RESULTS),
        Route::new(POST, "/db/request", E::Request, &[Query, Execute], request::handle).prefix().count(|n| &n.http.requests)
            .variant(When::Parameter("at"), past_request.count(|n| &n.http.requests))
            .about("Executes reads and writes", STATEMENTS, RESULTS),
        Route::new(GET_POST, "/db/sql", E::Sql, &[Query], sql::handle).prefix().count(|n| &n.http.sql_analyze)
            .about("Checks statements for errors, without running them", STATEMENTS, OBJECT),

        Route::new(POST, "/v1/execute", E::Stream, &[Query], hrana::execute).strict().count(|n| &n.http.requests)
            .about("Runs a statement in a Hrana stream of its own. A write needs execute", Json("Execute"), OBJECT),
        Route::new(POST, "/v1/batch", E::Stream, &[Query], hrana::batch).strict().count(|n| &n.http.requests)
            .about("Runs a batch in a Hrana stream of its own. Writes need execute", Json("Cursor"), OBJECT),
        Route::new(GET, "/v3", E::Status, &[], hrana::version).alias("/v2").alias("/v1")
            .about("Announces Hrana", Nothing, Nothing),
        Route::new(POST, "/v3/pipeline", E::Stream, &[Query], hrana::pipeline).strict().count(|n| &n.http.requests)
            .alias("/v2/pipeline")
            .about("Runs requests of a Hrana stream. Writes need execute", Json("Pipeline"), Json("PipelineResults")),
        Route::new(POST, "/v3/cursor", E::Stream, &[Query], hrana::cursor).strict().count(|n| &n.http.requests)
            .about("Runs a batch in a Hrana stream, and returns a line of JSON for each row", Json("Cursor"), JsonLines),
        Route::new(GET, "/version", E::Status, &[], hrana::product),
        Route::new(GET, "/info", E::Status, &[], hrana::refusals::replica_info),
        Route::new(POST, "/wal_log.ReplicationLog/Hello", E::Status, &[], hrana::refusals::replica_hello),

        Route::new(GET, "/db/backup", E::Backup, &[P::Backup], backup::present).prefix().count(|n| &n.http.backups)
            .variant(When::Parameter("at"), past_backup.count(|n| &n.http.backups))
            .about("Downloads the database", Nothing, Backup),
        Route::new(POST, "/auto-backup", E::Snapshot, &[P::Backup], auto_backup::handle).strict()
            .about("Uploads what the store of the automatic backups lacks, and waits until it has it", Nothing, OBJECT),
        Route::new(GET, "/backups", E::Status, &[Status], overview::handle).strict()
            .about("Shows how safe the data is, what can be restored, and when many rows were changed", Nothing, OBJECT),
        Route::new(GET_POST_DELETE, "/recovery-points", E::Snapshot, &[P::Backup], recovery_points::handle).strict()
            .about("GET lists the named recovery points; POST names the present state; DELETE removes a name, and needs restore", Nothing, OBJECT),
        Route::new(POST, "/db/load", E::Load, &[P::Load], load::handle).prefix().count(|n| &n.http.loads)
            .about("Replaces the database with an SQLite file, or runs SQL text", Database, Text),
        Route::new(POST, "/boot", E::Boot, &[P::Load], boot::handle).count(|n| &n.http.boot)
            .about("Replaces the database of a cluster with a single node", Database, Nothing),
        Route::new(GET, "/db/log", E::Status, &[Query], log::handle).about("Lists writes, newest first", Nothing, OBJECT),
        Route::new(POST, "/db/open", E::Load, &[P::Restore, Query, History], open::handle).strict()
            .about("Opens a file or an automatic backup for queries, comparisons and rollbacks", Database, OBJECT),
        Route::new(GET, "/db/compare", E::Status, &[Query, History], compare::handle).strict()
            .about("Previews an undo or a rollback: what /db/restore would change", Nothing, OBJECT),
        Route::new(POST, "/db/restore", E::Load, &[P::Restore, Query, History], restore::handle).strict()
            .about("Rolls back the database or some tables to a recovery point, or undoes one write", Nothing, OBJECT),

        Route::new(POST, "/snapshot", E::Snapshot, &[P::Snapshot], snapshot::handle).count(|n| &n.http.user_snapshots)
            .about("Runs a checkpoint on this node", Nothing, Nothing),
        Route::new(POST, "/reap", E::Snapshot, &[P::Snapshot], snapshot::reap).count(|n| &n.http.user_reaps)
            .about("Does nothing. It exists for compatibility with rqlite", Nothing, OBJECT),
        Route::new(POST, "/db/optimize", E::Boot, &[P::Optimize], optimize::handle).count(|n| &n.http.user_optimizes)
            .about("Analyses the tables whose statistics are missing or out of date. Only the leader answers", Nothing, OBJECT),
        Route::new(POST, "/attest", E::Snapshot, &[P::Snapshot], attest::handle)
            .about("Compares the databases of all nodes, to detect corruption", Nothing, OBJECT),
        Route::new(DELETE, "/remove", E::Remove, &[P::Remove], remove::handle).prefix()
            .about("Removes a node from the cluster", Json("Node"), Nothing),
        Route::new(POST, "/promote", E::Promote, &[P::Promote], suffrage::handle)
            .about("Makes a read replica a voter", Json("Node"), Nothing),
        Route::new(POST, "/demote", E::Demote, &[P::Demote], suffrage::handle)
            .about("Makes a voter a read replica", Json("Node"), Nothing),
        Route::new(GET_POST, "/leader", E::Leader, &[P::LeaderOps], leader::handle)
            .about("GET returns the leader; POST transfers leadership to another node", Json("Node"), OBJECT),

        Route::new(GET, "/status", E::Status, &[Status], status::handle).prefix().count(|n| &n.http.num_status)
            .about("Shows the state of a node", Nothing, OBJECT),
        Route::new(GET, "/nodes", E::Status, &[Status], nodes::handle).prefix()
            .about("Lists the nodes of the cluster, and whether they are reachable", Nothing, OBJECT),
        Route::new(GET, "/readyz", E::Status, &[P::Ready], readyz::handle).prefix().count(|n| &n.http.num_readyz)
            .about("Health check: whether a node serves reads and writes", Nothing, Text),
        Route::new(ANY, "/debug/vars", E::Status, &[Status], debug::handle).about("Shows all counters", Nothing, OBJECT),
        Route::new(ANY, "/debug/pprof", E::Status, &[Status], pprof::handle).prefix(),
        Route::new(GET_HEAD, "/metrics", E::Status, &[Status], metrics::handle)
            .about("Returns a node's metrics for Prometheus", Nothing, Metrics),
        Route::new(GET, "/metrics/hour", E::Status, &[Status], hour::handle)
            .about("Returns a node's request counts, latencies and database size over the last hour", Nothing, OBJECT),
        Route::new(GET, "/metrics/samples", E::Status, &[Status], samples::handle).count(|n| &n.http.num_metrics_samples)
            .about("Returns all counters of a node over the last half hour", Nothing, OBJECT),
        Route::new(GET, "/metrics/metadata", E::Status, &[Status], samples::metadata).count(|n| &n.http.num_metrics_metadata)
            .about("Describes the values in /metrics/samples", Nothing, OBJECT),

        Route::new(GET, "/licenses", E::Status, &[Status], licenses::handle)
            .about("Shows the licenses of all libraries in this program", Nothing, Text),
        Route::new(GET, "/openapi.json", E::Status, &[], openapi::handle).about("Describes this API", Nothing, OBJECT),
        Route::new(ANY, "/", E::Status, &[], console::root).variant(When::PostWithBody, first_api.count(|n| &n.http.requests)),
        Route::new(ANY, "/console", E::Status, &[], console::add_slash),
        Route::new(GET_HEAD, "/console/", E::Status, &[P::Ui], console::handle).alias("/console{*rest}").count(|n| &n.http.ui),
        Route::new(POST, "/console/table", E::Status, &[P::Ui, P::Load], table::handle).strict(),
    ]
}

//! `-drill`: rehearses a disaster recovery. It shows that the database can be recovered from the object store of the
//! automatic backups, how long that takes, and how much would be lost.
//!
//! ```text
//! the recovery       ─► a node begins with -auto-restore ─► ready? ─► stop ─► SQLite's checks ─┬─► report
//! the other source   ─► another one does, with the full backup or the log archive alone   ─► … ─┘
//! ```
//!
//! The drill starts ordinary nodes, but they have a temporary directory, and can't be reached from outside
//! ([`isolated`]). Nothing in the object store changes.

pub mod report;

mod isolated;

use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::backup::auto_restore;
use crate::backup::recovery::{self, Recovered, RecoverySource, Target};
use crate::backup::{Auto, Cause, config};
use crate::config::{Outcome, parse};
use crate::db::check::{CheckError, check};
use crate::db::database::Paths;
use crate::objects::Http;
use crate::world::disk::remove_all;
use crate::world::{Lane, Net, World, spawn};
use isolated::IsolatedNet;
use report::{Check, Recovery, Report};

/// The addresses of the drill's node. No real host can have them.
const HTTP_ADDR: &str = "drill.invalid:4001";
const RAFT_ADDR: &str = "drill.invalid:4002";

/// How often to ask a node whether it is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Recovers the database with the configuration file of automatic backups at `path`. Works in `directory`, which must
/// be empty. Calls `on_check` after each check.
///
/// Background tasks of the stopped nodes may create files in `directory` for as long as the runtime exists. The caller
/// therefore has to remove the directory after the runtime has ended.
///
/// The future is boxed because an `async fn` is compiled in the crate that awaits it: the program's crate would compile
/// the whole node again.
pub fn run<'a>(
    world: &'a World,
    path: &'a Path,
    directory: &'a Path,
    on_check: &'a mut (dyn FnMut(&Check) + Send),
) -> BoxFuture<'a, Report> {
    Box::pin(drill(world, path, directory, on_check))
}

async fn drill(world: &World, path: &Path, directory: &Path, on_check: &mut (dyn FnMut(&Check) + Send)) -> Report {
    let at = world.clock.now();
    let settings = match config::recovery_of(world, path) {
        Ok(settings) => settings,
        Err(error) => {
            let why = error.to_string();
            let check = Check::failed("settings", why.clone());
            on_check(&check);
            return Report {
                place: config::shown(path),
                at,
                has_settings: false,
                recovery: Err(why),
                checks: vec![check],
            };
        }
    };
    // Don't retry or ignore a failure, because the first failure is what the operator has to know.
    let settings =
        config::Restore { continue_on_failure: false, if_exists: false, timeout: Duration::ZERO, ..settings };
    let drill = Drill { world, settings, directory };
    let real = drill.recover("recovery", drill.settings.at.clone()).await;
    let mut checks = Vec::new();
    for (name, source) in [("backup", RecoverySource::Backup), ("history", RecoverySource::Archive)] {
        // A recovery uses either the full backup or the log archive. The operator relies on the other source too, so a
        // second node tests that.
        let check = match &real {
            Ok((recovered, recovery)) if recovered.source == source => {
                let problem = Some(recovered.warnings.join("; ")).filter(|warnings| !warnings.is_empty());
                Check { name, recovery: Some(recovery.clone()), problem }
            }
            _ if source == RecoverySource::Backup && !drill.settings.has_full_backups => continue,
            _ if source == RecoverySource::Archive && !drill.expects_archive().await => continue,
            _ => match drill.recover(name, Target::Only(source)).await {
                Ok((_, recovery)) => Check { name, recovery: Some(recovery), problem: None },
                Err(why) => Check::failed(name, why),
            },
        };
        on_check(&check);
        checks.push(check);
    }
    Report {
        place: drill.settings.location.to_string(),
        at,
        has_settings: true,
        recovery: real.map(|(_, recovery)| recovery),
        checks,
    }
}

struct Drill<'a> {
    world: &'a World,
    settings: config::Restore,
    directory: &'a Path,
}

impl Drill<'_> {
    /// Whether a log archive is expected. A configuration file for restores doesn't say so, but the object store may
    /// contain an archive.
    async fn expects_archive(&self) -> bool {
        let has_archive = async { recovery::has_archive(&Http::new(self.world)?, &self.settings).await };
        self.settings.has_archive || has_archive.await.unwrap_or(false)
    }

    /// Starts a node with the state `at`, and checks its database. The error is a message for the report.
    ///
    /// Each node needs a different `name` for its directory, because the tasks of an earlier node may still write to
    /// that node's directory.
    async fn recover(&self, name: &str, at: Target) -> Result<(Recovered, Recovery), String> {
        let directory = self.directory.join(name);
        let recovered = self.recover_in(&directory, at).await;
        // This makes room for the next node. What a task creates in the meantime is removed at the end of the drill.
        match remove_all(&*self.world.disk, &directory) {
            Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::DirectoryNotEmpty) => {
                Err(error.to_string())
            }
            _ => recovered.map_err(|error| error.to_string()),
        }
    }

    async fn recover_in(&self, directory: &Path, at: Target) -> Result<(Recovered, Recovery), Cause> {
        let world = World { net: Arc::new(IsolatedNet::new(self.world.net.clone())), ..self.world.clone() };
        let arguments =
            ["-http-addr", HTTP_ADDR, "-raft-addr", RAFT_ADDR, &directory.to_string_lossy()].map(String::from);
        let Outcome::Run(config) = parse(&arguments, Path::new("/")) else {
            return Err(format!("a node can't use the directory {}", directory.display()).into());
        };
        let restore = config::Restore { at, ..self.settings.clone() };
        let (recovered, outcome) = watch::channel(None);
        let auto = Auto { http: Http::new(&world)?, backup: None, restore: Some(restore), prepared: None, recovered };
        let (stop, stopped) = watch::channel(false);
        let began = Instant::now();
        let mut node =
            pin!(super::run_with(world.clone(), *config, Some(auto), describe_failure, stopped, Box::new(|_| ())));
        let ready = async {
            while !is_ready(&*world.net).await.unwrap_or(false) {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            ended = &mut node => return Err(ended.err().map_or("the node has stopped".into(), Cause::from)),
            () = ready => {}
        }
        let took = began.elapsed();
        stop.send_replace(true);
        node.await?;
        let recovered = outcome.borrow().clone().ok_or("the node has started without a backup")?;
        let bytes = inspect(&world, directory).await?;
        let recovery = Recovery { state: recovered.state.clone(), until: recovered.until, took, bytes };
        Ok((recovered, recovery))
    }
}

/// Describes a failed restore for the report, without rqlite's words about `-auto-restore`.
fn describe_failure(error: &auto_restore::Error) -> String {
    match error {
        auto_restore::Error::Download(cause) => cause.to_string(),
        error => error.to_string(),
    }
}

/// Whether the node answers requests.
async fn is_ready(net: &dyn Net) -> io::Result<bool> {
    let stream = TokioIo::new(net.connect(HTTP_ADDR).await?);
    let (mut sender, connection) = http1::handshake(stream).await.map_err(io::Error::other)?;
    spawn(async { drop(connection.await) });
    let request = Request::get("/readyz").header(HOST, "localhost").body(Empty::<Bytes>::new());
    let response = sender.send_request(request.map_err(io::Error::other)?).await.map_err(io::Error::other)?;
    Ok(response.status() == StatusCode::OK)
}

/// Checks the database that a node has left in its data directory, and returns its size.
async fn inspect(world: &World, directory: &Path) -> Result<u64, Cause> {
    let paths = Paths::new(directory);
    let names = world.disk.list(&paths.directory())?;
    let generations = names.iter().filter_map(|name| name.strip_suffix(".sqlite")?.parse().ok());
    let file = paths.main(generations.max().ok_or("the node has left no database")?);
    let lane = Lane::start(&*world.lanes, "check", ());
    let disk = world.disk.clone();
    let size = disk.stat(&file)?.size;
    match lane.call(move |()| check(&*disk, &file)).await {
        Ok(_) => Ok(size),
        Err(CheckError::Invalid(why) | CheckError::Unreadable(why)) => {
            Err(format!("the recovered database: {why}").into())
        }
    }
}

//! The final checks, after all faults were healed. First the nodes must work as they are. Then they are restarted, and
//! nothing may be missing.

mod archive;

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;

use rqlite::backup::time_travel::COPIES_MAX;
use rqlite::world::Event;

use super::exercises::{Checked, WAIT_MAX};
use crate::checks::invariants;
use crate::checks::liveness::{Patience, wait_until};
use crate::clients::http::{Answer, CallOptions, Client, Disconnect};
use crate::clients::loads::disconnect_during_load;
use crate::clients::reads::{LEVELS, read_at};
use crate::clients::{backups, named_points, progress, writes};
use crate::cluster::archive::eventually;
use crate::cluster::machine::Machine;
use crate::cluster::object_store::Store;
use crate::cluster::shared::{Phase, Shared};
use crate::database::backup_form::{Form, Format};
use crate::database::ops::append;
use crate::plan::options::Options;
use crate::random::Random;
use crate::world::log::NodeLogs;
use archive::Archive;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of requests that a node can answer without work.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
/// A read that goes through the log.
const STRONG_READ: &str = "/db/query?level=strong&q=SELECT%201";

/// Waits until all faults are healed, then checks everything.
pub async fn check_everything(
    mut client: Client,
    machines: &[Machine],
    options: &Options,
    store: Option<&Store>,
    log: &NodeLogs,
    shared: &Shared,
) {
    let names: Vec<String> = machines.iter().map(|machine| machine.name().to_string()).collect();
    shared.wait_for(Phase::Healed).await;
    if shared.is_lost() {
        return store.into_iter().for_each(|store| store.check_backups(None, shared));
    }
    if shared.phase() == Phase::Healed {
        // Restart the read replicas. A node that has left its cluster, or was reaped, joins again only when it starts.
        if options.loses_members() {
            machines.iter().filter(|machine| machine.name().starts_with('r')).for_each(Machine::ask_to_stop);
        }
        machines.iter().for_each(Machine::correct_addresses);
        for machine in machines.iter().filter(|machine| machine.disk.has_rotted()) {
            check_damage_is_repaired(&mut client, machine, shared).await;
        }
        check_nothing_hangs(&mut client, &names, shared).await;
        if store.is_some_and(|store| store.archive_interval().is_some()) {
            check_archive_catches_up(&mut client, shared).await;
        }
        if !machines[0].is_scripted() {
            check_convergence(&mut client, &names, shared).await;
            progress::check(&mut client, machines, options, log, shared).await;
        }
        shared.enter(Phase::Checking);
        // Wait until the old processes have ended.
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    for at in 0..names.len() {
        let is_ready = |answer: &Answer| (answer.status == 200).then_some(());
        let ready = ask_until(&mut client, at, (Method::GET, "/readyz", ""), SHORT_TIMEOUT, is_ready).await;
        if let Err(last) = ready {
            let violation = format!("stops: the node is not ready although all faults were healed: {last}");
            return shared.history().record_violation(violation);
        }
    }
    for level in LEVELS {
        let violation = format!("stops: no answer to a {level} read of a healed node");
        let is_answered = async || read_at(&mut client, level, Duration::from_secs(10), shared).await;
        let answered = wait_until(&violation, is_answered).await;
        shared.history().check("stops: a healed node answers", answered);
    }
    check_convergence(&mut client, &names, shared).await;
    if let Some(store) = store {
        let changed = index_in_status(&mut client, 0, "/store/db_applied_index").await;
        let changed = shared.history().record_check(changed);
        if let Some(index) = changed {
            store.check(index, options, shared).await;
            if store.archive_interval().is_some() {
                let random = Random::new(shared.history().next_id()).fork("history");
                let mut archive = Archive { client: &mut client, machines, options, store, random, shared };
                let result = archive.check(index).await;
                shared.history().record_check(result);
            }
        }
    }
    if let Some(store) = store.filter(|_| !options.cluster.is_neighbour) {
        named_points::check_named_points(&machines[0], store, shared).await;
    }
    if options.delivers_changes {
        check_changes_arrive(&mut client, shared).await;
    }
    check_last_backup(&mut client, shared).await;
    check_temporary_files(&mut client, machines, shared).await;
}

/// Sends one last write, and checks that its changes reach the CDC endpoint. The model later checks that all earlier
/// changes arrived before them.
async fn check_changes_arrive(client: &mut Client, shared: &Shared) {
    let mut written = None;
    let (mut delivered, mut patience) = (0, Patience::new(client.slowdown()));
    loop {
        if written.is_none() {
            let op = shared.history().next_id();
            writes::execute(client, vec![append(op)], true, Duration::from_secs(5), shared).await;
            written = shared.history().operations().index_of.get(&op).copied();
        }
        let last = shared.history().deliveries.last();
        if written.is_some_and(|index| last >= index) {
            return;
        }
        // A long backlog takes its time, so the bound applies to each delivery.
        if last > delivered {
            (delivered, patience) = (last, Patience::new(client.slowdown()));
        }
        if !patience.pause().await {
            break;
        }
    }
    shared.history().record_violation(format!("changes: those of the last write, at {written:?}, never arrive"));
}

/// Checks the final content of the database, by means of a backup.
async fn check_last_backup(client: &mut Client, shared: &Shared) {
    let patience = Patience::new(client.slowdown());
    while let Err(last) = backups::plain(client, shared).await {
        if !patience.pause().await {
            return shared.history().record_violation(format!("stops: no backup of a healed node: {last:?}"));
        }
    }
}

/// Checks that a node gets rid of the damaged pages of its main file by itself, even if no request reads them.
///
/// Source: `docs/guide/troubleshooting.md#the-database-file-is-damaged`.
async fn check_damage_is_repaired(client: &mut Client, machine: &Machine, shared: &Shared) {
    let was_damaged = machine.has_damaged_page();
    shared.history().reached.tally("repair: damage ends by itself", false);
    let patience = Patience::new(client.slowdown());
    loop {
        client.switch_to_machine(machine.name());
        let is_ready = client.get("/readyz", SHORT_TIMEOUT).await.is_ok_and(|answer| answer.status == 200);
        if is_ready && !machine.has_damaged_page() {
            shared.history().reached.add(Event::DamageRepaired, was_damaged.into());
            // Wrong bytes in other files are noticed only when they are read. That would disturb the later checks.
            return machine.disk.end_rot();
        }
        if !patience.pause().await {
            break;
        }
    }
    let state = if machine.has_damaged_page() { "has a damaged page" } else { "isn't ready" };
    shared.history().record_violation(format!("repair: {} still {state} after all faults ended", machine.name()));
}

/// Checks that no request which a client has abandoned still blocks new requests.
async fn check_nothing_hangs(client: &mut Client, names: &[String], shared: &Shared) {
    for (at, name) in names.iter().enumerate() {
        // The SQL text for /db/load is invalid on purpose: it goes through the log, fails there, and changes nothing.
        for (method, path, body, statuses) in [
            (Method::GET, "/readyz", "", [200, 200]),
            (Method::GET, STRONG_READ, "", [200, 200]),
            (Method::POST, "/snapshot", "", [200, 204]),
            (Method::POST, "/db/load", "nonsense;", [200, 200]),
            (Method::GET, "/db/backup", "", [200, 200]),
        ] {
            let is_good = |answer: &Answer| {
                let is_done = !path.starts_with("/db/load") || answer.body.starts_with(b"{\"results\":[{");
                (statuses.contains(&answer.status) && is_done).then_some(())
            };
            // A backup gets more time: a simulated connection may carry only a megabyte a second, and a database may
            // have ten megabytes.
            let timeout = Duration::from_secs(if path == "/db/backup" { 15 } else { 5 });
            let done = ask_until(client, at, (method, path, body), timeout, is_good).await;
            let hangs = done.map_err(|last| format!("stops: {path} of {name} hangs after all faults ended: {last}"));
            shared.history().check("stops: a healed node answers", hangs);
        }
    }
}

/// Checks that the log archive gets the last change without any restart.
async fn check_archive_catches_up(client: &mut Client, shared: &Shared) {
    let caught_up = eventually(WAIT_MAX * client.slowdown(), async || -> Checked {
        if let Some(leader) = shared.history().leader() {
            client.switch_to_machine(leader);
        }
        let status = client.get("/status", SHORT_TIMEOUT).await;
        let status = status.ok().and_then(|status| status.json()).unwrap_or_default();
        let changed = status["store"]["db_applied_index"].as_u64();
        let archive = &status["auto_backups"]["history"];
        let has_all = changed.is_some() && archive["index"].as_u64() >= changed;
        has_all.then_some(()).ok_or_else(|| format!("archive: it stands still after all faults ended: {archive}"))
    });
    let result = caught_up.await;
    shared.history().record_check(result);
}

/// Asks the node at position `at` until `wanted` accepts its answer. When the time is over, returns the last answer as
/// the error.
async fn ask_until<T>(
    client: &mut Client,
    at: usize,
    (method, path, body): (Method, &str, &'static str),
    timeout: Duration,
    wanted: impl Fn(&Answer) -> Option<T>,
) -> Result<T, String> {
    let patience = Patience::new(client.slowdown());
    loop {
        client.switch_to(at);
        let last = match client.call(method.clone(), path, body, timeout).await {
            Ok(answer) => match wanted(&answer) {
                Some(found) => return Ok(found),
                None => format!("{} {}", answer.status, answer.text()),
            },
            Err(error) => error,
        };
        if !patience.pause().await {
            return Err(last);
        }
    }
}

/// Returns the number at the JSON `pointer` in the `/status` of the node at position `at`.
async fn index_in_status(client: &mut Client, at: usize, pointer: &str) -> Result<u64, String> {
    let index = |answer: &Answer| answer.json()?.pointer(pointer)?.as_u64();
    ask_until(client, at, (Method::GET, "/status", ""), SHORT_TIMEOUT, index).await
}

/// Checks that all nodes reach the same index, now that no client writes any more.
///
/// The leader may still write by itself, for example to record backups. With slow disks, the nodes are then never seen at
/// the same index. Each must therefore get what any of them had at the first look. That is done twice, because such a
/// write can hide that a node is always one entry behind.
async fn check_convergence(client: &mut Client, names: &[String], shared: &Shared) {
    for _ in 0..2 {
        let patience = Patience::new(client.slowdown());
        let mut first = None;
        let result = loop {
            let mut applied = BTreeMap::new();
            for (at, name) in names.iter().enumerate() {
                applied.insert(name.clone(), index_in_status(client, at, "/store/raft/applied_index").await.ok());
            }
            let result = invariants::convergence::check(first.get_or_insert_with(|| applied.clone()), &applied);
            if result.is_ok() || !patience.pause().await {
                break result;
            }
        };
        shared.history().check("convergence: all nodes reach the same index", result);
    }
}

/// Makes calls whose clients disconnect, then checks that no temporary file is left over.
async fn check_temporary_files(client: &mut Client, machines: &[Machine], shared: &Shared) {
    // After time-travel queries, a node caches the last few recovery points in `tmp/` for ten minutes. These files
    // don't count as left over.
    let copies = shared.history().reached.count(Event::TimeTravelRequested).min(COPIES_MAX as u64) as usize;
    let without_copies = |machine: &Machine| {
        let mut allowed = 0..copies;
        machine.temporary_files().into_iter().filter(move |name| !name.contains("restore-") || allowed.next().is_none())
    };
    let temporary_files = || machines.iter().flat_map(without_copies).collect::<Vec<_>>();
    let mut random = Random::new(shared.history().next_id());
    for format in Format::ALL {
        let path = Form { format, ..Form::PLAIN }.path();
        let options = CallOptions::new(Duration::from_secs(20)).disconnecting(Disconnect::Receiving(100));
        let result = client.get(&path, options).await;
        // The client disconnects early, so it must not get a complete backup. It may get an error, because some formats
        // are refused on nearly full disks.
        if result.is_ok_and(|answer| answer.status == 200) {
            shared.history().record_violation("the harness: a client that vanished got an answer".into());
        }
    }
    disconnect_during_load(client, &mut random, shared).await;
    let patience = Patience::new(1);
    while !temporary_files().is_empty() && patience.pause().await {}
    shared.history().check("temporary: no file is left over", invariants::temporary::check(&temporary_files()));
}

//! Object stores that differ from S3 in how they handle conditional writes, and in how often they let an object be
//! written.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bucket::server::S3;
use bucket::{Faults, Outcome};
use harness::node::write_config;
use harness::programs;
use parking_lot::Mutex;
use serde_json::json;
use tempfile::tempdir;

use crate::auto_backups::{NAME, node, status, wait_for_backup};

/// Takes the operation and the condition of a write. Returns the status with which the write is refused, or `None` to
/// accept it.
type Refusal = fn(&str, &str) -> Option<u16>;

struct Quirky {
    refusal: Refusal,
    /// Whether the account may write the test object.
    may_probe: bool,
    /// The operations that were accepted, each with its condition without quotes.
    taken: Mutex<Vec<(&'static str, String)>>,
}

impl Faults for Quirky {
    fn fate(&self, _what: &'static str, key: &str) -> Outcome {
        if !self.may_probe && key.ends_with(".probe") { Outcome::Refused(403) } else { Outcome::Done }
    }

    fn refuses_condition(&self, what: &'static str, condition: &str) -> Option<u16> {
        let status = (self.refusal)(what, condition);
        if status.is_none() {
            self.taken.lock().push((what, condition.trim_matches('"').into()));
        }
        status
    }
}

/// Runs `-auto-backup-test`, which has to succeed, and returns its report.
pub fn tested(config: &str) -> String {
    let output = Command::new(programs::rqlited()).args(["-auto-backup-test", config]).output().unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{said}");
    said
}

fn report(store: &S3) -> String {
    let directory = tempdir().unwrap();
    let said = tested(&write_config(directory.path(), "backup.json", &store.config(NAME, json!({"history": {}}))));
    assert_eq!((store.objects.names(), store.objects.unfinished()), (vec![], 0), "the test has left something");
    said
}

/// Replaces a small backup by another small backup, and then by a multipart upload. `keeps_conditions` says whether the
/// object store accepts conditions in some form, so that the node keeps sending them.
fn backups_go_on(refusal: Refusal, may_probe: bool, keeps_conditions: bool) {
    let quirky = Arc::new(Quirky { refusal, may_probe, taken: Mutex::default() });
    let directory = tempdir().unwrap();
    let store = S3::start_with(quirky.clone());
    let mut node = node(directory.path(), &store, json!({"no_compress": true}));
    node.start();
    let mut before = String::new();
    for (sql, operation) in [
        ("CREATE TABLE t(a)", None),
        ("INSERT INTO t VALUES(1)", Some("PutObject")),
        ("INSERT INTO t VALUES(zeroblob(8500000))", Some("CompleteMultipartUpload")),
    ] {
        node.execute(sql);
        let etag = wait_for_backup(&node, &store).etag;
        if let Some(operation) = operation.filter(|_| keeps_conditions) {
            assert!(quirky.taken.lock().contains(&(operation, before)), "{operation}");
        }
        before = etag;
    }
    assert_eq!(status(&node)["conditional_writes"] != false, keeps_conditions, "{}", status(&node));
}

fn refuses_quotes(_: &str, condition: &str) -> Option<u16> {
    condition.contains('"').then_some(412)
}

#[test]
fn a_store_that_refuses_quotes_gets_bare_etags() {
    backups_go_on(refuses_quotes, true, true);
    let quirky = Quirky { refusal: refuses_quotes, may_probe: true, taken: Mutex::default() };
    let said = report(&S3::start_with(Arc::new(quirky)));
    assert_eq!(said.matches("with the ETag of If-Match unquoted").count(), 2, "{said}");
}

/// The next attempt may have a form whose condition is ignored. A pause after the look at the object would give a newer
/// leader time to write, and the attempt would overwrite that.
#[test]
fn a_refused_write_pauses_before_it_looks_at_the_object() {
    #[derive(Default)]
    struct Timed {
        refused_at: Mutex<Option<Instant>>,
        pauses: Mutex<Vec<Duration>>,
    }

    impl Faults for Timed {
        fn fate(&self, what: &'static str, _: &str) -> Outcome {
            if what == "HeadObject" {
                self.pauses.lock().extend(self.refused_at.lock().take().map(|at| at.elapsed()));
            }
            Outcome::Done
        }

        fn refuses_condition(&self, what: &'static str, condition: &str) -> Option<u16> {
            refuses_quotes(what, condition).inspect(|_| *self.refused_at.lock() = Some(Instant::now()))
        }
    }

    let timed = Arc::new(Timed::default());
    report(&S3::start_with(timed.clone()));
    let pauses = timed.pauses.lock();
    assert!(pauses.iter().min() >= Some(&Duration::from_millis(100)), "{pauses:?}");
}

#[test]
fn an_account_that_may_not_write_the_test_object_learns_from_its_backups() {
    backups_go_on(refuses_quotes, false, true);
    backups_go_on(|_, _| Some(501), false, false);
}

#[test]
fn a_store_that_wants_quotes_gets_them() {
    backups_go_on(|_, condition| (condition != "*" && !condition.contains('"')).then_some(400), true, true);
}

#[test]
fn a_store_that_refuses_conditions_gets_none() {
    let refusals: [Refusal; 2] = [|_, _| Some(412), |what, _| (what != "PutObject").then_some(400)];
    for refusal in refusals {
        backups_go_on(refusal, true, false);
    }
    let quirky = Quirky { refusal: |_, _| Some(501), may_probe: true, taken: Mutex::default() };
    let said = report(&S3::start_with(Arc::new(quirky)));
    assert_eq!(said.matches("the store refuses the condition").count(), 4, "{said}");
}

#[test]
fn backups_go_on_if_a_store_begins_to_refuse_what_it_took() {
    static HAS_CHANGED: AtomicBool = AtomicBool::new(false);
    let refusal: Refusal =
        |what, condition| refuses_quotes(what, condition).filter(|_| HAS_CHANGED.load(Ordering::Relaxed));
    let quirky = Quirky { refusal, may_probe: true, taken: Mutex::default() };
    let directory = tempdir().unwrap();
    let store = S3::start_with(Arc::new(quirky));
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    for table in ["one", "two"] {
        node.execute(&format!("CREATE TABLE {table}(a)"));
        wait_for_backup(&node, &store);
        HAS_CHANGED.store(true, Ordering::Relaxed);
    }
    assert_eq!(status(&node)["conditional_writes"], true);
}

struct Careless;

impl Faults for Careless {
    fn supports_conditions(&self) -> bool {
        false
    }
}

#[test]
fn the_test_tells_whether_conditions_are_enforced() {
    let said = report(&S3::start_with(Arc::new(Careless)));
    assert_eq!(said.matches("the store ignores the condition").count(), 4, "{said}");
    let said = report(&S3::start());
    assert_eq!(said.matches("ok      conditional write").count(), 4, "{said}");
    assert!(said.contains("ok      read a range") && said.contains("ok      list after a name"), "{said}");
    assert!(said.contains("ok      write a large object"), "{said}");
}

/// An object store that accepts only one write a second to each key.
#[derive(Default)]
struct Throttled(Mutex<BTreeMap<String, Instant>>);

impl Faults for Throttled {
    fn fate(&self, what: &'static str, key: &str) -> Outcome {
        let mut written = self.0.lock();
        if what != "PutObject" {
            return Outcome::Done;
        }
        if written.get(key).is_some_and(|at| at.elapsed() < Duration::from_secs(1)) {
            return Outcome::Refused(429);
        }
        written.insert(key.into(), Instant::now());
        Outcome::Done
    }
}

#[test]
fn a_store_that_takes_one_write_a_second_passes_the_test() {
    report(&S3::start_with(Arc::new(Throttled::default())));
}

//! The result of a drill: as text for operators, as JSON for audits, and as metrics for Prometheus.

use std::fmt;
use std::time::Duration;

use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use serde_json::{Value, json};

use crate::go;
use crate::go::bytes::friendly;
use crate::go::time::rfc3339;
use crate::world::UnixTime;

/// The result of a drill.
#[derive(Clone, Debug)]
pub struct Report {
    /// The location in the object store, or the path of the configuration file if that can't be read.
    pub place: String,
    /// When the drill began.
    pub at: UnixTime,
    /// Whether the configuration file could be used. If not, the object store wasn't checked.
    pub has_settings: bool,
    /// The result that `-auto-restore` would have with the same configuration file, or why it would fail.
    pub recovery: Result<Recovery, String>,
    pub checks: Vec<Check>,
}

/// The result for one source in the object store: the full backup or the log archive.
#[derive(Clone, Debug)]
pub struct Check {
    /// `backup` or `history`, or `settings` if the settings can't be used.
    pub name: &'static str,
    /// The recovery, if it succeeded. There may still be a problem, such as corruption after the state that was
    /// recovered.
    pub recovery: Option<Recovery>,
    pub problem: Option<String>,
}

/// A node that has started from a state in the object store.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// Describes the state for operators.
    pub state: String,
    /// Time up to which the database has all writes. `None` for a backup made by rqlite.
    pub until: Option<UnixTime>,
    /// Time from the start of the node until it answered requests.
    pub took: Duration,
    /// Size of the database.
    pub bytes: u64,
}

impl Check {
    pub fn failed(name: &'static str, why: String) -> Self {
        Self { name, recovery: None, problem: Some(why) }
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, recovery, problem } = self;
        // The names in the JSON report can't change, so only the text has the glossary's terms.
        let name = match *name {
            "backup" => "full backup",
            "history" => "log archive",
            other => other,
        };
        if let Some(Recovery { state, took, bytes, .. }) = recovery {
            let size = friendly(*bytes);
            let took = seconds(*took);
            write!(f, "ok      {name}: a node has started from {state}, in {took}; SQLite finds no error in {size}")?;
        }
        match problem {
            Some(why) if recovery.is_some() => write!(f, "\nFAILED  {name}: {why}"),
            Some(why) => write!(f, "FAILED  {name}: {why}"),
            None => Ok(()),
        }
    }
}

impl Report {
    pub fn is_ok(&self) -> bool {
        self.recovery.is_ok() && self.checks.iter().all(|check| check.problem.is_none())
    }

    fn newest(&self) -> Option<&Recovery> {
        self.recovery.as_ref().ok()
    }

    /// Returns how old the newest state was when the drill began.
    fn lost(&self) -> Option<Duration> {
        Some(self.at.since(self.newest()?.until?))
    }

    /// Summarizes the drill for an operator, in one sentence.
    pub fn summary(&self) -> String {
        let newest = match &self.recovery {
            Ok(newest) => newest,
            Err(why) if self.checks.iter().any(|check| check.recovery.is_some()) => {
                return format!("result  a recovery fails: {why}");
            }
            Err(_) if !self.has_settings => {
                return "result  the store was not checked, because the settings can't be used".into();
            }
            // A check has already printed the reason, which is the first line of `why`. Only the advice in the further
            // lines is added.
            Err(why) => {
                let advice = why.split_once('\n').map(|(_, advice)| format!(" with these settings\n{advice}"));
                return format!("result  nothing can be recovered from the store{}", advice.unwrap_or_default());
            }
        };
        let lost = match (newest.until, self.lost()) {
            (Some(until), Some(lost)) => {
                format!("it brings back all writes up to {}, {} before this drill", rfc3339(Some(until)), seconds(lost))
            }
            _ => "the backup doesn't say how old it is".into(),
        };
        format!("result  a recovery takes {}; {lost}", seconds(newest.took))
    }

    pub fn json(&self) -> Value {
        let check = |check: &Check| {
            let mut shown = json!({"name": check.name, "ok": check.problem.is_none()});
            if let Some(Recovery { state, until, took, bytes }) = &check.recovery {
                shown["state"] = json!(state);
                shown["complete_until"] = until.map_or(Value::Null, |until| json!(rfc3339(Some(until))));
                shown["recovery_seconds"] = json!(took.as_secs_f64());
                shown["bytes"] = json!(bytes);
            }
            if let Some(why) = &check.problem {
                shown["problem"] = json!(why);
            }
            shown
        };
        json!({
            "time": rfc3339(Some(self.at)),
            "store": self.place,
            "ok": self.is_ok(),
            "state": self.newest().map(|newest| &newest.state),
            "problem": self.recovery.as_ref().err(),
            "recovery_seconds": self.newest().map(|newest| newest.took.as_secs_f64()),
            "loss_seconds": self.lost().map(|lost| lost.as_secs_f64()),
            "checks": self.checks.iter().map(check).collect::<Vec<_>>(),
        })
    }

    /// Returns the figures in Prometheus' text format. What is unknown is left out.
    pub fn metrics(&self) -> String {
        let mut registry = Registry::with_prefix("rqlite_drill");
        let help = "1 if everything in the store of the automatic backups could be recovered";
        registry.register("success", help, ConstGauge::new(i64::from(self.is_ok())));
        let times = [
            ("timestamp", "When the last drill began, as time since 1970", Some(self.at.since_epoch())),
            (
                "recovery",
                "Time until a new node answers with the newest state in the store",
                self.newest().map(|it| it.took),
            ),
            ("loss", "How old that state was when the drill began", self.lost()),
        ];
        for (name, help, time) in times {
            if let Some(time) = time {
                registry.register_with_unit(name, help, Unit::Seconds, ConstGauge::new(time.as_secs_f64()));
            }
        }
        let mut page = String::new();
        prometheus_text::encode(&mut page, &registry).expect("writing to a string can't fail");
        page
    }
}

/// Rounds a duration to milliseconds, for display.
fn seconds(time: Duration) -> go::Duration {
    go::Duration::from_millis(time.as_millis() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let recovery = |state: &str, until, took| Recovery {
            state: state.into(),
            until: Some(UnixTime::from_secs(until)),
            took: Duration::from_millis(took),
            bytes: 4_200_000,
        };
        let backup = Check { name: "backup", recovery: Some(recovery("db.gz", 600, 1500)), problem: None };
        let history = Check { name: "history", recovery: Some(recovery("timeline x", 892, 2250)), problem: None };
        let recovery = Ok(recovery("timeline x", 892, 2250));
        Report {
            place: "s3://b/db.gz".into(),
            at: UnixTime::from_secs(900),
            has_settings: true,
            recovery,
            checks: vec![backup, history],
        }
    }

    #[test]
    fn the_newest_state_counts() {
        let shown = report().checks.iter().map(|check| format!("{check}\n")).collect::<String>() + &report().summary();
        insta::assert_snapshot!(shown, @"
        ok      full backup: a node has started from db.gz, in 1.5s; SQLite finds no error in 4.2 MB
        ok      log archive: a node has started from timeline x, in 2.25s; SQLite finds no error in 4.2 MB
        result  a recovery takes 2.25s; it brings back all writes up to 1970-01-01T00:14:52Z, 8s before this drill
        ");
        let metrics = report().metrics();
        for line in ["success 1", "timestamp_seconds 900.0", "recovery_seconds 2.25", "loss_seconds 8.0"] {
            assert!(metrics.contains(&format!("\nrqlite_drill_{line}\n")), "{line}: {metrics}");
        }
        let shown = report().json();
        assert_eq!(
            (&shown["ok"], &shown["recovery_seconds"], &shown["loss_seconds"]),
            (&json!(true), &json!(2.25), &json!(8.0))
        );
    }

    #[test]
    fn what_is_wrong_is_said_beside_what_works() {
        let mut report = report();
        report.checks[1].problem = Some("a segment is damaged".into());
        assert!(!report.is_ok() && report.metrics().contains("rqlite_drill_success 0"), "{}", report.metrics());
        let shown = report.checks[1].to_string();
        assert!(shown.ends_with("\nFAILED  log archive: a segment is damaged"), "{shown}");
        // The full backup is intact, but a recovery wouldn't choose it.
        report.recovery = Err("a segment is damaged".into());
        assert_eq!(report.summary(), "result  a recovery fails: a segment is damaged");
        report.checks = vec![Check::failed("backup", "there is no db.gz".into())];
        assert_eq!(report.checks[0].to_string(), "FAILED  full backup: there is no db.gz");
        assert_eq!(report.summary(), "result  nothing can be recovered from the store");
        assert!(!report.metrics().contains("recovery") && report.json()["loss_seconds"].is_null());
    }
}

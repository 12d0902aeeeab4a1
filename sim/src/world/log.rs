//! Reads what the nodes log about their readiness, and their warnings.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use super::clock;
use super::trace::Trace;

/// What the log of one machine says.
#[derive(Clone, Copy, Default)]
pub struct Said {
    /// Whether the machine's last log line about readiness says that it isn't ready.
    pub is_unready: bool,
    /// Number of lines so far that gave a reason for not being ready.
    pub reasons: u64,
}

/// A warning or an error in the log of a machine.
#[derive(Clone, Debug)]
pub struct Warning {
    pub machine: String,
    /// In the time since the start of the run.
    pub at: Duration,
    pub text: String,
}

/// Receives the lines of all machines. Clones share them.
#[derive(Clone)]
pub struct NodeLogs(Arc<Mutex<Machines>>, Trace);

#[derive(Default)]
struct Machines {
    all: Vec<(String, Said)>,
    /// Position in `all` of the machine that runs now. It is known because turmoil enters a span with the machine's
    /// name.
    running: usize,
    warnings: Vec<Warning>,
}

impl NodeLogs {
    /// Warnings also go to `trace`.
    pub fn new(trace: Trace) -> Self {
        Self(Arc::default(), trace)
    }

    pub fn warnings(&self) -> Vec<Warning> {
        self.0.lock().warnings.clone()
    }

    /// Whether the `machine` has logged a warning with this `phrase` at some time `since` then.
    pub fn has_warned(&self, machine: &str, since: Duration, phrase: &str) -> bool {
        let is_wanted = |it: &Warning| it.at >= since && it.machine == machine && it.text.contains(phrase);
        self.0.lock().warnings.iter().any(is_wanted)
    }

    pub fn of(&self, machine: &str) -> Said {
        self.0.lock().all.iter().find(|(name, _)| name == machine).map_or_else(Said::default, |(_, said)| *said)
    }
}

impl Subscriber for NodeLogs {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_warning = metadata.target().starts_with("rqlite") && *metadata.level() <= Level::WARN;
        is_warning
            || metadata.target().starts_with("rqlite_http::health")
            || metadata.is_span() && metadata.name() == "node"
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut machines = self.0.lock();
        span.record(&mut |_: &Field, name: &dyn Debug| {
            let name = format!("{name:?}");
            let name = name.trim_matches('"');
            let known = machines.all.iter().position(|(known, _)| known == name);
            machines.running = known.unwrap_or(machines.all.len());
            machines.all.extend(known.is_none().then(|| (name.into(), Said::default())));
        });
        Id::from_u64(1)
    }

    fn event(&self, event: &Event<'_>) {
        let Machines { all, running, warnings } = &mut *self.0.lock();
        let (name, said) = &mut all[*running];
        event.record(&mut |_: &Field, line: &dyn Debug| {
            let line = format!("{line:?}");
            if *event.metadata().level() <= Level::WARN {
                let text = line.replace('\n', " ");
                self.1.line(format_args!("{name} warns: {text}"));
                warnings.push(Warning { machine: name.clone(), at: clock::published(), text });
            }
            if line.starts_with("not ready") {
                *said = Said { is_unready: true, reasons: said.reasons + 1 };
            } else if line.starts_with("this node is ready") {
                said.is_unready = false;
            }
        });
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

//! Sets up the log.

use std::fmt;

use rqlite::config::Log;
use rqlite::store::query_log;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

use crate::log_writer::LogWriter;

/// The modules whose lines of text don't have the name of their crate. The first matching prefix is used.
const COMPONENTS: [(&str, &str); 8] = [
    (query_log::TARGET, "db-query"),
    ("openraft", "raft"),
    ("rqlite_backup", "auto"),
    ("rqlite_cluster::cdc", "cdc"),
    ("rqlite_cluster::queue", "queue"),
    ("rqlite_db::changes", "changes"),
    ("rqlite_http::health", "health"),
    ("rqlite_os", "world"),
];

/// Writes the log to `lines`, as JSON or in rqlite's format.
pub fn begin(log: &Log, lines: &LogWriter, trace: Option<impl Layer<Registry> + Send + Sync + 'static>) {
    let raft_level = match log.raft_level.parse() {
        Ok(level @ (Level::INFO | Level::DEBUG | Level::TRACE)) => LevelFilter::from_level(level),
        _ => LevelFilter::OFF,
    };
    let ours = Targets::new()
        // This matches all targets with this prefix: the program's, and those of each crate.
        .with_target("rqlite", log.level)
        // openraft is off by default, because it logs each failed attempt, several times a second. The server itself
        // logs what an operator has to know.
        .with_target("openraft", raft_level)
        .with_target(query_log::TARGET, Level::INFO)
        .with_default(log.level.min(Level::WARN));
    let lines = lines.clone();
    let lines = tracing_subscriber::fmt::layer().with_writer(move || lines.clone());
    let lines = if log.is_json {
        lines.json().flatten_event(true).with_current_span(false).boxed()
    } else {
        lines.event_format(Text).boxed()
    };
    tracing_subscriber::registry().with(trace).with(lines.with_filter(ours)).init();
}

/// Returns the name in brackets with which a line of the module `target` begins.
fn component(target: &str) -> &str {
    if let Some((_, name)) = COMPONENTS.iter().find(|(prefix, _)| target.starts_with(prefix)) {
        return name;
    }
    // In the crates that cover several subjects, the name is that of the module.
    let prefixes = ["rqlite::", "rqlite_base::", "rqlite_net::", "rqlite_"];
    let path = prefixes.iter().find_map(|prefix| target.strip_prefix(prefix));
    path.and_then(|path| path.split("::").next()).unwrap_or("rqlited")
}

/// rqlite's format, with the time's zone: `[rqlited] 2026/11/22 21:42:43 +01:00 message`. The level of a warning or an
/// error comes before its message, such as `WARN: `.
struct Text;

impl<S, N> FormatEvent<S, N> for Text
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let component = component(event.metadata().target());
        let now = chrono::Local::now().format("%Y/%m/%d %H:%M:%S %:z");
        write!(writer, "[{component}] {now} ")?;
        let level = *event.metadata().level();
        if level <= Level::WARN {
            write!(writer, "{level}: ")?;
        }
        context.format_fields(writer.by_ref(), event)?;
        writeln!(writer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_module_belongs_to_a_component() {
        for (target, name) in [
            ("rqlite_store", "store"),
            ("rqlite_raft::log::start", "raft"),
            ("rqlite_backup::archive::checks::gaps", "auto"),
            ("rqlite_cluster::form", "cluster"),
            ("rqlite_cluster::cdc::deliver", "cdc"),
            ("rqlite_net::tls::port", "tls"),
            ("rqlite::node", "node"),
            ("rqlited::signals", "rqlited"),
            ("openraft::core", "raft"),
            ("hyper::proto", "rqlited"),
        ] {
            assert_eq!(component(target), name);
        }
    }
}

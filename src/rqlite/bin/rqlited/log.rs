//! Sets up the log.

use std::fmt;

use rqlite::config::Log;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

use crate::log_writer::LogWriter;

/// Maps the prefix of a module's path to the prefix of its log target. The first matching row is used.
const TARGETS: [(&str, &str); 14] = [
    ("rqlite_backup::pending_object", "rqlite::auto::publish"),
    ("rqlite_backup::recovery::auto_restore", "rqlite::auto::restore"),
    ("rqlite_backup::archive", "rqlite::auto::history"),
    ("rqlite_backup", "rqlite::auto"),
    ("rqlite_base", "rqlite"),
    ("rqlite_cluster::cdc", "rqlite::cdc"),
    ("rqlite_cluster::queue", "rqlite::queue"),
    ("rqlite_db::changes", "rqlite::changes"),
    ("rqlite_db::command", "rqlite::command"),
    ("rqlite_http::health", "rqlite::health"),
    ("rqlite_import", "rqlite::intake"),
    ("rqlite_net", "rqlite"),
    ("rqlite_os", "rqlite::world::os"),
    ("rqlite_", "rqlite::"),
];

/// The modules that only group the files of a crate. A log target leaves them out.
const GROUPS: [(&str, &[&str]); 5] = [
    ("rqlite_backup::", &["access", "full", "leader", "operator", "past"]),
    ("rqlite_backup::archive::", &["checks", "writing"]),
    ("rqlite_db::", &["binding", "copies", "files", "integrity", "reads", "semantics", "transactions", "writes"]),
    (
        "rqlite_http::",
        &[
            "endpoints::backups",
            "endpoints::cluster",
            "endpoints::data",
            "endpoints::monitoring",
            "endpoints::pages",
            "endpoints",
            "middleware",
            "requests",
            "responses",
            "server",
        ],
    ),
    ("rqlite_store::", &["leadership", "lifecycle", "membership", "past", "statements", "transfers", "upkeep"]),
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
        .with_default(log.level.min(Level::WARN));
    let lines = lines.clone();
    let lines = tracing_subscriber::fmt::layer().with_writer(move || lines.clone());
    let lines = if log.is_json {
        lines.json().flatten_event(true).with_current_span(false).map_event_format(Json).boxed()
    } else {
        lines.event_format(Text).boxed()
    };
    tracing_subscriber::registry().with(trace).with(lines.with_filter(ours)).init();
}

/// Returns the log target of the module `target`. Operators filter the log by targets, so these don't depend on which
/// crate a module is in.
fn exported(target: &str) -> String {
    let ungrouped = GROUPS.iter().find_map(|(name, groups)| {
        let module = target.strip_prefix(name)?;
        groups.iter().find_map(|group| Some([name, module.strip_prefix(group)?.strip_prefix("::")?].concat()))
    });
    let target = ungrouped.as_deref().unwrap_or(target);
    let renamed = TARGETS.iter().find_map(|(inner, outer)| Some([outer, target.strip_prefix(inner)?].concat()));
    renamed.unwrap_or_else(|| target.into())
}

/// openraft puts the name of an error's type before its message. Returns `text` with the [`exported`] paths of these
/// types.
fn with_exported_types(text: &str) -> String {
    ["rqlite_peer::", "rqlite_raft::"].iter().fold(text.into(), |text, path| text.replace(path, &exported(path)))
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
        let target = exported(event.metadata().target());
        let component = match target.split("::").nth(1) {
            Some(module) if target.starts_with("rqlite::") => module,
            _ if target.starts_with("openraft") => "raft",
            _ => "rqlited",
        };
        let now = chrono::Local::now().format("%Y/%m/%d %H:%M:%S %:z");
        write!(writer, "[{component}] {now} ")?;
        let level = *event.metadata().level();
        if level <= Level::WARN {
            write!(writer, "{level}: ")?;
        }
        if !target.starts_with("openraft") {
            context.format_fields(writer.by_ref(), event)?;
            return writeln!(writer);
        }
        let mut message = String::new();
        context.format_fields(Writer::new(&mut message), event)?;
        writeln!(writer, "{}", with_exported_types(&message))
    }
}

/// Wraps the JSON format of `tracing_subscriber`, and replaces the target with the [`exported`] one.
struct Json<F>(F);

impl<S, N, F: FormatEvent<S, N>> FormatEvent<S, N> for Json<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        // This pattern can't match inside a JSON string, because the quotes would be escaped there.
        let member = |target: &str| format!(r#""target":"{target}""#);
        let target = event.metadata().target();
        if target.starts_with("openraft") {
            return writer.write_str(&with_exported_types(&line));
        }
        writer.write_str(&line.replace(&member(target), &member(&exported(target))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_the_paths_that_rqlite_exports() {
        for (target, path) in [
            ("rqlite_store", "rqlite::store"),
            ("rqlite_raft::log::start", "rqlite::raft::log::start"),
            ("rqlite_backup::archive::checks::gaps", "rqlite::auto::history::gaps"),
            ("rqlite_cluster::form", "rqlite::cluster::form"),
            ("rqlite_cluster::cdc::deliver", "rqlite::cdc::deliver"),
            ("rqlite_db::files::pin", "rqlite::db::pin"),
            ("rqlite_db::changes::queue", "rqlite::changes::queue"),
            ("rqlite_http::endpoints::backups::load", "rqlite::http::load"),
            ("rqlite_store::past::archive", "rqlite::store::archive"),
            ("rqlite_objects::s3", "rqlite::objects::s3"),
            ("rqlite_os::net", "rqlite::world::os::net"),
            ("rqlite::node", "rqlite::node"),
            ("rqlited::signals", "rqlited::signals"),
            ("openraft::core", "openraft::core"),
        ] {
            assert_eq!(exported(target), path);
        }
    }
}

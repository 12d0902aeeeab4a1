//! What `-h` prints.

use super::{
    flags::FLAGS,
    go_flag::{
        self,
        Default::{self, Bool, Duration, Int, Text, Uint64},
    },
};
use rqlite_base::go;
use rqlite_base::spelling::likely;

pub(crate) const SHORT_USAGE: &str = "Usage: rqlited [flags] <data directory>; -help has examples and all flags\n";

const BANNER: &str = "\
rqlite is a lightweight, distributed relational database, which uses SQLite as its
storage engine. This is rqlited, its server, in Rust.

Usage: rqlited [flags] <data directory>

Examples:
  A node with backups. The same command recovers the database if the directory is lost:
    rqlited -backup s3://bucket/shop data
  The first of three nodes, on the machines a, b and c:
    rqlited -node-id a -http-addr a:4001 -raft-addr a:4002 -bootstrap-expect 3 \\
        -join a:4002,b:4002,c:4002 -backup s3://bucket/shop data
  A copy of that database as it was ten minutes ago:
    rqlited -auto-restore s3://bucket/shop -at 10m copy

A STORE is s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH, a directory that exists,
or a file of settings. A URL can end in ?endpoint=http://HOST:PORT&region=NAME&retention=7d.
Credentials come from the usual variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
";

/// Flags of other servers, and what does their job here.
const EQUIVALENTS: &[(&[&str], &str)] = &[
    (&["p", "port", "host", "bind", "listen", "addr", "address", "http", "http-port"], "-http-addr HOST:PORT"),
    (&["raft", "raft-port"], "-raft-addr HOST:PORT"),
    (
        &["d", "data", "dir", "datadir", "data-dir", "db", "path"],
        "the data directory, which comes last, without a flag",
    ),
    (&["id", "name"], "-node-id"),
    (&["peers", "cluster"], "-join"),
    (&["user", "users", "password"], "-auth FILE"),
    (&["tls", "ssl", "cert", "key"], "-http-cert and -http-key"),
    (&["restore", "recover"], "-auto-restore"),
    (&["s3", "bucket", "replicate", "endpoint", "region", "retention"], "-backup URL"),
    (&["verbose", "debug"], "-log-level debug"),
    (&["v"], "-version"),
];

/// Returns the banner and the flags, by group.
///
/// Source: Go `flag.PrintDefaults`.
pub fn usage() -> String {
    let mut text = BANNER.to_string();
    for group in FLAGS.chunk_by(|one, next| one.group == next.group) {
        text.push_str(&format!("\n{}:\n", group[0].group));
        for flag in group {
            let (kind, default) = describe(&flag.default);
            text.push_str(&format!("  -{}{kind}\n    \t{}{default}\n", flag.name, flag.help));
        }
    }
    text
}

/// Returns the message for an error in the command line. For an unknown flag, the message suggests the flag that was
/// probably meant.
pub fn explain(error: &go_flag::Error) -> String {
    let meant = if let go_flag::Error::NotDefined(name) = error { suggestion(name) } else { None };
    let meant = meant.map_or_else(String::new, |meant| format!("did you mean {meant}?\n"));
    format!("{error}\n{meant}{SHORT_USAGE}")
}

fn suggestion(name: &str) -> Option<String> {
    match EQUIVALENTS.iter().find(|(names, _)| names.contains(&name)) {
        Some((_, instead)) => Some(instead.to_string()),
        None => likely(name, FLAGS.iter().map(|flag| flag.name)).map(|flag| format!("-{flag}")),
    }
}

/// Returns the word for the type of a flag's value, and the note about its default. The note is empty if the default is
/// zero, empty or false.
fn describe(default: &Default) -> (&'static str, String) {
    match default {
        Bool(false) => ("", String::new()),
        Bool(true) => ("", " (default true)".to_string()),
        Int(0) => (" int", String::new()),
        Int(int) => (" int", format!(" (default {int})")),
        Uint64(0) => (" uint", String::new()),
        Uint64(uint) => (" uint", format!(" (default {uint})")),
        Duration(go::Duration::ZERO) => (" duration", String::new()),
        Duration(duration) => (" duration", format!(" (default {duration})")),
        Text("") => (" string", String::new()),
        Text(text) => (" string", format!(" (default {})", go::quote(text))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_flag_that_makes_sense_is_suggested() {
        for (wrong, want) in [
            ("http-adr", Some("-http-addr")),
            ("bakup", Some("-backup")),
            ("jion", Some("-join")),
            ("bootstrap", Some("-bootstrap-expect")),
            ("nodeid", Some("-node-id")),
            ("port", Some("-http-addr HOST:PORT")),
            ("nosuch", None),
            ("x", None),
        ] {
            assert_eq!(suggestion(wrong).as_deref(), want, "{wrong}");
        }
    }
}

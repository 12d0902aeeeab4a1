//! Parses and checks the query string. As in rqlite, this comes before the path and the method are checked.

use std::str::FromStr;

use rqlite_base::go;

/// The parameters in a query string. Each endpoint ignores those that it doesn't use.
///
/// Quirk: as in rqlite, a flag is on if its key is present, whatever its value: `?pretty=false` turns `pretty` on.
#[derive(Clone, Debug, PartialEq)]
pub struct Params {
    /// The SQL of a GET request. Never empty.
    pub(crate) q: Option<String>,
    pub(crate) results: Options,
    pub(crate) transaction: bool,
    pub(crate) raft_index: bool,

    pub(crate) level: ConsistencyLevel,
    /// How old the data may be that a node returns at level `none`. Zero means any age.
    pub(crate) freshness: go::Duration,
    pub(crate) freshness_strict: bool,
    pub(crate) linearizable_timeout: go::Duration,

    /// How long SQL may run. Zero or less means no limit.
    pub(crate) db_timeout: go::Duration,
    /// How long to wait for other nodes, or for the write queue. Doesn't limit how long SQL runs on this node, or how
    /// long a write takes to be committed.
    pub(crate) timeout: go::Duration,
    /// Whether the client set `timeout`. If not, a forwarded request waits as long as the leader works on it.
    pub(crate) has_timeout: bool,
    /// Accepted and ignored: a request is sent to another node again only if it certainly was not executed.
    pub(crate) retries: i64,
    pub(crate) redirect: bool,

    pub(crate) queue: bool,
    pub(crate) wait: bool,
    pub(crate) noleader: bool,

    // These three are accepted and ignored: they turn off rqlite's rewriting of SQL, which this server doesn't do.
    pub(crate) norwrandom: bool,
    pub(crate) norwtime: bool,
    pub(crate) noparse: bool,

    pub(crate) fmt: Format,
    pub(crate) vacuum: bool,
    pub(crate) compress: bool,
    /// `/console/table`: the table that gets the rows. `/db/log`: the table whose writes are wanted.
    pub(crate) table: Option<String>,
    /// `/db/compare` and `/db/restore`: each `table`.
    pub(crate) named_tables: Vec<String>,
    /// `/console/table`: the table's text columns as a JSON array, and the options for reading the file.
    pub(crate) texts: Option<String>,
    pub(crate) options: Option<String>,
    /// The tables in an SQL backup. Empty means all.
    pub(crate) tables: Vec<String>,
    /// The encoding of an SQL text that is loaded. rqlite doesn't have this parameter.
    pub(crate) encoding: Option<String>,

    /// The recovery point that `/db/query` reads, or that `/db/compare` and `/db/restore` go back to. rqlite doesn't
    /// have this parameter.
    pub(crate) at: Option<String>,
    /// `/db/compare` and `/db/restore`: the index of the write to undo.
    pub(crate) write: Option<String>,
    /// `/db/open`: the name of an automatic backup.
    pub(crate) backup: Option<String>,
    /// `/db/log`: filters and pagination.
    pub(crate) from: Option<String>,
    pub(crate) until: Option<String>,
    pub(crate) text: Option<String>,
    pub(crate) changed: Option<String>,
    pub(crate) deleted: Option<String>,
    pub(crate) limit: Option<String>,
    pub(crate) next: Option<String>,

    /// `/status` and `/debug/vars`: the part of the response that the client wants.
    pub(crate) key: Option<String>,
    /// The node whose state the client wants to see, by its id.
    pub(crate) node: Option<String>,
    /// `/nodes`: the version of the response's format.
    pub(crate) ver: Option<String>,
    pub(crate) nonvoters: bool,
    pub(crate) sync: bool,
    pub(crate) trailing_logs: Option<i64>,
    /// How long a profile is recorded.
    pub(crate) seconds: Option<u64>,
    /// Accepted and ignored.
    pub(crate) bypass: bool,
}

/// How the client wants its results to be written.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Options {
    pub pretty: bool,
    pub timings: bool,
    /// Rows as objects with column names as keys, not as arrays.
    pub associative: bool,
    /// BLOBs as arrays of numbers, not as base64.
    pub blob_array: bool,
    /// Column names as `table.column`, for reads only.
    pub qualify_columns: bool,
    /// Values as they are stored, whatever the declared types of their columns are. rqlite doesn't have this.
    pub stored: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConsistencyLevel {
    None,
    Weak,
    Strong,
    Linearizable,
    Auto,
}

/// Format of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Binary,
    Sql,
    /// A database file whose header says that it uses a rollback journal, not WAL mode.
    Delete,
}

/// Why a query string is refused. The client gets a plain 400 with this text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("invalid URL escape {}", go::quote(.0))]
    Escape(String),
    #[error("invalid semicolon separator in query")]
    Semicolon,
    #[error("freshness_strict requires freshness")]
    StrictWithoutFreshness,
    #[error("{0} is not a valid duration")]
    Duration(&'static str),
    #[error("{0} is not a valid integer")]
    Integer(&'static str),
    #[error("query parameter not set")]
    EmptyQuery,
}

impl Params {
    /// Parses the part of a URL after the `?`.
    ///
    /// Errors: the first that applies, in the order of [`Error`]'s variants, except that a semicolon is reported first.
    /// Source: rqlite `http/query_params.go` `NewQueryParams`, Go `net/url.ParseQuery`; v10, df4edc42.
    pub fn parse(query: &str) -> Result<Params, Error> {
        let pairs = Pairs::parse(query)?;

        if pairs.has("freshness_strict") && !pairs.has("freshness") {
            return Err(Error::StrictWithoutFreshness);
        }
        let timeout = pairs.duration("timeout")?.unwrap_or(go::Duration::from_secs(30));
        let freshness = pairs.duration("freshness")?.unwrap_or_default();
        let db_timeout = pairs.duration("db_timeout")?.unwrap_or_default();
        let linearizable_timeout = pairs.duration("linearizable_timeout")?.unwrap_or(go::Duration::from_secs(10));
        let retries = pairs.integer("retries")?.unwrap_or(0);
        let trailing_logs = pairs.integer("trailing_logs")?;
        if pairs.get("q") == Some("") {
            return Err(Error::EmptyQuery);
        }

        let text = |key| pairs.get(key).map(str::to_string);
        Ok(Params {
            q: text("q"),
            results: Options {
                pretty: pairs.has("pretty"),
                timings: pairs.has("timings"),
                associative: pairs.has("associative"),
                blob_array: pairs.has("blob_array"),
                qualify_columns: pairs.has("qualify_columns"),
                stored: pairs.has("stored"),
            },
            transaction: pairs.has("transaction"),
            raft_index: pairs.has("raft_index"),
            level: pairs.get("level").map_or(ConsistencyLevel::Weak, ConsistencyLevel::parse),
            freshness,
            freshness_strict: pairs.has("freshness_strict"),
            linearizable_timeout,
            db_timeout,
            timeout,
            has_timeout: pairs.has("timeout"),
            retries,
            redirect: pairs.has("redirect"),
            queue: pairs.has("queue"),
            wait: pairs.has("wait"),
            noleader: pairs.has("noleader"),
            norwrandom: pairs.has("norwrandom"),
            norwtime: pairs.has("norwtime"),
            noparse: pairs.has("noparse"),
            fmt: pairs.get("fmt").map_or(Format::Binary, Format::parse),
            vacuum: pairs.has("vacuum"),
            compress: pairs.has("compress"),
            table: text("table"),
            named_tables: pairs.all("table"),
            texts: text("texts"),
            options: text("options"),
            tables: pairs.list("tables"),
            encoding: text("encoding"),
            at: text("at"),
            write: text("write"),
            backup: text("backup"),
            from: text("from"),
            until: text("until"),
            text: text("text"),
            changed: text("changed"),
            deleted: text("deleted"),
            limit: text("limit"),
            next: text("next"),
            key: text("key"),
            node: text("node"),
            ver: text("ver"),
            nonvoters: pairs.has("nonvoters"),
            sync: pairs.has("sync"),
            trailing_logs,
            seconds: pairs.get("seconds").and_then(|text| text.parse().ok()).filter(|seconds| *seconds > 0),
            bypass: pairs.has("bypass"),
        })
    }
}

/// Checks a query string for an endpoint that ignores no parameter, and returns the first mistake. `known` lists its
/// parameters, separated by spaces.
pub(crate) fn check_strictly(query: &str, known: &str) -> Option<String> {
    let Pairs(pairs) = Pairs::parse(query).ok()?;
    pairs.iter().enumerate().find_map(|(at, (key, value))| {
        if !known.split(' ').any(|name| name == key) {
            Some(format!("unknown parameter {}; this endpoint has {}", go::quote(key), known.replace(' ', ", ")))
        } else if key == "table" {
            value.is_empty().then(|| "table is empty; leave it out to restore the whole database".into())
        } else {
            pairs[..at].iter().any(|(earlier, _)| earlier == key).then(|| format!("{key} is given twice"))
        }
    })
}

impl ConsistencyLevel {
    /// Returns the consistency level for a forwarded read. The sender wants the leader's data, and a node that was just
    /// elected or deposed may be behind what the client has already seen.
    pub(crate) fn forwarded(self) -> ConsistencyLevel {
        match self {
            ConsistencyLevel::None | ConsistencyLevel::Auto => ConsistencyLevel::Weak,
            ConsistencyLevel::Weak | ConsistencyLevel::Strong | ConsistencyLevel::Linearizable => self,
        }
    }

    /// Parses a level, ignoring case. An unknown text means weak.
    fn parse(text: &str) -> ConsistencyLevel {
        match text.to_lowercase().as_str() {
            "none" => ConsistencyLevel::None,
            "strong" => ConsistencyLevel::Strong,
            "linearizable" => ConsistencyLevel::Linearizable,
            "auto" => ConsistencyLevel::Auto,
            _ => ConsistencyLevel::Weak,
        }
    }
}

impl Format {
    /// Parses a format, ignoring case. An unknown text means binary.
    fn parse(text: &str) -> Format {
        match text.to_lowercase().as_str() {
            "sql" => Format::Sql,
            "delete" => Format::Delete,
            _ => Format::Binary,
        }
    }
}

/// Unescaped keys and values, in the order of the query string. They are searched from the front, so that the first of
/// equal keys wins.
struct Pairs(Vec<(String, String)>);

impl Pairs {
    fn parse(query: &str) -> Result<Pairs, Error> {
        if query.contains(';') {
            return Err(Error::Semicolon);
        }
        let mut pairs = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            pairs.push((unescape(key)?, unescape(value)?));
        }
        Ok(Pairs(pairs))
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    fn all(&self, key: &str) -> Vec<String> {
        let found = self.0.iter().filter(|(name, value)| name == key && !value.is_empty());
        found.map(|(_, value)| value.clone()).collect()
    }

    fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    fn duration(&self, key: &'static str) -> Result<Option<go::Duration>, Error> {
        self.get(key).map(|text| go::Duration::parse(text).map_err(|_| Error::Duration(key))).transpose()
    }

    fn integer(&self, key: &'static str) -> Result<Option<i64>, Error> {
        self.get(key).map(|text| i64::from_str(text).map_err(|_| Error::Integer(key))).transpose()
    }

    fn list(&self, key: &str) -> Vec<String> {
        let items = self.get(key).unwrap_or("").split(',').map(str::trim);
        items.filter(|item| !item.is_empty()).map(str::to_string).collect()
    }
}

/// Resolves percent escapes and `+`. In the result, bytes that aren't valid UTF-8 become U+FFFD.
fn unescape(text: &str) -> Result<String, Error> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    loop {
        rest = match rest {
            [] => break,
            [b'+', rest @ ..] => {
                bytes.push(b' ');
                rest
            }
            [b'%', high, low, rest @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                bytes.push(hex(*high) << 4 | hex(*low));
                rest
            }
            [b'%', ..] => return Err(Error::Escape(String::from_utf8_lossy(&rest[..rest.len().min(3)]).into_owned())),
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
        };
    }
    Ok(String::from_utf8(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
}

/// Returns the value of a hexadecimal digit.
fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        b'a'..=b'f' => digit - b'a' + 10,
        _ => digit - b'A' + 10,
    }
}

#[cfg(test)]
mod tests {
    use super::{ConsistencyLevel, Format, Params};
    use rqlite_base::go::Duration;

    #[test]
    fn errors_are_reported_in_rqlites_order() {
        check("q=%zz", r#"invalid URL escape "%zz""#);
        check("q=%4", r#"invalid URL escape "%4""#);
        check("a%", r#"invalid URL escape "%""#);
        check("q=%\"1&timeout=x", r#"invalid URL escape "%\"1""#);
        check("a=1;b=2", "invalid semicolon separator in query");
        check("freshness_strict&timeout=x", "freshness_strict requires freshness");
        check("freshness_strict&freshness=0", "");
        check("timeout=5&freshness=5", "timeout is not a valid duration");
        check("freshness=5&db_timeout=", "freshness is not a valid duration");
        check("db_timeout=5d&linearizable_timeout=", "db_timeout is not a valid duration");
        check("linearizable_timeout&retries=x", "linearizable_timeout is not a valid duration");
        check("retries=1.5&trailing_logs=x", "retries is not a valid integer");
        check("trailing_logs=&q", "trailing_logs is not a valid integer");
        check("q", "query parameter not set");
        check("q=&q=1", "query parameter not set");
        check("retries=%2B5&trailing_logs=-1&timeout=-1m2.5s&q=x", "");
        check("", "");
        check("&&=&unknown=1", "");

        #[track_caller]
        fn check(query: &str, want: &str) {
            assert_eq!(Params::parse(query).err().map_or(String::new(), |error| error.to_string()), want, "{query}");
        }
    }

    #[test]
    fn flags_are_on_by_presence_and_the_first_value_wins() {
        let params = Params::parse("pretty=false&Timings&level=STRONG&level=none&retries=3&q=a+b%20c%2B").unwrap();
        assert!(params.results.pretty);
        assert!(!params.results.timings, "keys are case-sensitive");
        assert_eq!(params.level, ConsistencyLevel::Strong);
        assert_eq!(params.retries, 3);
        assert_eq!(params.q.as_deref(), Some("a b c+"));
    }

    #[test]
    fn what_is_absent_has_its_default() {
        let params = Params::parse("level=&fmt=tar&tables=a,%20b%20,,").unwrap();
        assert_eq!(params.level, ConsistencyLevel::Weak);
        assert_eq!(params.fmt, Format::Binary);
        assert_eq!(params.tables, ["a", "b"]);
        assert_eq!(params.timeout, Duration::from_secs(30));
        assert_eq!(params.linearizable_timeout, Duration::from_secs(10));
        assert_eq!((params.freshness, params.db_timeout), (Duration::ZERO, Duration::ZERO));
        assert_eq!((params.retries, params.trailing_logs, params.q), (0, None, None));
    }

    #[test]
    fn levels_and_formats_ignore_case() {
        check("none", ConsistencyLevel::None);
        check("Weak", ConsistencyLevel::Weak);
        check("LINEARIZABLE", ConsistencyLevel::Linearizable);
        check("auto", ConsistencyLevel::Auto);
        check("bogus", ConsistencyLevel::Weak);
        assert_eq!(Params::parse("fmt=SQL").unwrap().fmt, Format::Sql);
        assert_eq!(Params::parse("fmt=Delete").unwrap().fmt, Format::Delete);

        #[track_caller]
        fn check(text: &str, want: ConsistencyLevel) {
            assert_eq!(Params::parse(&format!("level={text}")).unwrap().level, want);
        }
    }
}

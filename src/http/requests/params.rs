//! The query parameters of endpoints. Each endpoint declares its own struct with [`parameters!`]. That one declaration
//! provides the code that parses the parameters, their description in `/openapi.json` and in the reference manual, and
//! the list by which the endpoint refuses other parameters.
//!
//! axum's `Query` doesn't fit: rqlite's flags have no value, a parameter may be repeated, and errors have Go's
//! messages.

mod query_string;
mod refusals;

use rqlite_base::go;
use rqlite_store::query::ConsistencyLevel;

pub use query_string::{Error, QueryString};
pub(crate) use refusals::{check_honoured, check_strictly};

/// Declares a struct of parameters. Each field is the parameter of the same name, and the field's doc comment is the
/// description that clients read. If a field's type is itself such a struct, the field adds all parameters of that
/// struct.
macro_rules! parameters {
    ($(#[$meta:meta])* $visibility:vis struct $name:ident {
        $($(#[doc = $meaning:literal])* $field_visibility:vis $field:ident: $type:ty,)*
    }) => {
        $(#[$meta])*
        $visibility struct $name {
            $($(#[doc = $meaning])* $field_visibility $field: $type,)*
        }

        impl $crate::requests::params::Parameters for $name {
            fn read(_: &str, _query: &$crate::requests::params::QueryString) -> Self {
                Self { $($field: <$type>::read(stringify!($field), _query),)* }
            }

            fn describe(_: &'static str, _: &'static str) -> Vec<$crate::requests::params::Description> {
                <[Vec<_>]>::concat(&[$(<$type>::describe(stringify!($field).trim_start_matches('_'), concat!($($meaning),*).trim()),)*])
            }
        }
    };
}
pub(crate) use parameters;

/// A single parameter, or a struct of parameters. A struct ignores the arguments `name` and `meaning`.
pub(crate) trait Parameters {
    fn read(name: &str, query: &QueryString) -> Self;

    fn describe(name: &'static str, meaning: &'static str) -> Vec<Description>;
}

#[derive(Clone, Debug)]
pub(crate) struct Description {
    pub name: &'static str,
    pub kind: Kind,
    pub meaning: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Quirk: as in rqlite, a flag is on if its name is present: `?pretty=false` turns `pretty` on. Where that would do
    /// harm, such a value is refused.
    Flag,
    Duration,
    Number,
    Text,
    /// A string that may be empty.
    Words,
    /// A string that may be given several times.
    Texts,
    OneOf(&'static [&'static str]),
}

/// The type of a single-valued parameter. A request that gives it different values is refused.
pub(crate) trait Value {
    const KIND: Kind;

    /// Parses the value. `text` is `None` if the parameter is absent. This can't fail, because [`QueryString::parse`]
    /// has already refused invalid durations and numbers.
    fn parse(text: Option<&str>) -> Self;
}

impl<T: Value> Parameters for T {
    fn read(name: &str, query: &QueryString) -> Self {
        T::parse(query.get(name))
    }

    fn describe(name: &'static str, meaning: &'static str) -> Vec<Description> {
        vec![Description { name, kind: T::KIND, meaning }]
    }
}

impl Parameters for Vec<String> {
    fn read(name: &str, query: &QueryString) -> Self {
        query.pairs().filter(|(key, _)| *key == name).map(|(_, value)| value.into()).collect()
    }

    fn describe(name: &'static str, meaning: &'static str) -> Vec<Description> {
        vec![Description { name, kind: Kind::Texts, meaning }]
    }
}

/// Implements [`Value`]. The arguments are the type, its [`Kind`], and a closure that parses it.
macro_rules! value {
    ($type:ty, $kind:expr, |$text:ident| $parse:expr) => {
        impl $crate::requests::params::Value for $type {
            const KIND: $crate::requests::params::Kind = $kind;

            fn parse($text: Option<&str>) -> Self {
                $parse
            }
        }
    };
}
pub(crate) use value;

value!(bool, Kind::Flag, |text| text.is_some());
value!(String, Kind::Words, |text| text.unwrap_or_default().into());
value!(Option<String>, Kind::Text, |text| text.map(String::from));
value!(Option<u64>, Kind::Number, |text| text?.parse().ok().filter(|number| *number > 0));
value!(Option<go::Duration>, Kind::Duration, |text| go::Duration::parse(text?).ok());
value!(Timeout, Kind::Duration, |text| Timeout(Option::parse(text).map(go::Duration::to_std)));
value!(ConsistencyLevel, Kind::OneOf(&["weak", "linearizable", "strong", "none", "auto"]), |text| match text {
    Some(text) if text.eq_ignore_ascii_case("none") => ConsistencyLevel::None,
    Some(text) if text.eq_ignore_ascii_case("strong") => ConsistencyLevel::Strong,
    Some(text) if text.eq_ignore_ascii_case("linearizable") => ConsistencyLevel::Linearizable,
    Some(text) if text.eq_ignore_ascii_case("auto") => ConsistencyLevel::Auto,
    _ => ConsistencyLevel::Weak,
});

/// The keys with which the result of a failed statement shows its error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ErrorForms {
    #[default]
    Both,
    /// Only `error`, which is a text.
    V1,
    /// Only `error_v2`, which also has SQLite's codes.
    V2,
}

value!(ErrorForms, Kind::Words, |text| match text {
    Some(text) if text.eq_ignore_ascii_case("v1") => ErrorForms::V1,
    Some(text) if text.eq_ignore_ascii_case("v2") => ErrorForms::V2,
    _ => ErrorForms::Both,
});

/// The parameter `timeout`, if the client has set it.
#[derive(Clone, Copy)]
pub(crate) struct Timeout(pub Option<std::time::Duration>);

impl Timeout {
    pub(crate) fn or_default(self) -> std::time::Duration {
        self.0.unwrap_or(std::time::Duration::from_secs(30))
    }
}

parameters! {
    pub(crate) struct NoParameters {}
}

parameters! {
    /// What an endpoint takes that the leader has to answer.
    #[derive(Clone, Copy)]
    pub(crate) struct Forwarding {
        /// Limits the wait for another node or the write queue, never local SQL. The default is `30s`, but without the
        /// parameter a node waits as long as the leader works on the request.
        pub timeout: Timeout,
        /// Redirects to the leader, instead of forwarding the request.
        pub redirect: bool,
    }
}

parameters! {
    /// What an endpoint takes that shows the state of a node. `checks` forwards the request to that node.
    pub(crate) struct AnyNode {
        /// The id of the node that answers. By default it is the one that gets the request.
        pub node: Option<String>,
        /// Limits the wait for another node. The default is `30s`.
        pub timeout: Timeout,
    }
}

parameters! {
    #[derive(Clone, Copy)]
    pub(crate) struct Layout {
        /// Indents the JSON by four spaces.
        pub pretty: bool,
    }
}

parameters! {
    /// How the client wants its results to be written.
    #[derive(Clone, Copy, Debug, Default, PartialEq)]
    pub(crate) struct Options {
        /// Indents the JSON by four spaces.
        pub pretty: bool,
        /// Adds `time`, in seconds, to the response and to each successful result.
        pub timings: bool,
        /// Returns rows as objects instead of arrays.
        pub associative: bool,
        /// Returns BLOBs as arrays of numbers instead of base64.
        pub blob_array: bool,
        /// Names the columns of reads `table.column`, with the table's real name, not its alias.
        pub qualify_columns: bool,
        /// Returns values as stored, without conversion by declared type.
        pub stored: bool,
        /// With `v1`, a failed statement has only `error`, and with `v2` only `error_v2`. A load always gives both.
        pub errors: ErrorForms,
    }
}

parameters! {
    /// What every endpoint takes that runs a list of statements.
    pub(crate) struct Execution {
        pub results: Options,
        /// Runs all statements in one transaction.
        pub transaction: bool,
        /// Adds `raft_index` to the response if the request wrote a log entry.
        pub raft_index: bool,
        /// Time limit for all SQL of the request; none by default, or if zero or less.
        pub db_timeout: Option<go::Duration>,
        pub forwarding: Forwarding,
    }
}

impl Execution {
    pub(crate) fn time_limit(&self) -> Option<std::time::Duration> {
        self.db_timeout?.positive()
    }
}

parameters! {
    /// What an endpoint takes that reads the present.
    pub(crate) struct Consistency {
        /// The consistency level of reads. Case doesn't matter. The default is `weak`.
        pub level: ConsistencyLevel,
        /// Maximum staleness at the level `none`.
        pub freshness: Option<go::Duration>,
        /// Staleness counts from when the leader wrote an entry. Needs `freshness`.
        pub freshness_strict: bool,
        /// How long a linearizable read waits for a quorum: `10s` by default, and `0` means `1s`.
        pub linearizable_timeout: Option<go::Duration>,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read<P: Parameters>(query: &str) -> P {
        P::read("", &QueryString::parse(query).unwrap())
    }

    #[test]
    fn flags_are_on_by_presence() {
        let query = "pretty=false&Timings&level=STRONG&node=a+b%20c%2B";
        assert_eq!(read::<Options>(query), Options { pretty: true, ..Options::default() }, "names are case-sensitive");
        assert_eq!(read::<Consistency>(query).level, ConsistencyLevel::Strong);
        assert_eq!(read::<AnyNode>(query).node.as_deref(), Some("a b c+"));
    }

    #[test]
    fn what_is_absent_has_its_default() {
        let Execution { db_timeout, forwarding, .. } = read("");
        assert_eq!((db_timeout, forwarding.timeout.or_default().as_secs()), (None, 30));
        assert_eq!(read::<Consistency>("").level, ConsistencyLevel::Weak);
    }

    #[test]
    fn an_unknown_form_of_errors_gives_both() {
        use ErrorForms::{Both, V1, V2};
        let queries = ["errors=v1", "errors=V2", "errors=v3", "errors", ""];
        assert_eq!(queries.map(|query| read::<Options>(query).errors), [V1, V2, Both, Both, Both]);
    }

    #[test]
    fn levels_ignore_case() {
        use ConsistencyLevel::{Auto, Linearizable, None, Weak};
        let levels = ["none", "Weak", "LINEARIZABLE", "auto", ""];
        assert_eq!(levels.map(|text| ConsistencyLevel::parse(Some(text))), [None, Weak, Linearizable, Auto, Weak]);
    }
}

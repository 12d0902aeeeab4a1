//! Decides which parameters an endpoint refuses. If an endpoint silently ignored a parameter, the client would get
//! status 200 for something other than what it has asked for.

use strsim::normalized_damerau_levenshtein as similarity;

use super::{Description, Kind, QueryString};
use rqlite_base::go;

/// rqlite's parameters. As in rqlite, an endpoint ignores those that don't apply to it.
const RQLITE: &str = "associative blob_array compress db_timeout fmt freshness freshness_strict key level \
                      linearizable_timeout noleader nonvoters pretty q qualify_columns queue raft_index redirect seconds \
                      sync tables timeout timings trailing_logs transaction vacuum ver wait";

/// Parameters that rqlite doesn't have, but that the endpoints which don't take them ignore nevertheless. The words are
/// so common that existing clients may use them to label their requests.
const COMMON_WORDS: [&str; 5] = ["name", "user", "address", "force", "size"];

/// How similar a name must be to be suggested, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.5;

/// Refuses a parameter that isn't `known` to this endpoint, if another endpoint takes it (`is_taken`) and rqlite
/// doesn't have it. All other unknown parameters are ignored, as in rqlite. The error message lists the parameters that
/// `offered` returns.
pub(crate) fn check_honoured(
    query: &QueryString,
    known: &[Description],
    offered: impl Fn() -> Vec<Description>,
    is_taken: impl Fn(&str) -> bool,
) -> Result<(), String> {
    let is_ours = |name| {
        !RQLITE.split_whitespace().any(|theirs| theirs == name) && !COMMON_WORDS.contains(&name) && is_taken(name)
    };
    match query.pairs().find(|(name, _)| find(known, name).is_none() && is_ours(*name)) {
        Some((name, _)) => {
            Err(format!("parameter {} doesn't apply here; {}", go::quote(name), advice(name, known, &offered())))
        }
        None => Ok(()),
    }
}

/// Refuses every parameter that isn't `known`, is empty, has an unknown value, or is given twice.
pub(crate) fn check_strictly(query: &QueryString, known: &[Description]) -> Result<(), String> {
    for (at, (name, value)) in query.pairs().enumerate() {
        let Some(Description { kind, .. }) = find(known, name) else {
            return Err(format!("unknown parameter {}; {}", go::quote(name), advice(name, known, known)));
        };
        if value.is_empty() && !matches!(kind, Kind::Flag | Kind::Words) {
            return Err(format!("{name} is empty; give it a value, or leave it out"));
        }
        if let Kind::OneOf(values) = kind
            && !values.iter().any(|known| known.eq_ignore_ascii_case(value))
        {
            return Err(format!("{name} must be one of {}", values.join(", ")));
        }
        if *kind != Kind::Texts && query.pairs().take(at).any(|(earlier, _)| earlier == name) {
            return Err(format!("{name} is given twice"));
        }
    }
    Ok(())
}

fn find<'a>(known: &'a [Description], name: &str) -> Option<&'a Description> {
    known.iter().find(|parameter| parameter.name == name)
}

/// Returns a hint that lists the `offered` parameters, and suggests the `known` parameter that was probably meant.
fn advice(name: &str, known: &[Description], offered: &[Description]) -> String {
    let names: Vec<_> = offered.iter().map(|parameter| parameter.name).collect();
    // The name is truncated, because the cost of the comparison grows with its length.
    let name = name.chars().take(64).collect::<String>().to_lowercase();
    match known.iter().map(|known| (similarity(&name, known.name), known.name)).max_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((SIMILARITY_MIN.., nearest)) => format!("did you mean {nearest}? This endpoint has {}", names.join(", ")),
        Some(_) => format!("this endpoint has {}", names.join(", ")),
        None => "this endpoint has no parameters".into(),
    }
}

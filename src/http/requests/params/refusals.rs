//! Decides which parameters an endpoint refuses. If an endpoint silently ignored a parameter, the client would get
//! status 200 for something other than what it has asked for.

use strsim::normalized_damerau_levenshtein as similarity;

use super::{Description, Kind, QueryString};
use rqlite_base::{go, spelling};

/// rqlite's parameters. As in rqlite, an endpoint ignores those that don't apply to it. `at` is missing on purpose: a
/// client that sends it means the past, and must not read or change the present.
const RQLITE: &str = "associative blob_array compress db_timeout errors fmt freshness freshness_strict key level limit \
                      linearizable_timeout noleader nonvoters pretty q qualify_columns queue raft_index redirect seconds \
                      since sync tables timeout timings trailing_logs transaction vacuum ver wait";

/// Parameters that rqlite doesn't have, but that the endpoints which don't take them ignore nevertheless. The words are
/// so common that existing clients may use them to label their requests.
const COMMON_WORDS: [&str; 5] = ["name", "user", "address", "force", "size"];

/// rqlite's flags that give up a guarantee, so that `=false` mustn't turn them on.
const WEAKENING: [&str; 2] = ["queue", "noleader"];

/// Values with which a client wants to turn a flag off.
const NEGATIONS: [&str; 4] = ["false", "0", "no", "off"];

/// The only flag that such a value does turn off.
const OBEYS_NEGATION: &str = "force";

/// How similar a name must be to be suggested, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.5;

/// Refuses what a client has evidently meant differently:
/// - a value that a `known` parameter doesn't have, or two different values where it takes one;
/// - a name that is one slip away from one that this endpoint has `offered`;
/// - a parameter that another endpoint takes (`is_taken`) and rqlite doesn't have.
///
/// All other unknown parameters are ignored, as in rqlite.
pub(crate) fn check_honoured(
    query: &QueryString,
    known: &[Description],
    offered: impl Fn() -> Vec<Description>,
    is_taken: impl Fn(&str) -> bool,
) -> Result<(), String> {
    for (name, value) in query.pairs() {
        let kind = find(known, name).map(|known| &known.kind);
        if name.contains('?') || kind == Some(&Kind::Flag) && value.contains('?') {
            return Err("the query string has a second ?; separate parameters with &".into());
        }
        if let Some(kind) = kind {
            if !value.is_empty() && (*kind != Kind::Flag || WEAKENING.contains(&name)) {
                check_value(name, *kind, value)?;
            }
            if !matches!(kind, Kind::Flag | Kind::Texts) && query.get(name) != Some(value) {
                return Err(format!("{name} is given twice, with different values"));
            }
            continue;
        }
        if RQLITE.split_whitespace().any(|theirs| theirs == name) || COMMON_WORDS.contains(&name) {
            continue;
        }
        let offered = offered();
        if is_taken(name) {
            return Err(format!("parameter {} doesn't apply here; {}", go::quote(name), advice(name, known, &offered)));
        }
        if offered.iter().any(|parameter| spelling::is_slip(name, parameter.name)) {
            return Err(format!("unknown parameter {}; {}", go::quote(name), advice(name, &offered, &offered)));
        }
    }
    Ok(())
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
        check_value(name, *kind, value)?;
        if *kind != Kind::Texts && query.pairs().take(at).any(|(earlier, _)| earlier == name) {
            return Err(format!("{name} is given twice"));
        }
    }
    Ok(())
}

fn check_value(name: &str, kind: Kind, value: &str) -> Result<(), String> {
    let is_among = |values: &[&str]| values.iter().any(|known| known.eq_ignore_ascii_case(value));
    match kind {
        Kind::OneOf(values) if !is_among(values) => Err(format!("{name} must be one of {}", values.join(", "))),
        Kind::Flag if is_among(&NEGATIONS) && name != OBEYS_NEGATION => {
            Err(format!("{name} takes no value; to turn it off, leave it out"))
        }
        _ => Ok(()),
    }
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

//! Finds the name that a user has probably meant.

use strsim::damerau_levenshtein;

/// Whether `typed` differs from `name` by no more than its case and one slip of a finger. A short name is one letter away
/// from too many others, so only its case may differ.
pub fn is_slip(typed: &str, name: &str) -> bool {
    let slips = usize::from(name.len() >= 3);
    typed.len() <= name.len() + 4 && damerau_levenshtein(&typed.to_lowercase(), name) <= slips
}

/// Returns the `known` name that `typed` misspells, or else the shortest one that it begins or continues. Returns `None`
/// if no name is close, because a far-fetched suggestion misleads.
pub fn likely<'a>(typed: &str, known: impl Iterator<Item = &'a str> + Clone) -> Option<&'a str> {
    let typed = typed.to_lowercase();
    let distance = |name: &&str| damerau_levenshtein(&typed, name);
    let misspelt = known.clone().min_by_key(distance).filter(|name| distance(name) <= typed.len() / 4);
    let overlaps =
        |name: &&str| name.len().min(typed.len()) >= 4 && (name.starts_with(&typed) || typed.starts_with(name));
    misspelt.or_else(|| known.filter(overlaps).min_by_key(distance))
}

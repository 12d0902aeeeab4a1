//! Keeps the figures in `docs/reference/limits.md` equal to the constants that its last column names.
//!
//! Most of these constants are private to their modules, so this reads them from the source.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use regex_lite::Regex;

#[test]
fn each_figure_is_that_of_its_constant() {
    let source = Regex::new(r"`(src/\S+)` `([A-Z_]+)`").unwrap();
    let figure = Regex::new(r"(\d[\d,]*) ?(GiB|MiB|minutes)?").unwrap();
    let page = read("docs/reference/limits.md");
    let mut known = BTreeMap::new();
    let mut checked = 0;
    for row in page.lines() {
        let [_, what, limit, _, sources, _] = row.split('|').collect::<Vec<_>>()[..] else { continue };
        let Some(named) = source.captures(sources) else { continue };
        let found = figure.captures(limit).unwrap_or_else(|| panic!("{what} has no figure"));
        let factor = match found.get(2).map(|unit| unit.as_str()) {
            Some("GiB") => 1 << 30,
            Some("MiB") => 1 << 20,
            Some("minutes") => 60,
            _ => 1,
        };
        let constant = value(&named[1], &named[2], &known);
        assert_eq!(found[1].replace(',', "").parse::<u64>().unwrap() * factor, constant, "{what}");
        known.insert(named[2].to_string(), constant);
        checked += 1;
    }
    assert_eq!(checked, source.find_iter(&page).count(), "a row has an unknown form");
}

/// Returns the value of a constant in `file`, or of an entry `(ffi::NAME, value)` of a table. Durations are in seconds.
/// The value may refer to the `known` constants of earlier rows.
fn value(file: &str, name: &str, known: &BTreeMap<String, u64>) -> u64 {
    let definition = Regex::new(&format!(r"const {name}: \w+ = (.*);|\(ffi::{name}, (.*)\),")).unwrap();
    let text = read(file);
    let found = definition.captures(&text).unwrap_or_else(|| panic!("{file} doesn't define {name}"));
    let expression = found.get(1).or(found.get(2)).unwrap().as_str();
    let expression = expression.replace("Duration::from_secs", "").replace(['(', ')'], "");
    let number = |text: &str| text.trim().replace('_', "").parse().unwrap_or_else(|_| known[text.trim()]);
    let shifted = |text: &str| match text.split_once("<<") {
        Some((base, bits)) => number(base) << number(bits),
        None => number(text),
    };
    expression.split('+').map(|term| term.split('*').map(shifted).product::<u64>()).sum()
}

fn read(file: &str) -> String {
    fs::read_to_string(Path::new(super::ROOT).join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

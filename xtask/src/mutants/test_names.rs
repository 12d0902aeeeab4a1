//! Finds the names of tests in their source code, which takes no build.

use std::path::Path;

use super::mutant::Suite;
use super::tree::Tree;

/// Returns the names of the tests in `suite`, as its program would list them.
pub fn of(tree: &Tree, suite: &Suite) -> Vec<String> {
    let first = suite.package().join(suite.source());
    let folder = first.parent().unwrap_or(Path::new(""));
    // The folder of the root crate contains the other crates.
    let is_other = |path: &Path| {
        let mut between = path.ancestors().take_while(|inner| *inner != folder);
        between.any(|inner| tree.text(&inner.join("Cargo.toml")).is_ok())
    };
    let files = tree.sources().filter(|(path, _)| path.starts_with(folder) && !is_other(path));
    files.flat_map(|(path, text)| in_file(path.strip_prefix(folder).unwrap_or(path), text)).collect()
}

/// Returns the tests in a formatted file. `path` begins in the folder of its crate.
fn in_file(path: &Path, text: &str) -> Vec<String> {
    let path = path.with_extension("");
    let modules = path.iter().filter_map(|name| name.to_str()).filter(|name| !["lib", "main", "mod"].contains(name));
    let file: String = modules.map(|name| format!("{name}::")).collect();
    let (mut names, mut module, mut is_test, mut is_in_list) = (Vec::new(), file.clone(), false, false);
    for line in text.lines() {
        let code = line.trim_start();
        if let Some(name) = line.strip_prefix("mod ").and_then(|rest| rest.strip_suffix(" {")) {
            module = format!("{file}{name}::");
        } else if line == "}" {
            (module, is_in_list) = (file.clone(), false);
        } else if line == "scenarios! {" {
            // This macro makes a test of each line.
            is_in_list = true;
        } else if is_in_list && !code.is_empty() && !code.starts_with("//") {
            names.push(format!("{module}{code}"));
        } else if code.starts_with("#[test]") || code.starts_with("#[tokio::test") {
            is_test = true;
        } else if is_test && let Some(rest) = code.trim_start_matches("async ").strip_prefix("fn ") {
            names.push(format!("{module}{}", rest.split('(').next().unwrap_or(rest)));
            is_test = false;
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tests_are_listed_with_their_modules() {
        let text = "fn code() {\n}\n\nscenarios! {\n    s1_one\n\n    s2_two\n}\n\n#[test]\nfn outer() {\n}\n\nmod tests {\n    \
                    #[tokio::test(start_paused = true)]\n    #[ignore]\n    async fn inner() {\n    }\n\n    fn helper() {}\n}\n";
        let names = ["log::s1_one", "log::s2_two", "log::outer", "log::tests::inner"];
        assert_eq!(in_file(Path::new("log/mod.rs"), text), names);
    }
}

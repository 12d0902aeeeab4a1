//! `cargo xtask audit [CHECK...]`: checks the licenses and sources of all dependencies, and lists those with several
//! versions. `deny.toml` says what is allowed. The check `advisories` needs GitHub, so it runs only if it is named.

use crate::tool;

pub fn run(checks: &[String]) -> anyhow::Result<()> {
    let mut arguments = vec!["--workspace", "--all-features", "check", "--hide-inclusion-graph"];
    match checks {
        [] => arguments.extend(["bans", "licenses", "sources"]),
        checks => arguments.extend(checks.iter().map(String::as_str)),
    }
    tool::run("deny", "0.22.2", &arguments, &[])
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::step::ROOT;

    #[test]
    fn the_libraries_to_watch_are_used() {
        let page = fs::read_to_string(format!("{ROOT}/docs/design/dependencies.md")).unwrap();
        let used = fs::read_to_string(format!("{ROOT}/Cargo.lock")).unwrap();
        let (_, table) = page.split_once("## Libraries that read what others send").unwrap();
        let cells = table.lines().filter_map(|line| line.strip_prefix("| `")?.split_once(" |"));
        let names: Vec<&str> = cells.flat_map(|(cell, _)| cell.split('`').step_by(2)).collect();
        assert!(names.len() > 20, "{names:?}");
        for name in names {
            assert!(used.contains(&format!("name = \"{name}\"\n")), "{name} is no longer used");
        }
    }
}

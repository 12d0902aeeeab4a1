//! Finds out from the source text of a crate which of its files import which others. It doesn't parse Rust, and relies
//! on the formatting of `rustfmt`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The segments of a path such as `super::log::Log`. The path of a module begins at the crate's root, and the root
/// itself has the empty path.
type Parts = Vec<String>;

/// The files of a crate by their modules, without tests.
pub struct Crate(BTreeMap<Parts, File>);

#[derive(Default)]
struct File {
    /// The paths in `use` declarations and in the code.
    paths: Vec<Parts>,
    /// The names that `use` declarations bring in, with their paths.
    names: BTreeMap<String, Parts>,
}

impl Crate {
    /// Reads the file `root`, and the files of the modules that it declares.
    pub fn read(root: &Path) -> Self {
        let mut files = BTreeMap::new();
        let mut unread = vec![(Parts::new(), root.to_path_buf())];
        while let Some((module, path)) = unread.pop() {
            let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            for name in children(&text) {
                let child = [&module[..], &[name.into()]].concat();
                let path = root.with_file_name(child.join("/")).with_extension("rs");
                unread.push((child, path));
            }
            files.insert(module, File::parse(&text));
        }
        Self(files)
    }

    /// Returns the imports that are part of a cycle.
    ///
    /// A file imports another file if it contains a path, in a `use` or in the code, that leads there or through one of
    /// its re-exports. Comments, tests and `mod` declarations don't count. Nor does a path to one of the file's parent
    /// modules, so `src/raft/machine.rs` and `src/raft/machine/batch.rs` may use each other. Two files in
    /// `src/raft/machine` may not.
    pub fn cycles(&self) -> Vec<String> {
        let imports_of = |module: &Parts| -> BTreeSet<Parts> {
            let found = self.0[module].paths.iter().flat_map(|path| self.resolve(module, path));
            found.filter(|other| !module.starts_with(other)).collect()
        };
        let imports: BTreeMap<_, _> = self.0.keys().map(|module| (module, imports_of(module))).collect();
        let leads_to = |from: &Parts, to: &Parts| {
            let mut seen = BTreeSet::new();
            let mut next = vec![from];
            while let Some(module) = next.pop() {
                next.extend(imports[module].iter().filter(|other| seen.insert(*other)));
            }
            seen.contains(to)
        };
        let all = imports.iter().flat_map(|(from, others)| others.iter().map(move |to| (*from, to)));
        let in_cycle = all.filter(|(from, to)| leads_to(to, from));
        in_cycle.map(|(from, to)| format!("{} uses {}", from.join("::"), to.join("::"))).collect()
    }

    /// Returns the other modules at the crate's root, and the crates `rqlite_*`, that the module `top` uses.
    pub fn used_by(&self, top: &str) -> BTreeSet<String> {
        assert!(self.0.contains_key(&vec![top.to_string()]), "there is no module {top}");
        let mut used = BTreeSet::new();
        for (module, file) in self.0.iter().filter(|(module, _)| module.first().is_some_and(|first| first == top)) {
            for path in &file.paths {
                match path[0].as_str() {
                    "crate" => used.extend(path.get(1).cloned()),
                    first if first.starts_with("rqlite_") => used.extend([first["rqlite_".len()..].to_string()]),
                    _ => used.extend(self.resolve(module, path).iter().filter_map(|other| other.first().cloned())),
                }
            }
        }
        used.remove(top);
        used
    }

    /// Follows `path` from `module`. Returns each module that passes the name on with a `use`, and then the one whose
    /// file defines it, unless that is in another crate.
    fn resolve(&self, module: &Parts, path: &[String]) -> Vec<Parts> {
        let mut module = module.clone();
        for (at, part) in path.iter().enumerate() {
            let child = [&module[..], &path[at..=at]].concat();
            match (part.as_str(), self.0[&module].names.get(part)) {
                ("crate", _) => module.clear(),
                ("super", _) => drop(module.pop()),
                ("self", _) => {}
                _ if self.0.contains_key(&child) => module = child,
                // The guard prevents an endless recursion if an item has the same name as its crate, as in `use
                // clap::clap;`.
                (_, Some(named)) if named[0] != *part => {
                    let further = self.resolve(&module, &[named, &path[at + 1..]].concat());
                    return [vec![module], further].concat();
                }
                _ if at == 0 => return Vec::new(),
                _ => break,
            }
        }
        vec![module]
    }
}

/// Returns the modules that `text` declares, except for tests and for files that are borrowed from another crate.
fn children(text: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut is_left_out = false;
    for line in text.lines() {
        let declared = line.strip_suffix(';').and_then(|line| line.split_once("mod "));
        let declared = declared.filter(|(before, _)| before.is_empty() || before.starts_with("pub"));
        names.extend(declared.filter(|_| !is_left_out).map(|(_, name)| name));
        is_left_out = line == "#[cfg(test)]" || line.starts_with("#[path") || is_left_out && line.starts_with("#[");
    }
    names
}

impl File {
    fn parse(text: &str) -> Self {
        let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
        let code = lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
        let mut file = Self::default();
        let mut rest = code.as_str();
        while let Some(at) = rest.find(is_letter) {
            let is_use = rest[at..].starts_with("use ");
            rest = file.take_path(&rest[at..][if is_use { 4 } else { 0 }..], Parts::new(), is_use);
        }
        file
    }

    /// Records the path, or the `{…}` group of paths, with which `text` begins. Each gets `path` as its prefix. Returns
    /// the rest of the text.
    fn take_path<'a>(&mut self, text: &'a str, mut path: Parts, is_use: bool) -> &'a str {
        if let Some(mut rest) = text.strip_prefix('{') {
            while let Some(at) = rest.find(|letter| is_letter(letter) || letter == '}') {
                match rest[at..].strip_prefix('}') {
                    Some(after) => return after,
                    None => rest = self.take_path(&rest[at..], path.clone(), is_use),
                }
            }
            return rest;
        }
        let (word, mut rest) = split_word(text);
        if !word.is_empty() && (word != "self" || path.is_empty()) {
            path.push(word.into());
        }
        if let Some(rest) = rest.strip_prefix("::") {
            return self.take_path(rest, path, is_use);
        }
        if is_use && let Some(after) = rest.strip_prefix(" as ") {
            let name;
            (name, rest) = split_word(after);
            self.names.insert(name.into(), path.clone());
        } else if is_use && let Some(name) = path.last() {
            self.names.insert(name.clone(), path.clone());
        }
        if path.len() > 1 {
            self.paths.push(path);
        }
        rest
    }
}

fn split_word(text: &str) -> (&str, &str) {
    text.split_at(text.find(|letter| !is_letter(letter)).unwrap_or(text.len()))
}

fn is_letter(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

#[test]
fn a_cycle_is_found_however_it_is_written() {
    check("use crate::a::A;", true);
    check("use super::{c::{self, C}, a::{A as Other}};", true);
    check("fn f() { super::a::run() }", true);
    check("use super::ReExported;", true);
    check("use crate::a::child::Child;", true);
    check("use crate::a::OfAnotherCrate;", true);
    check("use crate::c::C;", false);
    check("use super::InTheRoot;", false);
    check("/// See [`crate::a::A`].", false);
    check("#[cfg(test)]\nmod tests {\n    use crate::a::A;\n}", false);

    #[track_caller]
    fn check(b: &str, is_cycle: bool) {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("a")).unwrap();
        let files = [
            ("lib.rs", "mod a;\npub mod b;\nmod c;\n#[cfg(test)]\nmod tests;\npub use a::ReExported;"),
            ("a.rs", "pub(crate) mod child;\nuse child::Child;\npub use other::OfAnotherCrate;"),
            ("a/child.rs", "use super::A;\nuse crate::b::B;"),
            ("b.rs", b),
            ("c.rs", ""),
        ];
        files.iter().for_each(|(name, text)| fs::write(folder.path().join(name), text).unwrap());
        let cycles = Crate::read(&folder.path().join("lib.rs")).cycles();
        assert_eq!(!cycles.is_empty(), is_cycle, "{cycles:?}");
    }
}

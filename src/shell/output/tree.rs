//! Prints JSON as an indented tree, for `.status`, `.nodes` and similar commands.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// The JSON that a node answered. Numbers keep all their digits, and keys are sorted.
pub(crate) enum Tree {
    Map(BTreeMap<String, Tree>),
    List(Vec<Tree>),
    Null,
    /// A string, a number or a boolean, as it is printed.
    Scalar(String),
}

impl Tree {
    pub(crate) fn parse(json: &str) -> serde_json::Result<Tree> {
        let json = json.trim();
        Ok(match json.as_bytes().first() {
            Some(b'{') => {
                let fields: BTreeMap<String, Box<RawValue>> = serde_json::from_str(json)?;
                let fields = fields.into_iter().map(|(key, value)| Ok((key, Tree::parse(value.get())?)));
                Tree::Map(fields.collect::<serde_json::Result<_>>()?)
            }
            Some(b'[') => {
                let elements: Vec<Box<RawValue>> = serde_json::from_str(json)?;
                Tree::List(elements.iter().map(|element| Tree::parse(element.get())).collect::<Result<_, _>>()?)
            }
            Some(b'"') => Tree::Scalar(serde_json::from_str(json)?),
            _ if json == "null" => Tree::Null,
            // This also checks the text, so that invalid JSON is an error.
            _ => Tree::Scalar(serde_json::from_str::<Box<RawValue>>(json)?.get().to_string()),
        })
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Tree> {
        match self {
            Tree::Map(fields) => fields.get(key),
            _ => None,
        }
    }

    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Tree::Scalar(text) => Some(text),
            _ => None,
        }
    }

    /// Follows a path of keys with dots between them. A key may have dots itself, as an address has.
    fn find(&self, path: &str) -> Option<&Tree> {
        let below = |(at, _): (usize, &str)| self.get(&path[..at])?.find(&path[at + 1..]);
        self.get(path).or_else(|| path.match_indices('.').find_map(below))
    }

    /// Returns the fields of a map as text.
    pub(crate) fn print(&self) -> String {
        let mut text = String::new();
        if let Tree::Map(fields) = self {
            for (key, value) in fields {
                value.print_field(key, 0, &mut text);
            }
        }
        text
    }

    /// Returns the field at `path` as text, or `None` if there is no such field.
    pub(crate) fn print_only(&self, path: &str) -> Option<String> {
        let mut text = String::new();
        match self.find(path)? {
            Tree::Null => Tree::Scalar(Tree::Null.inline()).print_field(path, 0, &mut text),
            field => field.print_field(path, 0, &mut text),
        }
        Some(text)
    }

    fn print_field(&self, key: &str, depth: usize, text: &mut String) {
        let indent = "  ".repeat(depth);
        match self {
            Tree::Null => {}
            Tree::Map(fields) => {
                text.push_str(&format!("{indent}{key}:\n"));
                for (key, value) in fields {
                    value.print_field(key, depth + 1, text);
                }
            }
            other => text.push_str(&format!("{indent}{key}: {}\n", other.inline())),
        }
    }

    /// Returns a value in one line, as Go's `fmt` prints it with `%v`.
    fn inline(&self) -> String {
        match self {
            Tree::Null => "<nil>".to_string(),
            Tree::Scalar(text) => text.clone(),
            Tree::List(elements) => {
                let elements: Vec<String> = elements.iter().map(Tree::inline).collect();
                format!("[{}]", elements.join(" "))
            }
            Tree::Map(fields) => {
                let fields: Vec<String> =
                    fields.iter().map(|(key, value)| format!("{key}:{}", value.inline())).collect();
                format!("map[{}]", fields.join(" "))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Tree;

    const STATUS: &str = r#"{"store":{"nodes":[{"id":"n1","addr":"h:1"},null],"time":4.5e-05,"none":null,"empty":{},
        "list":[],"ok":true},"build":{"version":"10"},"top":"x"}"#;

    #[test]
    fn trees() {
        let tree = Tree::parse(STATUS).unwrap();
        insta::assert_snapshot!(tree.print(), @r"
        build:
          version: 10
        store:
          empty:
          list: []
          nodes: [map[addr:h:1 id:n1] <nil>]
          ok: true
          time: 4.5e-05
        top: x
        ");
        assert!(Tree::parse("{").is_err());
        assert!(Tree::parse("<html>").is_err());
    }

    #[test]
    fn a_path_selects_a_field() {
        let tree = Tree::parse(r#"{"a":{"b":{"c":1},"none":null,"10.0.0.1:2":{"ok":true}}}"#).unwrap();
        assert_eq!(tree.print_only("a.b").unwrap(), "a.b:\n  c: 1\n");
        assert_eq!(tree.print_only("a.b.c").unwrap(), "a.b.c: 1\n");
        assert_eq!(tree.print_only("a.none").unwrap(), "a.none: <nil>\n");
        assert_eq!(tree.print_only("a.10.0.0.1:2.ok").unwrap(), "a.10.0.0.1:2.ok: true\n");
        for path in ["nosuch", "b", "a.", ".a", "a.nosuch", "a.b.c.d"] {
            assert_eq!(tree.print_only(path), None, "{path}");
        }
    }
}

//! The files in `~/.aws`, as AWS's own tools read them.
//!
//! Source: <https://docs.aws.amazon.com/sdkref/latest/guide/file-format.html>.

use std::collections::BTreeMap;

/// The settings of one file, by section. A nested setting is called `s3.endpoint_url`.
#[derive(Default, PartialEq)]
pub(crate) struct Sections(BTreeMap<String, BTreeMap<String, String>>);

impl Sections {
    pub(crate) fn parse(text: &str) -> Self {
        let mut sections = Self::default();
        let mut section = None;
        let mut outer = String::new();
        for line in text.lines() {
            let content = line.trim();
            if content.is_empty() || content.starts_with(['#', ';']) {
                continue;
            }
            if let Some((name, _)) = content.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                // Any amount of white space is allowed, as in `[profile me]`.
                section = Some(name.split_whitespace().collect::<Vec<_>>().join(" "));
                continue;
            }
            let (Some(section), Some((key, value))) = (&section, content.split_once('=')) else { continue };
            let key = key.trim().to_lowercase();
            let value = without_comment(value).trim().to_string();
            let is_nested = line.starts_with([' ', '\t']) && !outer.is_empty();
            let key = if is_nested { format!("{outer}.{key}") } else { key };
            if !is_nested {
                outer = if value.is_empty() { key.clone() } else { String::new() };
            }
            sections.0.entry(section.clone()).or_default().insert(key, value);
        }
        sections
    }

    /// Returns a setting that isn't empty.
    pub(crate) fn get(&self, section: &str, key: &str) -> Option<&str> {
        Some(self.0.get(section)?.get(key)?.as_str()).filter(|value| !value.is_empty())
    }
}

/// Removes a trailing comment from a value. Such a comment must follow white space, because secret keys may contain a
/// `#`.
fn without_comment(value: &str) -> &str {
    let end = [" #", " ;", "\t#", "\t;"].into_iter().filter_map(|start| value.find(start)).min();
    end.map_or(value, |end| &value[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_found_as_aws_finds_them() {
        let text = "\
            ignored = 1\n[default]\nregion = eu-west-1 # near\n  # an indented comment\noutput=json\n\
            aws_secret_access_key = a/b+c\\d#e\n[profile  other]\nRegion = us-east-2\nservices = mine\n\
            [services mine]\ns3 =\n  endpoint_url = http://store\n\ts.x = 1\ndynamodb =\n  endpoint_url = http://other\n";
        let sections = Sections::parse(text);
        for (section, key, want) in [
            ("default", "region", Some("eu-west-1")),
            ("default", "output", Some("json")),
            ("default", "aws_secret_access_key", Some("a/b+c\\d#e")),
            ("profile other", "region", Some("us-east-2")),
            ("services mine", "s3.endpoint_url", Some("http://store")),
            ("services mine", "dynamodb.endpoint_url", Some("http://other")),
            ("services mine", "s3", None),
            ("default", "ignored", None),
            ("nobody", "region", None),
        ] {
            assert_eq!(sections.get(section, key), want, "{section} {key}");
        }
    }
}

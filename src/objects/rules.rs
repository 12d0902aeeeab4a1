//! What a bucket does to its objects by itself: versioning and lifecycle rules, as S3 and Google describe them.

use serde::Deserialize;
use serde_json::Value;

/// The settings of a bucket that matter for backups. A field is `None` if the object store doesn't show it to this
/// account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// Whether replaced and removed objects stay as noncurrent versions.
    pub is_versioned: Option<bool>,
    pub lifecycle: Option<Vec<Rule>>,
}

/// A lifecycle rule that is in force for objects without tags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The name that messages show.
    pub id: String,
    pub prefix: String,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Expire,
    /// Moves objects to a storage class from which they can't be read at once.
    MoveToColdStorage,
    ExpireNoncurrent,
}

/// S3's response to `GET /?versioning`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct S3Versioning {
    pub status: String,
}

/// S3's response to `GET /?lifecycle`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct S3Lifecycle {
    rule: Vec<S3Rule>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct S3Rule {
    #[serde(rename = "ID")]
    id: String,
    status: String,
    /// The older form of the filter.
    prefix: String,
    filter: S3Filter,
    expiration: S3Action,
    transition: Vec<S3Action>,
    noncurrent_version_expiration: Option<S3Action>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct S3Filter {
    prefix: String,
    tag: Vec<serde::de::IgnoredAny>,
    and: Option<Box<S3Filter>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct S3Action {
    days: Option<String>,
    date: Option<String>,
    storage_class: String,
}

impl S3Lifecycle {
    pub(crate) fn rules(self) -> Vec<Rule> {
        let mut rules = Vec::new();
        for rule in self.rule {
            let filter = rule.filter.and.as_deref().unwrap_or(&rule.filter);
            if rule.status != "Enabled" || !filter.tag.is_empty() {
                continue;
            }
            let is_cold = |to: &S3Action| ["GLACIER", "DEEP_ARCHIVE"].contains(&to.storage_class.as_str());
            let actions = [
                (Action::Expire, rule.expiration.days.is_some() || rule.expiration.date.is_some()),
                (Action::MoveToColdStorage, rule.transition.iter().any(is_cold)),
                (Action::ExpireNoncurrent, rule.noncurrent_version_expiration.is_some()),
            ];
            let prefix = if filter.prefix.is_empty() { &rule.prefix } else { &filter.prefix };
            for (action, _) in actions.into_iter().filter(|(_, is_taken)| *is_taken) {
                rules.push(Rule { id: rule.id.clone(), prefix: prefix.clone(), action });
            }
        }
        rules
    }
}

/// Reads Google's description of a bucket. All of Google's storage classes can be read at once.
pub(crate) fn parse_gcs(bucket: &Value) -> Rules {
    let mut rules = Vec::new();
    for (index, rule) in bucket["lifecycle"]["rule"].as_array().into_iter().flatten().enumerate() {
        let condition = &rule["condition"];
        let has = |name: &str| !condition[name].is_null();
        // Our objects have no custom time, so rules that depend on it don't apply to them.
        if rule["action"]["type"] != "Delete" || has("daysSinceCustomTime") || has("customTimeBefore") {
            continue;
        }
        let is_noncurrent = condition["isLive"] == false
            || ["numNewerVersions", "daysSinceNoncurrentTime", "noncurrentTimeBefore"].into_iter().any(has);
        let action = if is_noncurrent { Action::ExpireNoncurrent } else { Action::Expire };
        let all = vec![Value::Null];
        for prefix in condition["matchesPrefix"].as_array().unwrap_or(&all) {
            rules.push(Rule {
                id: (index + 1).to_string(),
                prefix: prefix.as_str().unwrap_or_default().into(),
                action,
            });
        }
    }
    Rules { is_versioned: Some(bucket["versioning"]["enabled"] == true), lifecycle: Some(rules) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rule(id: &str, prefix: &str, action: Action) -> Rule {
        Rule { id: id.into(), prefix: prefix.into(), action }
    }

    #[test]
    fn the_rules_of_s3_that_apply_to_objects_without_tags() {
        let on = "<Status>Enabled</Status>";
        let days = "<Expiration><Days>3</Days></Expiration>";
        let to = |class| format!("<Transition><Days>1</Days><StorageClass>{class}</StorageClass></Transition>");
        let rules = [
            format!("<ID>a</ID>{on}<Filter/>{days}"),
            format!("<ID>b</ID>{on}<Prefix>x/</Prefix>{}{}", to("STANDARD_IA"), to("GLACIER")),
            format!("<ID>c</ID>{on}<Filter><And><Prefix>y/</Prefix></And></Filter><NoncurrentVersionExpiration/>"),
            format!("<Status>Disabled</Status>{days}"),
            format!("{on}<Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter>{days}"),
            format!(
                "{on}{}<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>",
                to("GLACIER_IR")
            ),
        ];
        let text =
            format!("<LifecycleConfiguration><Rule>{}</Rule></LifecycleConfiguration>", rules.join("</Rule><Rule>"));
        let want = [
            rule("a", "", Action::Expire),
            rule("b", "x/", Action::MoveToColdStorage),
            rule("c", "y/", Action::ExpireNoncurrent),
        ];
        assert_eq!(quick_xml::de::from_str::<S3Lifecycle>(&text).unwrap().rules(), want);
    }

    #[test]
    fn the_rules_of_google() {
        let delete = |condition| json!({"action": {"type": "Delete"}, "condition": condition});
        let rules = [
            delete(json!({"age": 3, "matchesPrefix": ["x/"]})),
            delete(json!({"numNewerVersions": 2})),
            json!({"action": {"type": "SetStorageClass", "storageClass": "ARCHIVE"}, "condition": {"age": 1}}),
        ];
        let found = parse_gcs(&json!({"versioning": {"enabled": true}, "lifecycle": {"rule": rules}}));
        let lifecycle = Some(vec![rule("1", "x/", Action::Expire), rule("2", "", Action::ExpireNoncurrent)]);
        assert_eq!(found, Rules { is_versioned: Some(true), lifecycle });
    }
}

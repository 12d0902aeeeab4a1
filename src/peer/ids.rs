//! The ids that nodes tell each other, and the macro that gives each kind of id a type of its own.

use ::serde::Deserialize;

// For the macro, in crates that don't depend on serde themselves.
#[doc(hidden)]
pub use ::serde;

#[derive(Debug, thiserror::Error)]
#[error("it has an invalid id")]
pub struct InvalidId;

/// Defines a kind of id: a text that is cheap to clone, and is printed, ordered and serialized like a string. The
/// default is the empty id, which stands for none.
///
/// Ids become parts of the names of objects, so they consist of letters and digits. `parse` and `Deserialize` check
/// that, for the ids that come from an object store. `From` takes any text.
#[macro_export]
macro_rules! id {
    ($(#[$comment:meta])* $name:ident) => {
        $(#[$comment])*
        #[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(std::sync::Arc<str>);

        impl $name {
            /// Returns `None` unless `text` consists of letters and digits, and isn't empty.
            pub fn parse(text: &str) -> Option<Self> {
                let is_valid = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
                is_valid.then(|| Self::from(text))
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self(text.into())
            }
        }

        impl From<String> for $name {
            fn from(text: String) -> Self {
                Self(text.into())
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> Self {
                id.as_str().into()
            }
        }

        impl std::ops::Deref for $name {
            type Target = str;

            fn deref(&self) -> &str {
                &self.0
            }
        }

        impl PartialEq<&str> for $name {
            fn eq(&self, text: &&str) -> bool {
                self.as_str() == *text
            }
        }

        impl PartialEq<$name> for String {
            fn eq(&self, id: &$name) -> bool {
                self.as_str() == id.as_str()
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self.as_str(), f)
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Debug::fmt(self.as_str(), f)
            }
        }

        impl $crate::ids::serde::Serialize for $name {
            fn serialize<S: $crate::ids::serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> $crate::ids::serde::Deserialize<'de> for $name {
            fn deserialize<D: $crate::ids::serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text: String = $crate::ids::serde::Deserialize::deserialize(deserializer)?;
                Self::parse(&text).ok_or_else(|| $crate::ids::serde::de::Error::custom($crate::ids::InvalidId))
            }
        }
    };
}

id! {
    /// Drawn when a cluster is formed. Copies of a node's disk share it.
    ClusterId
}

id! {
    /// Drawn by each process when it starts. A hello has it as its `run`.
    ProcessId
}

/// Decodes any text as an id. This is for `deserialize_with`, on a field that may be empty or is checked elsewhere.
pub fn unchecked<'de, D: serde::Deserializer<'de>, Id: From<String>>(deserializer: D) -> Result<Id, D::Error> {
    String::deserialize(deserializer).map(Id::from)
}

#[cfg(test)]
mod tests {
    use ::serde::de::value::{Error, StrDeserializer};

    use super::*;

    #[test]
    fn a_decoded_id_is_checked_unless_its_field_opts_out() {
        for (text, is_valid) in [("c1", true), ("", false), ("../c1", false)] {
            let encoded = || StrDeserializer::<Error>::new(text);
            assert_eq!(ClusterId::deserialize(encoded()).is_ok(), is_valid, "{text}");
            let id: ClusterId = unchecked(encoded()).unwrap();
            assert_eq!(id, text);
        }
    }
}

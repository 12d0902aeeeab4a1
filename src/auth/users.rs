//! The `-auth` file: users, their passwords and their permissions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::{IntoDeserializer, value};

use super::cache::{CacheEntry, Digest, PasswordCache, Verdict};
use super::hash::{self, Hash};
use super::{Credentials, NoPassword, Permission};
use rqlite_base::encoding;
use rqlite_base::go::json::{self, ConfigError};
use rqlite_base::reload::ReadError;

/// The name that stands for everybody, with or without credentials.
const EVERYBODY: &str = "*";

/// All users of the file.
pub struct Users {
    by_name: BTreeMap<String, User>,
    cache: Arc<PasswordCache>,
}

struct User {
    secret: Secret,
    permissions: BTreeSet<Permission>,
    cached: Arc<CacheEntry>,
}

enum Secret {
    Plain(String),
    Hashed(Hash),
}

/// A user in the file. A missing field is empty here, whereas in rqlite it inherits the value of the previous user in
/// the file.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Record {
    username: String,
    password: String,
    perms: Vec<String>,
}

/// Why the file can't be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Encoding(#[from] encoding::Error),
    #[error(transparent)]
    Json(#[from] ConfigError),
    #[error("entry {0} has no \"username\"; give it one, or remove the entry")]
    NoName(usize),
    #[error(
        "user {0:?} has no password, so everybody could log in as this user; set its \"password\", or give its \
         permissions to the user \"*\" if they are meant for everybody"
    )]
    NoPassword(String),
    #[error("password hash of user {username:?}: {source}")]
    Hash { username: String, source: hash::Error },
}

impl Users {
    /// Parses the file. `cache` keeps the results of earlier checks across reloads.
    pub fn parse(text: &[u8], cache: &Arc<PasswordCache>) -> Result<Self, Error> {
        let text = encoding::decode(text)?;
        let value = serde_json::from_str(&text).map_err(|error| syntax_error(&text, error))?;
        let records: Vec<Record> = json::decode(value)?;
        check_complete(&records)?;
        let mut hashes = Vec::with_capacity(records.len());
        for Record { username, password, .. } in &records {
            let hash = Hash::parse(password).transpose();
            hashes.push(hash.map_err(|source| Error::Hash { username: username.clone(), source })?);
        }
        let known =
            cache.entries_for(records.iter().map(|record| (record.username.as_str(), record.password.as_str())));
        let mut by_name = BTreeMap::new();
        for ((Record { username, password, perms }, hash), cached) in records.into_iter().zip(hashes).zip(known) {
            let secret = match hash {
                Some(hash) => Secret::Hashed(hash),
                None => {
                    cached.record(cache.digest(&password), true);
                    Secret::Plain(password)
                }
            };
            let permissions = perms.iter().filter_map(|name| permission(&username, name)).collect();
            if by_name.contains_key(&username) {
                tracing::warn!(
                    "user {username:?} has several entries, of which only the last counts; remove the others"
                );
            }
            by_name.insert(username, User { secret, permissions, cached });
        }
        Ok(Self { by_name, cache: cache.clone() })
    }

    /// Whether everybody has `permission`, even without credentials.
    pub(crate) fn everybody_may(&self, permission: Permission) -> bool {
        self.may(EVERYBODY, permission)
    }

    pub(crate) fn public_permissions(&self) -> BTreeSet<Permission> {
        self.by_name.get(EVERYBODY).map(|user| user.permissions.clone()).unwrap_or_default()
    }

    /// Whether the user `username` has `permission`.
    pub(crate) fn may(&self, username: &str, permission: Permission) -> bool {
        let has = |user: &User| [Permission::All, permission].iter().any(|one| user.permissions.contains(one));
        self.by_name.get(username).is_some_and(has)
    }

    /// Whether somebody can log in as `username`.
    pub(crate) fn has(&self, username: &str) -> bool {
        self.user(username).is_some()
    }

    /// Returns the digest of a password, for [`Users::check`].
    pub(crate) fn digest(&self, password: &str) -> Digest {
        self.cache.digest(password)
    }

    /// Checks the password with this digest against the cache, without computing a hash. Once the user's right password
    /// has been given, the cache can decide every check, so few hashes are ever computed.
    pub(crate) fn check(&self, username: &str, digest: &Digest) -> Verdict {
        self.user(username).map_or(Verdict::Wrong, |user| user.cached.check(digest))
    }

    /// Whether the password is right. This may take tens of milliseconds.
    pub(crate) fn verify(&self, given: &Credentials) -> bool {
        let digest = self.digest(&given.password);
        match (self.check(&given.username, &digest), self.user(&given.username)) {
            // The cache is checked again, because another request may have given the same password while this request
            // was queued.
            (Verdict::Unknown, Some(User { secret: Secret::Hashed(hash), cached, .. })) => {
                let is_right = hash.matches(&given.password);
                cached.record(digest, is_right);
                is_right
            }
            (known, _) => known == Verdict::Right,
        }
    }

    pub(crate) fn record_login(&self, username: &str, address: IpAddr) {
        if let Some(user) = self.user(username) {
            user.cached.record_login(address);
        }
    }

    pub(crate) fn has_logged_in_from(&self, username: &str, address: IpAddr) -> bool {
        self.user(username).is_some_and(|user| user.cached.has_logged_in_from(address))
    }

    pub(crate) fn password(&self, username: &str) -> Result<String, NoPassword> {
        match self.user(username).map(|user| &user.secret) {
            Some(Secret::Plain(password)) => Ok(password.clone()),
            Some(Secret::Hashed(_)) => Err(NoPassword::OnlyHash),
            None => Err(NoPassword::NoUser),
        }
    }

    /// Returns the user who can log in as `username`.
    fn user(&self, username: &str) -> Option<&User> {
        self.by_name.get(username).filter(|_| username != EVERYBODY)
    }
}

/// Refuses a user without a name or a password. That most likely comes from a template whose variable wasn't set.
fn check_complete(records: &[Record]) -> Result<(), Error> {
    for (number, Record { username, password, .. }) in (1..).zip(records) {
        if username.is_empty() {
            return Err(Error::NoName(number));
        }
        if password.is_empty() && username != EVERYBODY {
            return Err(Error::NoPassword(username.clone()));
        }
    }
    Ok(())
}

/// Reads the name of a permission. As in rqlite, an unknown one is ignored.
fn permission(username: &str, name: &str) -> Option<Permission> {
    let permission = Permission::deserialize(IntoDeserializer::<value::Error>::into_deserializer(name));
    if permission.is_err() {
        tracing::warn!("the permission {name:?} of user {username:?} doesn't exist, and is ignored");
    }
    permission.ok()
}

/// Converts a syntax error in the file into an error with rqlite's message.
fn syntax_error(text: &str, source: serde_json::Error) -> ConfigError {
    let message = match () {
        () if text.trim().is_empty() => "EOF".into(),
        () if source.is_eof() => "unexpected EOF".into(),
        () => json::syntax_error(text, &source),
    };
    ConfigError::Syntax { message, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"[
        {"username": "admin", "password": "secret", "perms": ["all"]},
        {"username": "app", "password": "$2b$04$HASH", "perms": ["execute", "query"]},
        {"UserName": "none", "password": "n", "perms": null},
        {"username": "replica", "password": "a:b", "perms": ["join-read-replica", "nonsense", "cdc-hwm-update"], "_more": 1},
        {"username": "*", "perms": ["ready", "status"]}
    ]"#;

    fn users() -> Users {
        let hash = bcrypt::hash("hashed", 4).unwrap();
        Users::parse(FILE.replace("$2b$04$HASH", &hash).as_bytes(), &Arc::default()).unwrap()
    }

    #[test]
    fn users_have_the_permissions_in_the_file() {
        check("admin", &[Permission::All, Permission::Execute, Permission::JoinReadOnly, Permission::Ui], &[]);
        check("app", &[Permission::Execute, Permission::Query], &[Permission::Load, Permission::All]);
        // rqlite would give this user the permissions of the previous user.
        check("none", &[], &[Permission::All, Permission::Execute, Permission::Query]);
        check("replica", &[Permission::JoinReadOnly, Permission::CdcHwmUpdate], &[Permission::Join, Permission::All]);
        check("*", &[Permission::Ready, Permission::Status], &[Permission::Query]);
        check("nobody", &[], &[Permission::Ready]);

        #[track_caller]
        fn check(username: &str, has: &[Permission], lacks: &[Permission]) {
            let users = users();
            assert!(has.iter().all(|permission| users.may(username, *permission)), "{username}");
            assert!(!lacks.iter().any(|permission| users.may(username, *permission)), "{username}");
        }
    }

    #[test]
    fn passwords_are_checked() {
        check("admin", "secret", Verdict::Right, true);
        check("admin", "Secret", Verdict::Wrong, false);
        check("admin", "", Verdict::Wrong, false);
        check("none", "n", Verdict::Right, true);
        check("replica", "a:b", Verdict::Right, true);
        check("nobody", "", Verdict::Wrong, false);
        check("", "", Verdict::Wrong, false);
        check("*", "", Verdict::Wrong, false);
        check("app", "hashed", Verdict::Unknown, true);
        check("app", "wrong", Verdict::Unknown, false);

        #[track_caller]
        fn check(username: &str, password: &str, known: Verdict, is_right: bool) {
            let given = Credentials { username: username.into(), password: password.into() };
            let users = users();
            let found = users.check(username, &users.digest(password));
            assert_eq!((found, users.verify(&given)), (known, is_right), "{given:?}");
            let again = if is_right { Verdict::Right } else { Verdict::Wrong };
            assert_eq!(users.check(username, &users.digest(password)), again, "{given:?}");
        }
    }

    #[test]
    fn no_hash_is_computed_once_the_password_is_known() {
        let users = users();
        let check = |password: &str| users.check("app", &users.digest(password));
        assert_eq!((check("hashed"), check("wrong")), (Verdict::Unknown, Verdict::Unknown));
        assert!(users.verify(&Credentials { username: "app".into(), password: "hashed".into() }));
        assert_eq!((check("hashed"), check("wrong")), (Verdict::Right, Verdict::Wrong));
    }

    #[test]
    fn a_new_file_forgets_only_passwords_that_have_changed() {
        let cache = Arc::new(PasswordCache::new([7; 32]));
        let hashes = [1, 2].map(|_| bcrypt::hash("secret", 4).unwrap());
        let parse = |[one, other]: [&str; 2]| {
            let user = |name, hash| format!(r#"{{"username": "{name}", "password": "{hash}", "perms": ["all"]}}"#);
            Users::parse(format!("[{}, {}]", user("a", one), user("b", other)).as_bytes(), &cache).unwrap()
        };
        let known = |users: &Users| ["a", "b"].map(|name| users.check(name, &users.digest("secret")));
        let users = parse([&hashes[0], &hashes[0]]);
        for name in ["a", "b"] {
            assert!(users.verify(&Credentials { username: name.into(), password: "secret".into() }));
        }
        assert_eq!(known(&users), [Verdict::Right; 2]);
        assert_eq!(known(&parse([&hashes[0], &hashes[1]])), [Verdict::Right, Verdict::Unknown]);
        // The two users have swapped their hashes.
        assert_eq!(known(&parse([&hashes[1], &hashes[0]])), [Verdict::Unknown; 2]);
    }

    #[test]
    fn errors_say_what_is_wrong() {
        check("", "EOF");
        check("[", "unexpected EOF");
        check("\u{feff}[", "unexpected EOF");
        let latin = Users::parse(b"[\n\"M\xfcller\"]", &Arc::default()).err().unwrap().to_string();
        assert!(latin.starts_with("line 2 has a character that isn't UTF-8"), "{latin}");
        check("[}", "invalid character '}' looking for beginning of value");
        check(r#"[{"username": "a", "password": "$2b$x"}]"#, r#"password hash of user "a": "#);
        for password in ["", r#", "password": """#, r#", "password": null"#] {
            let text = format!(r#"[{{"username": "a", "password": "b"}}, {{"username": "c"{password}}}]"#);
            check(&text, r#"user "c" has no password, so everybody could log in as this user; set its "password""#);
        }
        check(r#"[{"username": "*"}, {"username": "", "password": "b"}]"#, r#"entry 2 has no "username""#);
        check("[{}]", r#"entry 1 has no "username""#);
        check(r#"[{"user": "a"}]"#, r#"unknown field "user"; did you mean "username"?"#);
        check(r#"[{"username": "a", "permissions": []}]"#, r#"unknown field "permissions"; did you mean "perms"?"#);
        check(r#"[{"username": 1}]"#, "invalid type: integer `1`, expected a string");

        #[track_caller]
        fn check(text: &str, want: &str) {
            let why = Users::parse(text.as_bytes(), &Arc::default()).err().unwrap().to_string();
            assert!(why.starts_with(want), "{why}");
        }
    }

    #[test]
    fn credentials_are_not_printed() {
        let given = Credentials { username: "a".into(), password: "secret".into() };
        assert_eq!(format!("{given:?}"), "a:***");
    }
}

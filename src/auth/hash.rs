//! Hashes of passwords in the `-auth` file.

use argon2::Argon2;
use argon2::password_hash::{PasswordHash, PasswordHasher, PasswordVerifier, SaltString};

use rqlite_base::world::Entropy;

/// The hash of a password. Computing it takes tens of milliseconds.
pub(crate) struct Hash(String);

/// Why a hash is malformed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Argon2(argon2::password_hash::Error),
    #[error("{0}")]
    Bcrypt(bcrypt::BcryptError),
}

impl Hash {
    /// Parses an argon2 or bcrypt hash. Returns `None` if `text` looks like neither, which means that `text` is a plain
    /// password.
    pub(crate) fn parse(text: &str) -> Option<Result<Self, Error>> {
        let hash = Self(text.into());
        if text.starts_with("$argon2") {
            return Some(PasswordHash::new(text).map(|_| hash).map_err(Error::Argon2));
        }
        let is_bcrypt = ["$2a$", "$2b$", "$2x$", "$2y$"].iter().any(|version| text.starts_with(version));
        is_bcrypt.then(|| text.parse::<bcrypt::HashParts>().map(|_| hash).map_err(Error::Bcrypt))
    }

    /// Whether this is the hash of `password`. An empty password is never right, although other programs hash it.
    pub(crate) fn matches(&self, password: &str) -> bool {
        // For bcrypt, a password of zero bytes equals the empty one.
        if password.bytes().all(|byte| byte == 0) {
            return false;
        }
        match PasswordHash::new(&self.0) {
            Ok(hash) => Argon2::default().verify_password(password.as_bytes(), &hash).is_ok(),
            Err(_) => bcrypt::verify(password, &self.0).unwrap_or(false),
        }
    }
}

/// Returns the argon2 hash of a password, in the format for the `-auth` file.
pub fn hash(password: &str, entropy: &dyn Entropy) -> String {
    let mut salt = [0; 16];
    entropy.fill(&mut salt);
    let salt = SaltString::encode_b64(&salt).expect("the salt has a valid length");
    Argon2::default().hash_password(password.as_bytes(), &salt).expect("the default parameters are valid").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_os as os;

    #[test]
    fn hashes_of_argon2_and_bcrypt_are_recognised() {
        check("$2b$04$ZJQ8bbgZTrlHPhOF5SjHhOhWcY3yHgXu7yiZbLbCXmPRq3rJ4l0Oe", Some(true));
        check("$2b$04$short", Some(false));
        check("$argon2id$v=19$m=16,t=2,p=1$c2FsdHNhbHQ$", Some(false));
        check("$2", None);
        check("secret", None);

        #[track_caller]
        fn check(text: &str, is_valid: Option<bool>) {
            assert_eq!(Hash::parse(text).map(|hash| hash.is_ok()), is_valid, "{text}");
        }
    }

    #[test]
    fn the_hash_of_an_empty_password_lets_nobody_in() {
        for text in [hash("", &*os::world().entropy), bcrypt::hash("", 4).unwrap()] {
            let hash = Hash::parse(&text).unwrap().unwrap();
            assert!(!hash.matches("") && !hash.matches("\0"), "{text}");
        }
    }

    #[test]
    fn a_hash_matches_only_its_password() {
        let ours = hash("sécret", &*os::world().entropy);
        assert!(ours.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{ours}");
        assert_ne!(ours, hash("sécret", &*os::world().entropy), "the salt must differ");
        for text in [ours, bcrypt::hash("sécret", 4).unwrap()] {
            let hash = Hash::parse(&text).unwrap().unwrap();
            assert!(hash.matches("sécret") && !hash.matches("secret") && !hash.matches(""), "{text}");
        }
    }
}

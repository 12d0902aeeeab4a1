//! Caches the results of password checks, because computing a password hash is expensive. A user's cache entry survives
//! a reload of the `-auth` file if the user's name and password haven't changed.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

/// Number of wrong passwords that are remembered for each user until the right one is known.
const WRONG_MAX: usize = 64;

/// Number of addresses that are remembered for each user.
const ADDRESSES_MAX: usize = 64;

/// Keyed digest of a password. Only this process knows the key, so comparing digests leaks nothing through timing.
pub(crate) type Digest = [u8; 32];

/// What is known about a password without computing its hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Right,
    Wrong,
    /// The hash has to be computed.
    Unknown,
}

/// The cache entries of all users.
#[derive(Default)]
pub struct PasswordCache {
    key: [u8; 32],
    by_entry: Mutex<BTreeMap<Digest, Arc<CacheEntry>>>,
}

/// What is known about one user.
#[derive(Default)]
pub(crate) struct CacheEntry {
    right: OnceLock<Digest>,
    wrong: Mutex<VecDeque<Digest>>,
    /// The addresses from which this user has logged in.
    addresses: Mutex<VecDeque<IpAddr>>,
}

impl PasswordCache {
    /// `key` must be random, and stay secret.
    pub(crate) fn new(key: [u8; 32]) -> Self {
        Self { key, ..Self::default() }
    }

    pub(crate) fn digest(&self, password: &str) -> Digest {
        Sha256::new().chain_update(self.key).chain_update(password).finalize().into()
    }

    /// Returns a cache entry for each pair of a user name and a secret (the password or its hash). Existing entries of
    /// these pairs are reused, and all other entries are evicted.
    pub(crate) fn entries_for<'a>(&self, entries: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<Arc<CacheEntry>> {
        let mut by_entry = self.by_entry.lock();
        let before = std::mem::take(&mut *by_entry);
        let cached = |(name, secret): (&str, &str)| {
            let entry = self.digest(&format!("{}:{name}{secret}", name.len()));
            let cached = by_entry.entry(entry).or_insert_with(|| before.get(&entry).cloned().unwrap_or_default());
            cached.clone()
        };
        entries.map(cached).collect()
    }
}

impl CacheEntry {
    /// What is known about the password with this digest.
    pub(crate) fn check(&self, digest: &Digest) -> Verdict {
        match self.right.get() {
            Some(right) if right == digest => Verdict::Right,
            Some(_) => Verdict::Wrong,
            None if self.wrong.lock().contains(digest) => Verdict::Wrong,
            None => Verdict::Unknown,
        }
    }

    pub(crate) fn record(&self, digest: Digest, is_right: bool) {
        if is_right {
            // `set` fails if the digest is already known. That is harmless, because a user has only one right password.
            let _ = self.right.set(digest);
        } else {
            remember(&mut self.wrong.lock(), digest, WRONG_MAX);
        }
    }

    pub(crate) fn record_login(&self, address: IpAddr) {
        remember(&mut self.addresses.lock(), address, ADDRESSES_MAX);
    }

    pub(crate) fn has_logged_in_from(&self, address: IpAddr) -> bool {
        self.addresses.lock().contains(&address)
    }
}

/// Adds `item` unless it is present. If there are already `most` items, the oldest is evicted.
pub(crate) fn remember<T: PartialEq>(items: &mut VecDeque<T>, item: T, most: usize) {
    if !items.contains(&item) {
        items.truncate(most - 1);
        items.push_front(item);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_password_is_known_until_too_many_follow() {
        let cache = PasswordCache::new([7; 32]);
        let cached = CacheEntry::default();
        let digest = |n: usize| cache.digest(&n.to_string());
        for n in 0..=WRONG_MAX {
            assert_eq!(cached.check(&digest(n)), Verdict::Unknown);
            cached.record(digest(n), false);
            assert_eq!(cached.check(&digest(n)), Verdict::Wrong);
        }
        assert_eq!((cached.check(&digest(0)), cached.check(&digest(1))), (Verdict::Unknown, Verdict::Wrong));
        cached.record(digest(99), true);
        assert_eq!((cached.check(&digest(0)), cached.check(&digest(99))), (Verdict::Wrong, Verdict::Right));
    }
}

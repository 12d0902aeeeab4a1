//! What is known about the passwords of users, so that few hashes are ever computed. It outlives a change of the `-auth`
//! file: a user whose entry stays the same needn't prove the password again.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

/// Number of wrong passwords that are remembered for each user until the right one is known.
const WRONG_MAX: usize = 64;

/// Number of addresses that are remembered for each user.
const ADDRESSES_MAX: usize = 64;

/// Digest of a password and of a key that only this process knows. Unlike with passwords, the time that it takes to compare
/// two digests reveals nothing.
pub(crate) type Digest = [u8; 32];

/// What is known about a password without computing its hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    Right,
    Wrong,
    /// The hash has to be computed.
    Not,
}

/// The proofs of all users.
#[derive(Default)]
pub struct Proofs {
    /// Random bytes that only this process knows.
    key: [u8; 32],
    by_entry: Mutex<BTreeMap<Digest, Arc<Proof>>>,
}

/// What is known about one user.
#[derive(Default)]
pub(crate) struct Proof {
    right: OnceLock<Digest>,
    wrong: Mutex<VecDeque<Digest>>,
    /// From where this user has logged in.
    addresses: Mutex<VecDeque<IpAddr>>,
}

impl Proofs {
    /// `key` is random, and has to stay secret.
    pub(crate) fn new(key: [u8; 32]) -> Self {
        Self { key, ..Self::default() }
    }

    pub(crate) fn digest(&self, password: &str) -> Digest {
        Sha256::new().chain_update(self.key).chain_update(password).finalize().into()
    }

    /// Returns the proofs for the entries of a file: names, each with the password or the hash beside it. What belongs to other
    /// entries is forgotten.
    pub(crate) fn of<'a>(&self, entries: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<Arc<Proof>> {
        let mut by_entry = self.by_entry.lock();
        let before = std::mem::take(&mut *by_entry);
        let proof = |(name, secret): (&str, &str)| {
            let entry = self.digest(&format!("{}:{name}{secret}", name.len()));
            let proof = by_entry.entry(entry).or_insert_with(|| before.get(&entry).cloned().unwrap_or_default());
            proof.clone()
        };
        entries.map(proof).collect()
    }
}

impl Proof {
    /// What is known about the password with this digest.
    pub(crate) fn check(&self, digest: &Digest) -> Known {
        match self.right.get() {
            Some(right) if right == digest => Known::Right,
            Some(_) => Known::Wrong,
            None if self.wrong.lock().contains(digest) => Known::Wrong,
            None => Known::Not,
        }
    }

    /// Notes whether the password with this digest is right.
    pub(crate) fn note(&self, digest: Digest, is_right: bool) {
        if is_right {
            // There is only one right password.
            let _ = self.right.set(digest);
        } else {
            remember(&mut self.wrong.lock(), digest, WRONG_MAX);
        }
    }

    /// Notes that the user has logged in from `address`.
    pub(crate) fn note_address(&self, address: IpAddr) {
        remember(&mut self.addresses.lock(), address, ADDRESSES_MAX);
    }

    /// Whether the user has logged in from `address` before.
    pub(crate) fn knows(&self, address: IpAddr) -> bool {
        self.addresses.lock().contains(&address)
    }
}

/// Adds `item`, unless it is there. The oldest one makes room for it.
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
        let (proofs, proof) = (Proofs::new([7; 32]), Proof::default());
        let digest = |n: usize| proofs.digest(&n.to_string());
        for n in 0..=WRONG_MAX {
            assert_eq!(proof.check(&digest(n)), Known::Not);
            proof.note(digest(n), false);
            assert_eq!(proof.check(&digest(n)), Known::Wrong);
        }
        assert_eq!((proof.check(&digest(0)), proof.check(&digest(1))), (Known::Not, Known::Wrong));
        proof.note(digest(99), true);
        assert_eq!((proof.check(&digest(0)), proof.check(&digest(99))), (Known::Wrong, Known::Right));
    }
}

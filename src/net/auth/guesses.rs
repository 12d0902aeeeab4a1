//! Slows down whoever guesses passwords, and logs it.
//!
//! A program that goes on with an old password sends the same one again and again. It only waits a little for each answer.
//! Somebody who guesses sends many, and after a few of them may send only so many per second: over all connections together,
//! because the next password isn't even checked before its time. Both count for each user and each address from which
//! requests come, so nobody else has to wait. Where the user has logged in before, such as behind the same proxy, the right
//! password always works.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::proofs::{Digest, remember};

/// From this number of wrong passwords on, each one costs time.
const FREE: u32 = 20;
const PAUSE: Duration = Duration::from_millis(100);
/// From this number on, it costs more time.
const MANY: u32 = 100;
const LONG_PAUSE: Duration = Duration::from_secs(1);

/// The longest that an answer waits. Passwords that would have to wait for longer aren't checked.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// After this time without a wrong password, everything is forgiven.
const FORGIVEN: Duration = Duration::from_secs(600);

/// Number of users and addresses that are remembered. If there are more, the one that was wrong longest ago is forgotten.
const PAIRS_MAX: usize = 4096;

/// Number of passwords by which somebody who repeats them is told from somebody who guesses.
const REPEATED_MAX: usize = 16;

/// Time between two lines in the log about the same user and address, and how many lines there are in this time in all.
const QUIET: Duration = Duration::from_secs(60);
const LINES_MAX: u32 = 10;

/// The wrong passwords of the last minutes.
#[derive(Default)]
pub(crate) struct Guesses(Mutex<State>);

#[derive(Default)]
struct State {
    pairs: BTreeMap<(IpAddr, String), Pair>,
    /// When the current minute of the log began, and how many lines it has.
    minute: Option<Instant>,
    lines: u32,
}

/// The wrong passwords for one user from one address.
struct Pair {
    count: u32,
    last: Instant,
    /// Until when the time is taken that the guesses so far have cost.
    taken: Instant,
    latest: VecDeque<Digest>,
    /// Number of wrong passwords since the last line about them, and when that was.
    untold: u64,
    told: Option<Instant>,
}

impl Guesses {
    /// Whether another password for this user may be checked now.
    pub(crate) fn may_try(&self, from: IpAddr, username: &str) -> bool {
        let state = self.0.lock();
        if state.pairs.is_empty() {
            return true;
        }
        let pair = state.pairs.get(&(from, username.into()));
        pair.is_none_or(|pair| pair.taken.saturating_duration_since(Instant::now()) < WAIT_MAX)
    }

    /// Notes a wrong password. Returns how long its answer has to wait.
    pub(crate) fn note(&self, from: IpAddr, username: &str, password: Digest) -> Duration {
        let now = Instant::now();
        let mut state = self.0.lock();
        let state = &mut *state;
        let key = (from, username.to_string());
        if state.pairs.len() >= PAIRS_MAX && !state.pairs.contains_key(&key) {
            let oldest = state.pairs.iter().min_by_key(|(_, pair)| pair.last).map(|(key, _)| key.clone());
            oldest.map(|key| state.pairs.remove(&key));
        }
        let new = || Pair { count: 0, last: now, taken: now, latest: VecDeque::new(), untold: 0, told: None };
        let pair = state.pairs.entry(key).or_insert_with(new);
        if now - pair.last > FORGIVEN {
            *pair = new();
        }
        (pair.count, pair.last, pair.untold) = (pair.count.saturating_add(1), now, pair.untold + 1);
        let pause = match pair.count {
            count if count <= FREE => Duration::ZERO,
            count if count <= MANY => PAUSE,
            _ => LONG_PAUSE,
        };
        let wait = if pair.latest.contains(&password) {
            pause
        } else {
            remember(&mut pair.latest, password, REPEATED_MAX);
            pair.taken = pair.taken.max(now) + pause;
            (pair.taken - now).min(WAIT_MAX)
        };

        if state.minute.is_none_or(|minute| now - minute >= QUIET) {
            (state.minute, state.lines) = (Some(now), 0);
        }
        if state.lines < LINES_MAX && pair.told.is_none_or(|told| now - told >= QUIET) {
            state.lines += 1;
            pair.told = Some(now);
            let passwords = match std::mem::take(&mut pair.untold) {
                1 => "a wrong password".to_string(),
                count => format!("{count} wrong passwords"),
            };
            tracing::warn!("{from} has sent {passwords} for the user {username:?}");
        }
        wait
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn password(n: u32) -> Digest {
        std::array::from_fn(|at| n.to_le_bytes()[at % 4])
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_take_longer_and_longer_on_all_connections_together() {
        let guesses = Guesses::default();
        let (began, mut tried) = (Instant::now(), 0);
        while began.elapsed() < Duration::from_secs(60) {
            // Many connections at once, none of which waits for its answer.
            while guesses.may_try(HERE, "a") {
                guesses.note(HERE, "a", password(tried));
                tried += 1;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!((120..170).contains(&tried), "{tried}");
        assert!(guesses.may_try(HERE, "b") && guesses.may_try(Ipv4Addr::new(10, 0, 0, 1).into(), "a"));
        tokio::time::sleep(FORGIVEN * 2).await;
        assert_eq!(guesses.note(HERE, "a", password(0)), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_password_keeps_nobody_out() {
        let guesses = Guesses::default();
        let waits: Vec<_> = (0..1000).map(|_| guesses.note(HERE, "a", password(1))).collect();
        assert_eq!((waits[0], waits[50], waits[999]), (Duration::ZERO, PAUSE, LONG_PAUSE));
        assert!(guesses.may_try(HERE, "a"));
    }

    #[tokio::test(start_paused = true)]
    async fn little_is_remembered() {
        let guesses = Guesses::default();
        for n in 0..PAIRS_MAX as u32 + 10 {
            guesses.note(Ipv4Addr::from(n).into(), "a", password(1));
        }
        let state = guesses.0.lock();
        assert_eq!((state.pairs.len(), state.lines), (PAIRS_MAX, LINES_MAX));
    }
}

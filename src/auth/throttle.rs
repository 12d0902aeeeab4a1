//! Throttles and logs password guessing.
//!
//! A client with an outdated password sends the same wrong password again and again. Its responses are only delayed. A
//! client that sends many different passwords is also rate-limited across all its connections: the delays of its
//! guesses add up, and while too much delay is outstanding, further passwords aren't checked at all.
//!
//! Failures are counted per user and client address, so no other client is delayed. From an address where the user has
//! logged in before, such as a shared proxy, the right password always works.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::cache::{Digest, remember};

/// Number of wrong passwords that are answered at once. The response to each further wrong password is delayed by
/// `DELAY`.
const FREE_FAILURES: u32 = 20;
const DELAY: Duration = Duration::from_millis(100);
/// After this many wrong passwords, the delay is `LONG_DELAY`.
const MANY_FAILURES: u32 = 100;
const LONG_DELAY: Duration = Duration::from_secs(1);

/// Longest delay of a response. Passwords that would have to wait longer aren't checked.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The count starts again after this time without a wrong password.
const RESET_AFTER: Duration = Duration::from_secs(600);

/// Maximum number of tracked pairs of user and address. At the limit, the pair whose last failure is oldest is evicted.
const ENTRIES_MAX: usize = 4096;

/// Number of recent wrong passwords whose digests are kept, to distinguish a repeated password from a new guess.
const RECENT_MAX: usize = 16;

/// Within one `LOG_WINDOW`, each pair of user and address is logged at most once, and at most `LOG_LINES_MAX` lines are
/// logged in total.
const LOG_WINDOW: Duration = Duration::from_secs(60);
const LOG_LINES_MAX: u32 = 10;

/// The wrong passwords of the last minutes.
#[derive(Default)]
pub(crate) struct Throttle(Mutex<Table>);

#[derive(Default)]
struct Table {
    failures: BTreeMap<(IpAddr, String), Failures>,
    /// Start of the current [`LOG_WINDOW`], and the number of lines in it.
    window_start: Option<Instant>,
    lines: u32,
}

/// The wrong passwords for one user from one address.
struct Failures {
    count: u32,
    last: Instant,
    /// When the accumulated delays of all guesses so far end.
    delayed_until: Instant,
    recent: VecDeque<Digest>,
    /// Number of wrong passwords since the last log line about this user and address, and the time of that line.
    unlogged: u64,
    logged_at: Option<Instant>,
}

impl Throttle {
    /// Whether another password for this user may be checked now.
    pub(crate) fn may_try(&self, from: IpAddr, username: &str) -> bool {
        let state = self.0.lock();
        if state.failures.is_empty() {
            return true;
        }
        let failures = state.failures.get(&(from, username.into()));
        failures.is_none_or(|failures| failures.delayed_until.saturating_duration_since(Instant::now()) < WAIT_MAX)
    }

    /// Records a wrong password. Returns how long to delay the response.
    pub(crate) fn record(&self, from: IpAddr, username: &str, password: Digest) -> Duration {
        let now = Instant::now();
        let mut state = self.0.lock();
        let state = &mut *state;
        let key = (from, username.to_string());
        if state.failures.len() >= ENTRIES_MAX && !state.failures.contains_key(&key) {
            let oldest = state.failures.iter().min_by_key(|(_, failures)| failures.last).map(|(key, _)| key.clone());
            oldest.map(|key| state.failures.remove(&key));
        }
        let new = || Failures {
            count: 0,
            last: now,
            delayed_until: now,
            recent: VecDeque::new(),
            unlogged: 0,
            logged_at: None,
        };
        let failures = state.failures.entry(key).or_insert_with(new);
        if now - failures.last > RESET_AFTER {
            *failures = new();
        }
        failures.count = failures.count.saturating_add(1);
        failures.last = now;
        failures.unlogged += 1;
        let delay = match failures.count {
            count if count <= FREE_FAILURES => Duration::ZERO,
            count if count <= MANY_FAILURES => DELAY,
            _ => LONG_DELAY,
        };
        let wait = if failures.recent.contains(&password) {
            delay
        } else {
            remember(&mut failures.recent, password, RECENT_MAX);
            failures.delayed_until = failures.delayed_until.max(now) + delay;
            (failures.delayed_until - now).min(WAIT_MAX)
        };

        if state.window_start.is_none_or(|window_start| now - window_start >= LOG_WINDOW) {
            state.window_start = Some(now);
            state.lines = 0;
        }
        if state.lines < LOG_LINES_MAX && failures.logged_at.is_none_or(|logged_at| now - logged_at >= LOG_WINDOW) {
            state.lines += 1;
            failures.logged_at = Some(now);
            let passwords = match std::mem::take(&mut failures.unlogged) {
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
        let throttle = Throttle::default();
        let began = Instant::now();
        let mut tried = 0;
        while began.elapsed() < Duration::from_secs(60) {
            // Many connections at once, none of which waits for its answer.
            while throttle.may_try(HERE, "a") {
                throttle.record(HERE, "a", password(tried));
                tried += 1;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!((120..170).contains(&tried), "{tried}");
        assert!(throttle.may_try(HERE, "b") && throttle.may_try(Ipv4Addr::new(10, 0, 0, 1).into(), "a"));
        tokio::time::sleep(RESET_AFTER * 2).await;
        assert_eq!(throttle.record(HERE, "a", password(0)), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_password_keeps_nobody_out() {
        let throttle = Throttle::default();
        let waits: Vec<_> = (0..1000).map(|_| throttle.record(HERE, "a", password(1))).collect();
        assert_eq!((waits[0], waits[50], waits[999]), (Duration::ZERO, DELAY, LONG_DELAY));
        assert!(throttle.may_try(HERE, "a"));
    }

    #[tokio::test(start_paused = true)]
    async fn little_is_remembered() {
        let throttle = Throttle::default();
        for n in 0..ENTRIES_MAX as u32 + 10 {
            throttle.record(Ipv4Addr::from(n).into(), "a", password(1));
        }
        let state = throttle.0.lock();
        assert_eq!((state.failures.len(), state.lines), (ENTRIES_MAX, LOG_LINES_MAX));
    }
}

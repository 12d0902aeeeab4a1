//! Remembers that queued writes were given up, until the clients have heard of it.
//!
//! A wait covers the writes that were queued before it, so it must fail if one of them may be lost. It can't fail for
//! ever, and one client must not take the error away from another. So each client gets the error once, as each open file
//! gets an earlier write error from `fsync` on Linux.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use tokio::time::Instant;

/// If more clients have been told, they are forgotten, and get the error once more.
const CLIENTS_MAX: usize = 10_000;

/// Identifies who waits. HTTP has no sessions, so this is all that the node knows.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Client {
    pub user: String,
    pub address: Option<std::net::IpAddr>,
    /// Whether the request has no statements. Its only purpose is to ask about earlier writes, so it gets the error even
    /// if a write from the same machine has had it.
    pub only_waits: bool,
}

#[derive(Default)]
pub(super) struct Losses {
    /// From the first to the last sequence number that was given up.
    numbers: Option<RangeInclusive<i64>>,
    /// When each client heard of the last loss.
    told: BTreeMap<Client, Instant>,
}

impl Losses {
    pub(super) fn add(&mut self, numbers: RangeInclusive<i64>) {
        self.numbers = Some(*self.numbers.as_ref().unwrap_or(&numbers).start()..=*numbers.end());
        self.told.clear();
    }

    /// Returns the sequence numbers that may be lost, unless `client` knew of them when it `began` to wait.
    pub(super) fn unknown_to(&self, client: &Client, began: Instant) -> Option<RangeInclusive<i64>> {
        self.numbers.clone().filter(|_| self.told.get(client).is_none_or(|told| began <= *told))
    }

    pub(super) fn note_told(&mut self, client: Client) {
        if self.told.len() == CLIENTS_MAX {
            self.told.clear();
        }
        self.told.entry(client).or_insert_with(Instant::now);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_client_hears_of_each_loss() {
        let [ada, bo] = ["ada", "bo"].map(|user| Client { user: user.into(), address: None, only_waits: true });
        let before = Instant::now();
        let after = before + Duration::from_secs(1);
        let mut losses = Losses::default();
        assert_eq!(losses.unknown_to(&ada, after), None);
        losses.add(3..=5);
        losses.note_told(ada.clone());
        assert_eq!(losses.unknown_to(&ada, after), None);
        assert_eq!([losses.unknown_to(&ada, before), losses.unknown_to(&bo, after)], [Some(3..=5), Some(3..=5)]);
        losses.add(9..=9);
        assert_eq!(losses.unknown_to(&ada, after), Some(3..=9));
    }
}

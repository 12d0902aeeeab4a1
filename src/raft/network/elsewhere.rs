//! Fetches log entries from other voters. A node that has received a snapshot lacks the entries that the snapshot
//! covers. If that node becomes the leader, it may still have to upload those entries to the log archive. The other
//! nodes keep the entries until they are archived (`src/store/upkeep/checkpoint/purge.rs`).

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use openraft::storage::RaftLogReader;

use crate::Raft;
use crate::log::Log;
use crate::rpc::{Answer, Request, entry};
use crate::target::{Target, open};
use crate::types::{Entry, LogId, proto};
use rqlite_base::world::Event;
use rqlite_peer as peer;

const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout of one request. An answer has a few megabytes of entries, or a single larger entry.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout of the first request to each voter. The log archive stands still while a request runs, and a voter that is
/// cut off in the middle of one looks the same as a slow link. A voter that exceeds this timeout is therefore asked
/// again after all others, on a new connection and with [`READ_TIMEOUT`].
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The kind of error with which a fetch ends if too few voters have answered.
const TOO_FEW_ANSWERS: io::ErrorKind = io::ErrorKind::HostUnreachable;

/// Whether `error` leaves open if a voter has the entries, so that a later fetch may succeed.
pub fn may_be_fetched_later(error: &io::Error) -> bool {
    error.kind() == TOO_FEW_ANSWERS
}

/// A voter that is asked for entries.
#[derive(Clone)]
struct Asked {
    target: Target,
    address: String,
    /// Whether its log had reached the last entry of this node's snapshot before it was asked. A voter that is still
    /// behind sends no entries, but that says nothing about the others.
    has_caught_up: bool,
}

impl Raft {
    /// Fetches the entries `from..=upto` that the snapshot covers. `known` is the snapshot's last entry. By Raft's log
    /// matching property, a node that has this entry also has the right entries before it.
    pub fn fetch_entries(
        &self,
        from: u64,
        upto: u64,
        known: LogId,
    ) -> impl Stream<Item = io::Result<Entry>> + Send + Unpin + use<> {
        let upto = upto.min(known.index);
        let state = (self.clone(), from, VecDeque::new());
        let entries = stream::try_unfold(state, move |(raft, at, mut entries)| async move {
            if at > upto {
                return Ok(None);
            }
            if entries.is_empty() {
                entries = raft.fetch_from_voters(at, upto, known).await?;
            }
            Ok(entries.pop_front().map(|entry| (entry, (raft, at + 1, entries))))
        });
        entries.boxed()
    }

    /// Returns the first entries of `from..=upto`, at least one.
    ///
    /// The entries count as lost only if a majority of the voters, this node included, is known to lack them. Waiting for
    /// more answers could take forever, because the other voters may be gone. With fewer, a short failure of the network
    /// would cost the log archive its timeline.
    async fn fetch_from_voters(&self, from: u64, upto: u64, known: LogId) -> io::Result<VecDeque<Entry>> {
        let (others, voters): (Vec<_>, _) = {
            let state = self.state();
            let others = state.followers().filter(|other| other.is_voter).map(|other| Asked {
                target: Target { id: other.id.clone(), instance: other.node.instance.clone() },
                address: other.node.raft_addr.clone(),
                has_caught_up: other.matched >= Some(known.index),
            });
            (others.collect(), state.membership().voter_ids().count())
        };
        let request = proto::ReadLog { from, upto, known: Some((&known).into()) };
        let entries = ask_in_turn(others, |Asked { target, address, .. }, timeout| {
            let request = request.clone();
            async move {
                let fetched = fetch(&self.network.client, &target, &address, request, timeout).await;
                fetched.inspect_err(|error| tracing::debug!(%error, "node {} doesn't send log entry {from}", target.id))
            }
        });
        let entries = entries.await.map_err(|lacking| {
            let known_to_lack = 1 + lacking.iter().filter(|voter| voter.has_caught_up).count();
            let own = format!("this node has got a snapshot instead of log entry {from}");
            if known_to_lack > voters / 2 {
                io::Error::other(format!("{own}, and no other voter has sent it"))
            } else {
                io::Error::new(TOO_FEW_ANSWERS, format!("{own}, and waits for the other voters to answer"))
            }
        })?;
        self.network.snapshots.world.chaos.note(Event::ArchiveLogOfAnotherNode);
        Ok(entries)
    }
}

/// Calls `ask` with one voter after the other and the timeout for that request, until a voter sends entries. If no voter
/// does, returns those that have answered without entries. [`FIRST_READ_TIMEOUT`] explains why a voter may be asked twice.
async fn ask_in_turn<V: Clone, E, F>(
    voters: Vec<V>,
    mut ask: impl FnMut(V, Duration) -> F,
) -> Result<VecDeque<E>, Vec<V>>
where
    F: Future<Output = Result<VecDeque<E>, peer::Error>>,
{
    let mut attempts: VecDeque<_> = voters.into_iter().map(|voter| (voter, FIRST_READ_TIMEOUT)).collect();
    let mut lacking = Vec::new();
    while let Some((voter, timeout)) = attempts.pop_front() {
        match ask(voter.clone(), timeout).await {
            Ok(entries) if !entries.is_empty() => return Ok(entries),
            Ok(_) | Err(peer::Error::Remote(_) | peer::Error::Protocol(_)) => lacking.push(voter),
            Err(peer::Error::Timeout) if timeout < READ_TIMEOUT => attempts.push_back((voter, READ_TIMEOUT)),
            Err(_) => {}
        }
    }
    Err(lacking)
}

async fn fetch(
    client: &peer::Client,
    target: &Target,
    address: &str,
    request: proto::ReadLog,
    timeout: Duration,
) -> Result<VecDeque<Entry>, peer::Error> {
    let mut connection = open(client, target, address, DIAL_TIMEOUT).await?;
    let from = request.from;
    let answer = connection.call(Request::Read(request).into_bytes(), timeout, timeout).await?;
    let wrong = || peer::Error::Protocol("got something else than the log entries");
    let Some(Answer::Entries(answer)) = Answer::parse(answer) else {
        return Err(wrong());
    };
    let entries = answer.entries.into_iter().map(entry).collect::<Result<VecDeque<_>, _>>().map_err(|_| wrong())?;
    let are_next = entries.iter().zip(from..).all(|(entry, index)| entry.log_id.index == index);
    if are_next { Ok(entries) } else { Err(wrong()) }
}

/// Answers another node's request for entries. The answer is empty if this log lacks the last entry of the caller's
/// snapshot, or begins after `request.from`.
pub(crate) async fn answer(log: &Log, request: &proto::ReadLog) -> io::Result<Answer> {
    let known = request.known.as_ref().map(LogId::from).filter(|known| log.contains(*known));
    let has_first = log.stats().first.is_some_and(|first| first <= request.from);
    let entries = match known.filter(|_| has_first) {
        Some(known) => log.clone().limited_get_log_entries(request.from, request.upto.min(known.index) + 1).await?,
        None => Vec::new(),
    };
    Ok(Answer::Entries(proto::LogEntries { entries: entries.into_iter().map(Into::into).collect() }))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Voter {
        Quick,
        /// Needs half a minute to send its entries.
        Slow,
        Silent,
        WithoutEntries,
    }

    /// Returns the voter whose entries arrive or else those that lack them, and the seconds that were lost in timeouts.
    fn asked(voters: &[Voter]) -> (Result<Voter, Vec<Voter>>, u64) {
        let mut lost = Duration::ZERO;
        let asking = ask_in_turn(voters.to_vec(), |voter, timeout| {
            std::future::ready(match voter {
                Voter::Quick => Ok(VecDeque::from([voter])),
                Voter::Slow if timeout > Duration::from_secs(30) => Ok(VecDeque::from([voter])),
                Voter::WithoutEntries => Ok(VecDeque::new()),
                Voter::Slow | Voter::Silent => {
                    lost += timeout;
                    Err(peer::Error::Timeout)
                }
            })
        });
        let entries = asking.now_or_never().expect("each answer is ready");
        (entries.map(|entries| entries[0]), lost.as_secs())
    }

    #[test]
    fn a_silent_voter_holds_up_the_next_one_only_briefly() {
        assert_eq!(asked(&[Voter::Silent, Voter::Quick]), (Ok(Voter::Quick), 10));
    }

    #[test]
    fn a_slow_voter_gets_more_time_if_no_other_has_the_entries() {
        assert_eq!(asked(&[Voter::Slow, Voter::WithoutEntries]), (Ok(Voter::Slow), 10));
    }

    #[test]
    fn a_silent_voter_is_given_up_after_two_requests() {
        assert_eq!(asked(&[Voter::Silent, Voter::WithoutEntries]), (Err(vec![Voter::WithoutEntries]), 70));
    }
}

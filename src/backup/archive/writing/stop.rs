//! Keeps a stopping node until its writes are in the log archive, or another node answers for them.
//!
//! A write was applied by the leader that acknowledged it. That node leaves only when the archive has the write, or a
//! running leader has applied it, to whom the same rule applies. That may also be the last leader, after it has lost its
//! quorum. So if all nodes stop without an error, in any order, the archive has everything.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{join_all, ready};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::archiver::Archiver;
use rqlite_cluster::Client;
use rqlite_store::archive::Debt;
use rqlite_store::points::EntryId;

/// How often the facts are gathered, and how often other nodes and the object store are asked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const ASK_INTERVAL: Duration = Duration::from_millis(250);
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the last leader waits for the object store to show what it has uploaded before.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// What a node knows that has writes which the archive may lack.
#[derive(Clone, Copy, Debug, Default)]
struct Facts {
    /// Whether this node may be the one that has acknowledged them.
    is_liable: bool,
    is_voter: bool,
    follows_leader: bool,
    is_last_leader: bool,
    /// Whether another node has said that it leads, makes the archive, and isn't stopping.
    has_successor: bool,
    /// Whether the last leader has said that it has applied them, makes the archive, and isn't stopping.
    is_with_last_leader: bool,
    is_in_store: bool,
    /// Whether another node leads that makes no archive, and the object store was asked since.
    has_ended: bool,
    /// Whether no other node runs that could still upload them, and the object store was asked since.
    is_deserted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Leave,
    Upload,
    Wait,
    GiveUp,
}

fn decide(facts: Facts) -> Step {
    match facts {
        Facts { has_successor: true, .. } | Facts { is_in_store: true, .. } => Step::Leave,
        Facts { is_with_last_leader: true, .. } => Step::Leave,
        Facts { is_liable: false, follows_leader, is_voter, .. } if follows_leader || !is_voter => Step::Leave,
        Facts { has_ended: true, .. } => Step::GiveUp,
        Facts { follows_leader: true, .. } => Step::Wait,
        Facts { is_last_leader: true, .. } => Step::Upload,
        Facts { is_deserted: true, .. } => Step::GiveUp,
        _ => Step::Wait,
    }
}

/// What the inquiries of a stop have found out so far.
#[derive(Default)]
struct Answers {
    has_debt: AtomicBool,
    has_successor: AtomicBool,
    leader_lacks_archive: AtomicBool,
    has_ended: AtomicBool,
    is_deserted: AtomicBool,
    /// The last write that another node will upload at its own stop.
    with_last_leader: Mutex<Option<EntryId>>,
    /// The end of this cluster's archive, or why it can't be read.
    stored: Mutex<Option<Result<EntryId, String>>>,
}

impl Archiver {
    /// Ends the acknowledgement of writes, and waits until this node may stop. The error says what the archive lacks at
    /// the `deadline`, and why.
    pub async fn finish(&self, client: &Client, deadline: Instant) -> Result<(), String> {
        let sealed = self.store.archive().seal();
        let answers = Answers::default();
        let inquiries = async {
            tokio::join!(
                self.ask_for_successor(client, &answers),
                self.ask_for_last_leader(client, &answers),
                self.watch_store(&answers),
                self.announce_stop(&answers)
            );
            std::future::pending().await
        };
        tokio::select! {
            biased;
            settled = self.settle(sealed, &answers, deadline) => settled,
            never = inquiries => never,
        }
    }

    async fn settle(&self, sealed: EntryId, answers: &Answers, deadline: Instant) -> Result<(), String> {
        let archive = self.store.archive();
        let unsent = move || async move { archive.debt(sealed).await.or_else(|| self.debt_of_gap(sealed)) };
        self.pay(unsent, answers, deadline).await?;
        let last = archive.last_change_id().min(sealed);
        if !archive.is_last_leader() || answers.has_successor.load(Ordering::Relaxed) || last.index == 0 {
            return Ok(());
        }
        // What was uploaded may have gone to a volume that isn't mounted any more, or was removed since.
        if timeout(CONFIRM_TIMEOUT, self.has_lost(last)).await == Ok(true) {
            let debt = Debt { last, text: "writes that it has had before".into(), is_certain: true };
            self.pay(|| ready(self.health().newest.is_empty().then(|| debt.clone())), answers, deadline).await?;
        }
        self.vanished().map_or(Ok(()), |why| Err(format!("the log archive may lack writes: {why}")))
    }

    /// Whether the object store answers, and lacks the end of the archive, which should have the entry `last`.
    async fn has_lost(&self, last: EntryId) -> bool {
        self.check_newest().await;
        let is_unconfirmed = self.health().newest.is_empty();
        let has_lost_objects = self.health().has_lost_objects;
        has_lost_objects || is_unconfirmed && self.stored_end().await.is_ok_and(|end| end < last)
    }

    /// Waits until there is no `debt`, or this node may leave it to others.
    async fn pay<F: Future<Output = Option<Debt>>>(
        &self,
        debt: impl Fn() -> F,
        answers: &Answers,
        deadline: Instant,
    ) -> Result<(), String> {
        let archive = self.store.archive();
        let mut woken: Option<Instant> = None;
        while let Some(debt) = debt().await {
            answers.has_debt.store(true, Ordering::Relaxed);
            let stored = answers.stored.lock().clone();
            let with_last_leader = *answers.with_last_leader.lock();
            let facts = Facts {
                is_liable: archive.has_led() || !debt.is_certain && self.store.leadership().is_voter(),
                is_voter: self.store.leadership().is_voter(),
                follows_leader: self.store.leader().is_some_and(|leader| leader.id != self.store.id()),
                is_last_leader: archive.is_last_leader(),
                has_successor: answers.has_successor.load(Ordering::Relaxed),
                is_with_last_leader: with_last_leader >= Some(debt.last),
                is_in_store: matches!(stored, Some(Ok(end)) if end >= debt.last),
                has_ended: answers.has_ended.load(Ordering::Relaxed),
                is_deserted: answers.is_deserted.load(Ordering::Relaxed),
            };
            match decide(facts) {
                Step::Leave => break,
                step if step == Step::GiveUp || Instant::now() >= deadline => {
                    return Err(self.describe_debt(&debt, facts, stored.and_then(Result::err)));
                }
                Step::Upload if woken.is_none_or(|at| at.elapsed() >= LOOK_INTERVAL) => {
                    if woken.replace(Instant::now()).is_none() {
                        tracing::info!("uploading {} to the log archive before the stop", debt.text);
                    }
                    archive.finish_alone().await;
                }
                Step::Upload | Step::Wait | Step::GiveUp => {}
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Writes that were uploaded are as good as missing, while a lost object keeps them from being restored.
    fn debt_of_gap(&self, last: EntryId) -> Option<Debt> {
        let gap = self.open_gap().filter(|_| self.store.archive().is_last_leader())?;
        Some(Debt { last, text: format!("a base backup after its gap ({gap})"), is_certain: true })
    }

    fn describe_debt(&self, debt: &Debt, facts: Facts, unread: Option<String>) -> String {
        let Debt { text, is_certain, .. } = debt;
        let lacks = if *is_certain && unread.is_none() { "lacks" } else { "may lack" };
        let why = match (decide(facts), unread) {
            (_, Some(unread)) => format!("the store can't be read: {unread}"),
            (Step::Upload, _) => {
                self.health().error.clone().map_or("the store hasn't taken them in time".into(), |error| error.text)
            }
            _ if facts.has_ended => "the new leader makes no log archive; give -backup to all nodes".into(),
            _ => "no leader has uploaded them".into(),
        };
        format!("the log archive {lacks} {text}: {why}")
    }

    /// Returns the Raft addresses of the other voters.
    fn other_voters(&self) -> Vec<String> {
        let members = self.store.members().list().into_iter();
        members.filter(|it| it.is_voter && it.id != self.store.id()).map(|it| it.node.raft_addr).collect()
    }

    async fn ask_for_successor(&self, client: &Client, answers: &Answers) {
        let ask = async |address: String| {
            loop {
                match client.describe_if_leader(&address, ASK_TIMEOUT).await {
                    Some(leader) if leader.lacks_archive => {
                        return answers.leader_lacks_archive.store(true, Ordering::Relaxed);
                    }
                    Some(leader) if !leader.is_stopping => return answers.has_successor.store(true, Ordering::Relaxed),
                    _ => sleep(ASK_INTERVAL).await,
                }
            }
        };
        join_all(self.other_voters().into_iter().map(ask)).await;
    }

    /// While the cluster has no leader, asks whether its last one is still running.
    async fn ask_for_last_leader(&self, client: &Client, answers: &Answers) {
        let ask = async |address: String| {
            loop {
                sleep(ASK_INTERVAL).await;
                if self.store.leader().is_none()
                    && !self.store.archive().is_last_leader()
                    && let Ok(other) = client.describe(&address, ASK_TIMEOUT).await
                    && other.liable_index > 0
                {
                    let mut known = answers.with_last_leader.lock();
                    *known = Some(EntryId { term: other.liable_term, index: other.liable_index }).max(*known);
                }
            }
        };
        join_all(self.other_voters().into_iter().map(ask)).await;
    }

    /// Looks how far the archive reaches, unless this node writes it. Never returns.
    async fn watch_store(&self, answers: &Answers) {
        let peers = self.store.members().client();
        loop {
            if !self.store.archive().is_last_leader() || self.recorder.is_superseded() {
                let has_ended = answers.leader_lacks_archive.load(Ordering::Relaxed);
                let voters = self.other_voters();
                let hellos = join_all(voters.iter().map(|address| peers.probe(address))).await;
                let stored = self.stored_end().await;
                *answers.stored.lock() = Some(stored);
                answers.has_ended.store(has_ended, Ordering::Relaxed);
                // A sole voter is about to elect itself.
                let is_deserted = !voters.is_empty() && hellos.iter().all(Option::is_none);
                answers.is_deserted.store(is_deserted, Ordering::Relaxed);
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    async fn stored_end(&self) -> Result<EntryId, String> {
        let record = self.recorder.gather().await.map_err(|error| error.to_string())?.record;
        let cluster = self.store.log().applied_end().cluster_id;
        let timelines = record.sources_of(&cluster).filter(|source| source.timeline().is_some());
        Ok(timelines.filter_map(|source| Some(source.found.as_ref()?.last)).max().unwrap_or_default())
    }

    /// Once this node makes the last upload, says so in the record.
    async fn announce_stop(&self, answers: &Answers) {
        let archive = self.store.archive();
        loop {
            let is_due = answers.has_debt.load(Ordering::Relaxed) && archive.is_last_leader() && archive.may_upload();
            if is_due && self.record_stop().await.is_ok() {
                return;
            }
            sleep(if is_due { LOOK_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_may_have_acknowledged_a_write_leaves_it_only_to_a_successor_or_the_store() {
        let follower = Facts { is_voter: true, follows_leader: true, ..Facts::default() };
        let former = Facts { is_liable: true, ..follower };
        let last = Facts { follows_leader: false, is_last_leader: true, ..former };
        let orphan = Facts { follows_leader: false, ..follower };
        for (facts, want) in [
            (follower, Step::Leave),
            (Facts::default(), Step::Leave),
            (former, Step::Wait),
            (Facts { is_last_leader: true, ..former }, Step::Wait),
            (Facts { has_successor: true, ..former }, Step::Leave),
            (Facts { has_ended: true, ..former }, Step::GiveUp),
            (Facts { has_ended: true, ..follower }, Step::Leave),
            (Facts { is_deserted: true, ..last }, Step::Upload),
            (Facts { is_voter: false, ..last }, Step::Upload),
            (Facts { is_in_store: true, ..last }, Step::Leave),
            (orphan, Step::Wait),
            (Facts { is_with_last_leader: true, ..orphan }, Step::Leave),
            (Facts { is_with_last_leader: true, is_liable: true, ..orphan }, Step::Leave),
            (Facts { is_deserted: true, ..orphan }, Step::GiveUp),
            (Facts { is_deserted: true, is_in_store: true, ..orphan }, Step::Leave),
        ] {
            assert_eq!(decide(facts), want, "{facts:?}");
        }
    }
}

//! Takes this node through the [`election`](super::election). The nodes communicate only through hellos, the first
//! message on a connection. A node sends its hello to any caller, so no other service has to run yet.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Error;
use super::copies::{Copy, Report};
use super::election::{self, Ballot, Choice, NextMove, Seen};
use super::entry::{LogPosition, Member};
use super::files::{Directory, Outcome, State};
use super::rebuild::{self, Rebuilt, rebuild};
use super::search::{Finder, Search};
use super::survey::{Node, Survey};
use rqlite_base::world::{Lane, Listener, World};
use rqlite_peer::{Hello, greeting};

/// Pause between two rounds of questions. The longer pause applies while a member still runs rqlite, because rqlite
/// logs a line for each question.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const RQLITE_INTERVAL: Duration = Duration::from_secs(2);

/// How long a majority waits for the other voters, which are usually starting too.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// How long the best voter waits for the others to rebuild their copies, in addition to the time that its own rebuild
/// has taken.
const COPIES_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the best voter waits for rqlite's last leader, if that node doesn't answer and the copies of the other
/// nodes differ.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// A reason to wait is logged once it has lasted for this long, and then again in this interval.
const LOG_AFTER: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What the command line says about this node.
pub struct Options {
    pub node: Node,
    pub rebuild: rebuild::Options,
    /// More addresses at which members may be now (`-join`).
    pub join: Vec<String>,
    /// The discovery service, which finds further addresses (`-disco-mode`).
    pub finder: Option<Box<dyn Finder>>,
    /// Called with the reason why the node isn't ready, whenever that reason changes.
    pub on_wait: Box<dyn Fn(String) + Send + Sync>,
}

struct Negotiation<'a> {
    world: &'a World,
    options: &'a Options,
    /// The option is `None` only after the takeover has ended.
    directory: &'a Lane<Option<Directory>>,
    survey: Survey,
    /// What this node tells the others. A choice is made durable before it is put here.
    ballot: Mutex<Ballot>,
    search: Search<'a>,
}

/// This node's database, which is in [`Directory::rebuilt`].
struct Own {
    rebuilt: Rebuilt,
    /// `None` if there is no other voter.
    copy: Option<Copy>,
    /// How long the rebuild has taken, and when it ended.
    took: Duration,
    ended: Instant,
}

/// Runs until the cluster has decided which node's data it continues with. If this node wins, its database is in
/// [`Directory::rebuilt`]. The network of `world` must be the one between the nodes, and `listener` is this node's port
/// on that network.
pub fn run<'a>(
    world: &'a World,
    directory: Directory,
    listener: &'a mut dyn Listener,
    options: &'a Options,
) -> BoxFuture<'a, Result<(Directory, Outcome), Error>> {
    Box::pin(async move {
        let state = directory.state();
        let source = directory.source();
        let directory = Lane::start(&*world.lanes, "takeover", Some(directory));
        let outcome = find_outcome(world, &directory, listener, options, state, source).await;
        // After a failure, dropping the directory removes the files that the takeover has created. Take the directory
        // off its lane so that it is dropped here. Otherwise the process might exit before the lane has dropped it.
        let directory = directory.call(Option::take).await.expect("it is taken once");
        Ok((directory, outcome?))
    })
}

async fn find_outcome(
    world: &World,
    directory: &Lane<Option<Directory>>,
    listener: &mut dyn Listener,
    options: &Options,
    state: State,
    source: PathBuf,
) -> Result<Outcome, Error> {
    let disk = world.disk.clone();
    (options.on_wait)("reading the files of rqlite".into());
    let survey = directory.call(move |_| Survey::read(&*disk, &source)).await?;
    let is_voter = survey.member(&options.node)?.is_some_and(|member| member.is_voter);
    survey.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    tracing::info!("taking over the data of rqlite, whose log ends with {} on this node", survey.position);
    let ballot = Mutex::new(Ballot {
        position: survey.position,
        is_voter,
        foreign_keys: options.rebuild.foreign_keys,
        copy: if is_voter && state.choice.is_none() { Report::Pending } else { Report::Unknown },
        choice: state.choice,
        last_write: survey.last_write,
        vote: survey.vote.clone(),
    });
    let search = Search::new(world, &options.node, &options.join, options.finder.as_deref(), survey.members.clone());
    let takeover = Negotiation { world, options, directory, survey, ballot, search };
    let deciding = async {
        match state.outcome {
            // This node had won before it restarted, but the store may not have installed the file, so rebuild it. In
            // that case no client or node has seen the first file, and it doesn't matter if the new one differs.
            Some(outcome) if outcome.has_won => {
                takeover.rebuild().await.map(|own| takeover.log(&own)).map(|()| outcome)
            }
            Some(outcome) => Ok(outcome),
            None => takeover.decide().await,
        }
    };
    let answer = |theirs: &Hello| takeover.search.answer(theirs, takeover.ballot.lock().clone());
    tokio::select! {
        biased;
        outcome = deciding => outcome,
        never = greeting::refuse_all(listener, &answer) => never,
    }
}

impl Negotiation<'_> {
    async fn decide(&self) -> Result<Outcome, Error> {
        let id = &self.options.node.id;
        let mut members = self.survey.members.clone();
        let mut rebuilt: Option<Own> = None;
        let mut may_stand_since = None;
        // Another node that waits for an operator's `-takeover-from`.
        let mut undecided: Option<String> = None;
        // The reason, if this node waits for that flag itself.
        let mut own_doubt: Option<String> = None;
        let mut waiting = Waiting { why: String::new(), log_at: Instant::now() };
        loop {
            let seen = self.search.ask_all(&mut members).await;
            let own = self.ballot.lock().clone();
            let mut step = election::next(id, &own, &members, &seen);
            // The undecided node is unreachable while the operator restarts it with the flag. No other node may become
            // the candidate in the meantime.
            if let Some(away) = undecided.as_ref().filter(|id| !seen.contains_key(*id))
                && matches!(step, NextMove::Stand { .. })
            {
                step = NextMove::Wait(format!(
                    "for node {away} to come back with -takeover-from; to go on without it, restart the other nodes"
                ));
            }
            if !matches!(step, NextMove::Stand { .. }) {
                may_stand_since = None;
            }
            match step {
                NextMove::Wait(why) => waiting.report(why, self.options),
                NextMove::Defer(best) => {
                    let is_comparable = seen[&best].ballot().is_some_and(|theirs| theirs.has_writes_of(&own));
                    if seen[&best].ballot().is_some_and(|theirs| theirs.copy == Report::Undecided) {
                        waiting
                            .report(format!("for node {best}, which needs -takeover-from; see its log"), self.options);
                        undecided = Some(best);
                    } else if own.copy == Report::Pending && is_comparable {
                        rebuilt = self.rebuild_to_compare().await;
                        continue;
                    } else {
                        waiting.report(format!("for node {best}, which replays the most recent log"), self.options);
                    }
                }
                NextMove::Stand { is_complete: false }
                    if may_stand_since.get_or_insert_with(Instant::now).elapsed() < GRACE_PERIOD =>
                {
                    waiting.report("a moment for the other voters".into(), self.options);
                }
                NextMove::Stand { .. } | NextMove::Win if let Some(why) = &own_doubt => {
                    waiting.report(format!("for a restart with -takeover-from: {why}"), self.options);
                }
                // Rebuild before becoming a candidate, so that no node has changed anything yet if the rebuild fails. A
                // rebuild may take long, so the other nodes are asked again afterwards.
                NextMove::Stand { .. } | NextMove::Win if rebuilt.is_none() => {
                    match self.rebuild().await {
                        // Keep running. If this node exited, the others would continue with a copy that clients may
                        // never have seen.
                        Err(error @ Error::Undecided(_)) if self.has_other_voters() => {
                            tracing::error!("{error}");
                            self.ballot.lock().copy = Report::Undecided;
                            own_doubt = Some(error.to_string());
                        }
                        own => rebuilt = Some(own?),
                    }
                    continue;
                }
                NextMove::Stand { .. } => {
                    match compare_copies(id, &own, rebuilt.as_ref().expect("it is rebuilt"), &seen) {
                        Comparison::Waiting(why) => waiting.report(why, self.options),
                        Comparison::Done => {
                            let incarnation = election::incarnation(own.position, self.world.entropy.next_u64());
                            self.choose(Choice { candidate: id.clone(), incarnation }, None).await?;
                            continue;
                        }
                    }
                }
                NextMove::Support(choice) => self.choose(choice, None).await?,
                NextMove::Win => {
                    self.log(rebuilt.as_ref().expect("it is rebuilt"));
                    tracing::info!("the cluster goes on with the data of this node");
                    let choice = own.choice.expect("a winner has chosen itself");
                    return self.conclude(choice, own.position, true, members).await;
                }
                NextMove::Follow { choice, position } => {
                    self.check_is_not_newer(&choice.candidate, position)?;
                    if own.choice.is_none() && own.vote.as_ref() == Some(id) && own.position >= position {
                        tracing::warn!(
                            "this node was rqlite's last leader, but the cluster has gone on without it. Its own data, which may differ, \
                             wasn't compared, and stays in takeover/rqlite; to use that, undo the takeover on all nodes"
                        );
                    }
                    tracing::info!(
                        "the cluster goes on with rqlite's data up to {position}, which this node gets from it"
                    );
                    return self.conclude(choice, position, false, members).await;
                }
            }
            sleep(if seen.values().any(|seen| *seen == Seen::Rqlite) { RQLITE_INTERVAL } else { ROUND_INTERVAL }).await;
        }
    }

    /// Fails if this node has writes from a later term than the log that was taken over. These writes may never have
    /// been acknowledged. But it is also possible that most nodes have gone back to rqlite since the takeover, and that
    /// the operator forgot to switch the node `other` back.
    fn check_is_not_newer(&self, other: &str, taken: LogPosition) -> Result<(), Error> {
        if self.survey.written_in <= taken.term {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "node {other} runs with rqlite's data up to {taken}, but this node has later writes, up to {}. If the cluster has gone \
             back to rqlite meanwhile, stop node {other} and empty its directory. Otherwise these writes were never acknowledged: \
             empty this node's directory, and start it with -join",
            self.survey.position
        )))
    }

    async fn conclude(
        &self,
        choice: Choice,
        end: LogPosition,
        has_won: bool,
        members: Vec<Member>,
    ) -> Result<Outcome, Error> {
        let outcome = Outcome { has_won, incarnation: choice.incarnation.clone(), index: end.index, members };
        self.choose(choice, Some(outcome.clone())).await.map(|()| outcome)
    }

    async fn choose(&self, choice: Choice, outcome: Option<Outcome>) -> Result<(), Error> {
        let state = State { choice: Some(choice.clone()), outcome, is_done: false };
        self.directory.call(|directory| directory.as_mut().expect("it is still there").save(state)).await?;
        self.ballot.lock().choice = Some(choice);
        Ok(())
    }

    /// Rebuilds this node's database, and puts the checksums of its tables into the ballot for the other nodes.
    async fn rebuild(&self) -> Result<Own, Error> {
        (self.options.on_wait)("replaying the log of rqlite".into());
        let world = self.world.clone();
        let options = self.options.rebuild;
        let began = Instant::now();
        let has_others = self.has_other_voters();
        let mut survey = self.survey.clone();
        let rebuilding = self.directory.call(move |directory| {
            let directory = directory.as_ref().expect("it is still there");
            if survey.directory != directory.source() {
                survey = Survey::read(&*world.disk, &directory.source())?;
            }
            let rebuilt = rebuild(&world, &survey, options, &directory.rebuilt())?;
            let contents = has_others.then(|| rebuild::contents(&world, &directory.rebuilt())).transpose()?;
            Ok::<_, Error>((rebuilt, contents.as_ref().map(Copy::of)))
        });
        let (rebuilt, copy) = rebuilding.await?;
        self.ballot.lock().copy = copy.as_ref().map(Copy::report).unwrap_or_default();
        Ok(Own { rebuilt, copy, took: began.elapsed(), ended: Instant::now() })
    }

    /// Rebuilds the database only so that the best voter can compare its own with it. The cluster probably won't need
    /// this node's data, so a failure is only logged.
    async fn rebuild_to_compare(&self) -> Option<Own> {
        let rebuilt = self.rebuild().await;
        if let Err(error) = &rebuilt {
            tracing::warn!(
                "this node goes on with the data of another one, but can't compare its own with that: {error}"
            );
            self.ballot.lock().copy = Report::Unknown;
        }
        rebuilt.ok()
    }

    fn has_other_voters(&self) -> bool {
        self.survey.members.iter().filter(|member| member.is_voter).count() > 1
    }

    fn log(&self, own: &Own) {
        let Rebuilt { bytes, evidence, warnings } = &own.rebuilt;
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        let keys = if self.options.rebuild.foreign_keys { "with" } else { "without" };
        let summary = self.survey.summary();
        tracing::info!(
            "rebuilt rqlite's database {keys} foreign keys (-fk): {summary}; {evidence}; it has {bytes} bytes"
        );
    }
}

/// Outcome of [`compare_copies`].
enum Comparison {
    Done,
    /// The comparison has to wait for another node. The text says what it waits for.
    Waiting(String),
}

/// Compares the copy of this node, `id`, with those of the other voters, and logs the result.
fn compare_copies(id: &str, ballot: &Ballot, own: &Own, seen: &BTreeMap<String, Seen>) -> Comparison {
    let Some(copy) = &own.copy else { return Comparison::Done };
    let mut same = Vec::new();
    let mut other = Vec::new();
    let mut unknown = Vec::new();
    let voters =
        seen.iter().filter_map(|(id, seen)| Some((id.as_str(), seen.ballot().filter(|theirs| theirs.is_voter)?)));
    for (id, theirs) in voters {
        match &theirs.copy {
            _ if !theirs.has_writes_of(ballot) => {
                unknown.push(format!("not compared with node {id}, whose log has other writes"))
            }
            Report::Pending if own.ended.elapsed() < own.took + COPIES_TIMEOUT => {
                return Comparison::Waiting(format!("for node {id} to compare its data"));
            }
            Report::Pending | Report::Unknown | Report::Undecided => {
                unknown.push(format!("not compared with node {id}, which hasn't reported its tables"))
            }
            Report::Tables(tables) => match copy.differences(tables) {
                None => same.push(format!("node {id} has the same tables")),
                Some(names) => other.push(format!("node {id} has other data in {names}")),
            },
        }
    }
    let candidates = seen.values().filter_map(Seen::ballot).chain([ballot]).filter_map(|ballot| ballot.vote.as_deref());
    let votes = |candidate: &&str| election::votes(candidate, ballot.position.term, ballot, seen);
    let leader = candidates.chain([id]).filter(|candidate| votes(candidate) > 0).max_by_key(votes);
    if let Some(leader) = leader.filter(|leader| *leader != id && !seen.contains_key(*leader))
        && !other.is_empty()
        && own.ended.elapsed() < LEADER_TIMEOUT
    {
        return Comparison::Waiting(format!(
            "up to {LEADER_TIMEOUT:?} for node {leader}, which was the last leader, since the other copies differ"
        ));
    }
    if !other.is_empty() {
        let whose = if leader == Some(id) {
            "which was the last leader"
        } else {
            "although it isn't known to have been the last leader"
        };
        tracing::warn!(
            "the data of rqlite's nodes differs: {}. The cluster goes on with the data of this node, {whose}. The others keep theirs in \
             takeover/rqlite",
            other.join("; ")
        );
    }
    if !same.is_empty() {
        tracing::info!("compared the voters' data: {}", same.join("; "));
    }
    if !unknown.is_empty() {
        tracing::warn!("if rqlite's nodes have drifted apart, that may go unnoticed: {}", unknown.join("; "));
    }
    Comparison::Done
}

/// What a node waits for, and when it logs that next.
struct Waiting {
    why: String,
    log_at: Instant,
}

impl Waiting {
    fn report(&mut self, why: String, options: &Options) {
        let text = format!("taking over the data of rqlite, and waiting {why}");
        if why != self.why {
            self.why = why;
            self.log_at = Instant::now() + LOG_AFTER;
        } else if Instant::now() >= self.log_at {
            tracing::warn!("{text}");
            self.log_at = Instant::now() + LOG_INTERVAL;
        }
        (options.on_wait)(text);
    }
}

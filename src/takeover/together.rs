//! Takes this node through the [`election`](super::election). Nodes learn of each other from their hellos, which any node gives to
//! anybody, so no other service runs yet.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Error;
use super::election::{self, Ballot, Choice, Seen, Step};
use super::entry::{Member, Position};
use super::files::{Directory, Outcome, State};
use super::replay::replay;
use super::survey::Survey;
use rqlite_base::world::{Lane, Listener, World};
use rqlite_peer::greeting::{self, Found};
use rqlite_peer::{Hello, proto};

/// Pause between two rounds of questions. rqlite logs each of them, so it is asked less often.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const RQLITE_INTERVAL: Duration = Duration::from_secs(2);

const ANSWER_TIMEOUT: Duration = rqlite_peer::client::PROBE_TIMEOUT;

/// How long a majority waits for the other voters, which are usually starting too.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// A reason to wait is logged once it has lasted for this long, and then again in this interval.
const LOG_AFTER: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Number of nodes that are asked because they have called. Anybody can call under many addresses.
const CALLERS_MAX: usize = 64;

/// What the command line says about this node.
pub struct Options {
    pub node_id: String,
    /// The address under which other nodes reach it.
    pub raft_addr: String,
    pub foreign_keys: bool,
    /// More addresses at which members may be now (`-join`).
    pub join: Vec<String>,
    /// Gets the reason why the node isn't ready, whenever that changes.
    pub on_wait: Box<dyn Fn(String) + Send + Sync>,
}

struct Takeover<'a> {
    world: &'a World,
    options: &'a Options,
    /// Is `None` only after the end.
    directory: &'a Lane<Option<Directory>>,
    survey: Survey,
    /// What others are told. It is durable.
    ballot: Mutex<Ballot>,
    /// The addresses of nodes that count this one among their members. A log that is behind may not know them.
    callers: Mutex<BTreeSet<String>>,
}

/// Runs until the cluster has decided whose data it goes on with. If that is this node's, it is in [`Directory::replayed`]. `world` has
/// the network between the nodes, and `listener` is this node's port there.
pub fn run<'a>(
    world: &'a World,
    directory: Directory,
    listener: &'a mut dyn Listener,
    options: &'a Options,
) -> BoxFuture<'a, Result<(Directory, Outcome), Error>> {
    Box::pin(async move {
        let (state, source) = (directory.state(), directory.source());
        let directory = Lane::start(&*world.lanes, "takeover", Some(directory));
        let outcome = find_outcome(world, &directory, listener, options, state, source).await;
        // After a failure, the directory removes what was made when it is dropped. On its lane, the process might end before that.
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
    let is_voter = survey.member(&options.node_id)?.is_voter;
    survey.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    tracing::info!("taking over the data of rqlite, whose log ends with {} on this node", survey.position);
    let ballot = Mutex::new(Ballot {
        position: survey.position,
        is_voter,
        foreign_keys: options.foreign_keys,
        choice: state.choice,
    });
    let takeover = Takeover { world, options, directory, survey, ballot, callers: Mutex::default() };
    let deciding = async {
        match state.outcome {
            // The store may not have got the file. Nobody has seen it then, so it doesn't matter if this one differs.
            Some(outcome) if outcome.has_won => takeover.replay().await.map(|()| outcome),
            Some(outcome) => Ok(outcome),
            None => takeover.decide().await,
        }
    };
    let answer = |theirs: &Hello| takeover.answer(theirs);
    tokio::select! {
        biased;
        outcome = deciding => outcome,
        never = greeting::refuse_all(listener, &answer) => never,
    }
}

impl Takeover<'_> {
    async fn decide(&self) -> Result<Outcome, Error> {
        let id = &self.options.node_id;
        let mut members = self.survey.members.clone();
        let mut is_replayed = false;
        let mut may_stand_since = None;
        let mut waiting = Waiting { why: String::new(), log_at: Instant::now() };
        loop {
            let seen = self.ask_all(&mut members).await;
            let own = self.ballot.lock().clone();
            let step = election::next(id, &own, &members, &seen);
            if !matches!(step, Step::Stand { .. }) {
                may_stand_since = None;
            }
            match step {
                Step::Wait(why) => waiting.report(why, self.options),
                Step::Stand { is_complete: false }
                    if may_stand_since.get_or_insert_with(Instant::now).elapsed() < GRACE_PERIOD =>
                {
                    waiting.report("a moment for the other voters".into(), self.options);
                }
                // If the replay fails, no node has changed anything yet. It may take long, so the others are asked again after it.
                Step::Stand { .. } | Step::Win if !is_replayed => {
                    self.replay().await?;
                    is_replayed = true;
                    continue;
                }
                Step::Stand { .. } => {
                    let incarnation = election::incarnation(own.position, self.world.entropy.next_u64());
                    self.choose(Choice { candidate: id.clone(), incarnation }, None).await?;
                    continue;
                }
                Step::Support(choice) => self.choose(choice, None).await?,
                Step::Win => {
                    tracing::info!("the cluster goes on with the data of this node");
                    let choice = own.choice.expect("a winner has chosen itself");
                    return self.conclude(choice, own.position, true, members).await;
                }
                Step::Follow { choice, position } => {
                    self.check_is_not_newer(&choice.candidate, position)?;
                    tracing::info!(
                        "the cluster goes on with rqlite's data up to {position}, which this node gets from it"
                    );
                    return self.conclude(choice, position, false, members).await;
                }
            }
            sleep(if seen.values().any(|seen| *seen == Seen::Rqlite) { RQLITE_INTERVAL } else { ROUND_INTERVAL }).await;
        }
    }

    /// Fails if this node has writes from a later term than the log that was taken over. Perhaps they were never acknowledged. But
    /// perhaps most nodes have gone back to rqlite since, and the node `other` was forgotten.
    fn check_is_not_newer(&self, other: &str, taken: Position) -> Result<(), Error> {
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
        end: Position,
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

    async fn replay(&self) -> Result<(), Error> {
        (self.options.on_wait)("replaying the log of rqlite".into());
        let (world, foreign_keys) = (self.world.clone(), self.options.foreign_keys);
        let mut survey = self.survey.clone();
        let replaying = self.directory.call(move |directory| {
            let directory = directory.as_ref().expect("it is still there");
            if survey.directory != directory.source() {
                survey = Survey::read(&*world.disk, &directory.source())?;
            }
            replay(&world, &survey, foreign_keys, &directory.replayed())
        });
        let replayed = replaying.await?;
        replayed.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        let keys = if foreign_keys { "with" } else { "without" };
        tracing::info!("replayed rqlite's log {keys} foreign keys (-fk): {}", replayed.summary(&self.survey));
        Ok(())
    }

    /// Asks all other nodes, and notes in `members` where they are now.
    async fn ask_all(&self, members: &mut [Member]) -> BTreeMap<String, Seen> {
        let known = self.survey.members.iter().filter(|member| member.id != self.options.node_id);
        let callers = self.callers.lock().clone();
        let mut ids: BTreeMap<&str, &str> =
            self.options.join.iter().chain(&callers).map(|it| (it.as_str(), "")).collect();
        ids.extend(known.map(|member| (member.address.as_str(), member.id.as_str())));
        ids.remove(self.options.raft_addr.as_str());
        let asked = ids.iter().map(|(address, id)| async move {
            let takeover = Some(proto::Takeover { callee: id.to_string(), ..Default::default() });
            let ours = Hello { raft_addr: self.options.raft_addr.clone(), takeover, ..Hello::default() };
            timeout(ANSWER_TIMEOUT, greeting::meet(&*self.world.net, address, &ours)).await.ok().flatten()
        });
        let mut seen = BTreeMap::new();
        for ((address, id), found) in ids.iter().zip(join_all(asked).await) {
            let theirs = match found {
                Some(Found::Node(theirs)) if theirs.node_id != self.options.node_id => *theirs,
                Some(Found::Rqlite) if !id.is_empty() => {
                    seen.insert(id.to_string(), Seen::Rqlite);
                    continue;
                }
                _ => continue,
            };
            match members.iter_mut().find(|member| member.id == theirs.node_id) {
                Some(member) if !theirs.raft_addr.is_empty() => member.address.clone_from(&theirs.raft_addr),
                _ if callers.contains(*address) => {}
                _ => continue,
            }
            let state =
                theirs.takeover.map_or(Seen::Running(theirs.incarnation), |theirs| Seen::Waiting(ballot(theirs)));
            seen.entry(theirs.node_id).or_insert(state);
        }
        seen
    }

    fn answer(&self, theirs: &Hello) -> Hello {
        let Options { node_id, raft_addr, .. } = self.options;
        let mut callers = self.callers.lock();
        if theirs.takeover.as_ref().is_some_and(|theirs| theirs.callee == *node_id) && callers.len() < CALLERS_MAX {
            callers.insert(theirs.raft_addr.clone());
        }
        let Ballot { position: Position { term, index }, is_voter, foreign_keys, choice } = self.ballot.lock().clone();
        let (candidate, incarnation) = choice.map(|choice| (choice.candidate, choice.incarnation)).unwrap_or_default();
        Hello {
            node_id: node_id.clone(),
            raft_addr: raft_addr.clone(),
            refusal: format!("refused: node {node_id} is still taking over the data of rqlite"),
            takeover: Some(proto::Takeover {
                term,
                index,
                is_voter,
                candidate,
                incarnation,
                callee: String::new(),
                foreign_keys,
            }),
            ..Hello::default()
        }
    }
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
            (self.why, self.log_at) = (why, Instant::now() + LOG_AFTER);
        } else if Instant::now() >= self.log_at {
            tracing::warn!("{text}");
            self.log_at = Instant::now() + LOG_INTERVAL;
        }
        (options.on_wait)(text);
    }
}

fn ballot(
    proto::Takeover { term, index, is_voter, candidate, incarnation, foreign_keys, .. }: proto::Takeover,
) -> Ballot {
    let choice = (!candidate.is_empty()).then_some(Choice { candidate, incarnation });
    Ballot { position: Position { term, index }, is_voter, foreign_keys, choice }
}

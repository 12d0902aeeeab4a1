//! The rqlite cluster whose data directories the nodes of a run take over. rqlite itself doesn't run: this module
//! writes the files that it would have left behind.
//!
//! Source: `docs/design/takeover.md`.

use generator::rqlite::{self as theirs, Entry, Files, Member, Request};

use super::cluster::InitialData;
use crate::checks::operations::Work;
use crate::cluster::machine::Machine;
use crate::cluster::shared::Shared;
use crate::database::execute::{Statement, execute};
use crate::database::ops::append;
use crate::database::{generated, schema};
use crate::plan::options::Options;
use crate::random::Random;

/// Number of an operation that exists only in the log of a deposed leader. It was never committed, so it must not
/// survive the takeover.
const OVERRULED: u64 = 999_999;

pub struct Rqlite {
    options: Options,
    shared: Shared,
    /// The statements of the entries from index 2 on. The first entry names the members.
    writes: Vec<Vec<Statement>>,
    /// Number of `writes` that were acknowledged. The remaining writes are only in the log of the last leader.
    acknowledged: usize,
}

impl Rqlite {
    /// Draws the writes, and records them in the history of `shared`.
    pub fn new(options: &Options, shared: Shared) -> Self {
        let mut random = Random::new(options.seed).fork("rqlite");
        let workload = &options.workload;
        let acknowledged = random.between(2, 40);
        let open = random.below(3);
        let application = generated::schema(workload);
        shared.history().prepare(0, false, options.has_flag("-fk"));
        let write = |op| {
            let statements = match &application {
                _ if op == 1 => schema::create(op, workload.filler_bytes, application.as_ref()),
                Some(application) if random.chance(1, 2) => generated::writes(op, application, &mut random),
                _ => schema::changes(op, &mut random, 100),
            };
            let statements: Vec<Statement> = statements.into_iter().map(schema::inlined).collect();
            let mut history = shared.history();
            history.call(Work::Execute { statements: statements.clone(), transaction: false });
            history.place(op, op + 1);
            statements
        };
        let writes = (1..=acknowledged + open).map(write).collect();
        Self { options: options.clone(), shared, writes, acknowledged: acknowledged as usize }
    }

    pub fn initial_data(&self) -> InitialData {
        InitialData { from: self.shared.clone(), promised: self.acknowledged as u64 + 1 }
    }

    /// Writes rqlite's files to the voters. One voter gets the files of the last leader. Enough others for a quorum get
    /// those of followers with all acknowledged writes. Each remaining voter may instead be behind, or be a deposed
    /// leader.
    pub fn leave_files(&self, machines: &[Machine]) {
        let mut random = Random::new(self.options.seed).fork("rqlite's files");
        let mut voters: Vec<&Machine> = machines.iter().take(self.options.cluster.voters.max(1) as usize).collect();
        let members: Vec<Member> = voters.iter().map(|voter| (voter.name().into(), voter.raft_addr(), true)).collect();
        let entry = |statements: &[Statement]| {
            Entry::Write(Request::of(&statements.iter().map(|statement| &*statement.sql).collect::<Vec<_>>()))
        };
        let in_term_2 = random.below(self.acknowledged as u64) as usize;
        let mut log = vec![(1, Entry::Members(members.clone()))];
        log.extend(self.writes.iter().enumerate().map(|(n, write)| (if n < in_term_2 { 2 } else { 3 }, entry(write))));
        let is_v10 = random.chance(2, 3);
        random.shuffle(&mut voters);
        let leader = voters[0].raft_addr();
        let vote = Some((3, leader.as_str()));
        for (place, voter) in voters.iter().enumerate() {
            let (length, overruled) = match random.below(3) {
                _ if place == 0 => (log.len(), 0),
                0 if place > voters.len() / 2 => (in_term_2 + 1, random.below(60) as usize),
                1 if place > voters.len() / 2 => (random.below(self.acknowledged as u64) as usize + 1, 0),
                _ => (self.acknowledged + 1, 0),
            };
            let entries =
                [&log[..length], &vec![(2, entry(&[schema::inlined(append(OVERRULED))])); overruled]].concat();
            let covered = random.below(length.min(self.acknowledged + 1) as u64);
            let files: Files = if covered < 2 {
                vec![theirs::log_with_vote(1, &entries, vote), ("db.sqlite".into(), b"stale".into())]
            } else {
                let term = entries[covered as usize - 1].0;
                let purged = random.below(covered + 1);
                let database = self.database(covered);
                let mut files = theirs::snapshot(term, covered, &members, database.clone(), is_v10);
                files.push(theirs::log_with_vote(purged + 1, &entries[purged as usize..], vote));
                // The database file that rqlite was serving from, as it is after a power failure has lost its WAL.
                files.push(("db.sqlite".into(), database));
                files
            };
            voter.inherit(files);
        }
    }

    /// Returns the database file after the entry at `index`.
    fn database(&self, index: u64) -> Vec<u8> {
        let build = || {
            let database = self.shared.scratch.open(b"")?;
            database.enforce_foreign_keys(self.options.has_flag("-fk"))?;
            execute(&database.connection, &self.writes[..index as usize - 1].concat(), false)?;
            Ok::<_, rusqlite::Error>(database.into_bytes())
        };
        build().expect("the scratch disk never fails")
    }
}

//! `cargo xtask bench counts [--record]`: counts the instructions and allocations of typical requests, and fails if
//! they differ from the recorded counts ([`Record::check`]).
//!
//! The server runs under callgrind with its default flags, and gets requests of the benchmarks `speed` and `apps` over
//! one connection. All its threads are counted, but not the kernel. Two things make the counts independent of the
//! machine's speed and load:
//!
//! - The server's clock is slowed down (`xtask/bench/src/counts/slow_clock.c`), so that hardly any timer fires and
//!   periodic work isn't counted.
//! - A request is sent only when all threads of the server sleep, so it never overlaps with work that is left from the
//!   previous request.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use bench::callgrind::{self, Totals};
use bench::record::Record;
use harness::node::Node;

use crate::apps::workloads::{Form, Statement};
use crate::apps::{Client, Stream};
use crate::client::Connection;
use crate::measure::execute;
use crate::{Options, ROOT, node, requests};

/// The file with the recorded counts, relative to the root of the workspace.
const RECORDED: &str = "xtask/bench/counts.txt";

/// The directory that keeps the profiles of the last run, for `callgrind_annotate`.
const PROFILES: &str = "target/counts";

/// Number of requests that fill caches and buffers before counting begins.
const WARM_UP: u32 = 100;

/// Number of requests that are counted. Work that only some requests do, such as splitting a page, is part of the mean.
const REQUESTS: u32 = 1000;

/// The requests that are counted.
#[derive(Clone, Copy)]
enum Kind {
    Read,
    Write,
    /// A join of five tables with a parameter. It would cost several times as much if SQLite planned it at each run.
    Join,
    /// An update in an open transaction.
    Step,
}

const KINDS: [(Kind, &str); 4] =
    [(Kind::Read, "read"), (Kind::Write, "write"), (Kind::Join, "join"), (Kind::Step, "step")];

const JOINED_TABLES: &str = "CREATE TABLE joined(id INTEGER PRIMARY KEY, parent INTEGER, visits INTEGER); \
    CREATE INDEX by_parent ON joined(parent); \
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500) INSERT INTO joined SELECT i, i, 0 FROM n; ANALYZE joined";

const JOIN: &str = "SELECT a.id, e.visits FROM joined a JOIN joined b ON b.id = a.parent JOIN joined c ON c.id = b.parent \
    JOIN joined d ON d.parent = c.id JOIN joined e ON e.id = d.parent WHERE a.parent = ?";

/// A node under callgrind.
struct Counted {
    node: Node,
    directory: PathBuf,
}

pub fn run(options: &Options) -> anyhow::Result<()> {
    let counted = Counted::start(&options.directory)?;
    let record = Record { build: build_of(&counted.node.program)?, counts: count_all(&counted)? };
    println!("  the profiles of {REQUESTS} requests are in {PROFILES}, for callgrind_annotate");

    let path = Path::new(ROOT).join(RECORDED);
    if options.should_record {
        fs::write(path, record.to_string())?;
        println!("  recorded in {RECORDED}");
        return Ok(());
    }
    let recorded = fs::read_to_string(path).map_err(anyhow::Error::from).and_then(|text| text.parse());
    record.check(&recorded.with_context(|| format!("cannot read {RECORDED}"))?)?;
    println!("  the counts agree with {RECORDED}");
    Ok(())
}

/// Returns the operating system, the architecture and the compiler that `program -version` names.
fn build_of(program: &Path) -> anyhow::Result<String> {
    let version = execute(Command::new(program).arg("-version"))?;
    let words: Vec<_> = version.split(' ').skip(2).take(3).collect();
    ensure!(matches!(words[..], [_, _, compiler] if compiler.starts_with("rust")), "no compiler in {version:?}");
    Ok(words.join(" "))
}

/// Prints the counts for one request of each kind, and returns them with their names.
fn count_all(counted: &Counted) -> anyhow::Result<Vec<(String, f64)>> {
    let profiles = Path::new(ROOT).join(PROFILES);
    fs::create_dir_all(&profiles)?;
    counted.node.execute(requests::CREATE);
    counted.node.execute(JOINED_TABLES);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut connection = runtime.block_on(Connection::open(counted.node.http()));
    let mut stream = Stream::open(&counted.node);
    let read = requests::read("weak");
    let write = requests::write();
    runtime.block_on(connection.send_checked(&write));
    counted.tell("instrumentation on")?;

    let mut send = |kind: Kind, number: u32| {
        let id = 2 + i64::from(number % 100);
        match kind {
            Kind::Read => runtime.block_on(connection.send_checked(&read)),
            Kind::Write => runtime.block_on(connection.send_checked(&write)),
            Kind::Join => stream.run(Form::Queries, &[Statement { sql: JOIN, arguments: vec![id] }]).unwrap(),
            Kind::Step if number == 0 => stream.execute("BEGIN CONCURRENT", &[]).unwrap(),
            Kind::Step => stream.execute("UPDATE joined SET visits = visits + ? WHERE id = ?", &[1, id]).unwrap(),
        }
        counted.node.wait_until(Node::is_asleep);
    };
    let mut counts = Vec::new();
    for (number, (request, kind)) in (1..).zip(KINDS) {
        (0..WARM_UP).for_each(|number| send(request, number));
        counted.tell("zero")?;
        (WARM_UP..WARM_UP + REQUESTS).for_each(|number| send(request, number));
        counted.tell("dump")?;

        let profile = fs::read_to_string(counted.directory.join(format!("profile.{number}")))?;
        fs::write(profiles.join(kind), &profile)?;
        let Totals { instructions, allocations } = callgrind::totals(&profile).context(kind)?;
        let [instructions, allocations] = [instructions, allocations].map(|total| total as f64 / f64::from(REQUESTS));
        println!("  {kind:<6} {instructions:>7.0} instructions {allocations:>6.1} allocations");
        counts.push((format!("instructions per {kind}"), instructions));
        counts.push((format!("allocations per {kind}"), allocations));
    }
    Ok(counts)
}

impl Counted {
    /// Starts the node, and waits until it is ready. Nothing is counted yet, which makes the start faster.
    fn start(directory: &Path) -> anyhow::Result<Self> {
        let clock = directory.join("slow_clock.so").display().to_string();
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src/counts/slow_clock.c");
        execute(Command::new("cc").args(["-O2", "-shared", "-fPIC", "-o", &clock, source, "-ldl"]))?;

        let mut node = node::prepare(directory, &[]);
        node.set_env("LD_PRELOAD", &clock);
        // Above a size that depends on the processor, `memcpy` uses one `rep movsb`, which callgrind counts once for each
        // byte. A struct that crossed that size would seem to cost thousands of instructions more.
        node.set_env("GLIBC_TUNABLES", "glibc.cpu.x86_rep_movsb_threshold=0x40000000");
        node.set_wrapper(&[
            "valgrind",
            "--tool=callgrind",
            "--instr-atstart=no",
            "--compress-strings=no",
            &format!("--callgrind-out-file={}/profile", directory.display()),
            &vgdb_prefix(directory),
        ]);
        node.start();
        // The loader only warns if it can't preload a library, for example because of a space in the path.
        let maps = fs::read_to_string(format!("/proc/{}/maps", node.process_id()))?;
        ensure!(maps.contains("slow_clock.so"), "the server hasn't loaded {clock}\n{}", node.log());
        Ok(Self { node, directory: directory.into() })
    }

    /// Gives callgrind a command, and waits until it is done.
    fn tell(&self, command: &str) -> anyhow::Result<()> {
        let process = format!("--pid={}", self.node.process_id());
        let arguments = ["--cmd-time-out=60", &vgdb_prefix(&self.directory), &process, command];
        execute(Command::new("vgdb").args(arguments)).map(drop)
    }
}

/// Returns the option that puts valgrind's named pipes into `directory`. They need a temporary directory, because a
/// killed server doesn't remove them.
fn vgdb_prefix(directory: &Path) -> String {
    format!("--vgdb-prefix={}/vgdb", directory.display())
}

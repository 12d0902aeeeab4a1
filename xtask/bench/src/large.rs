//! `cargo xtask bench large [--size 5g]`: shows that writes continue during every operation on a large database.
//!
//! A node gets a database of orders, events, texts and pictures. It then goes through all the operations that occur in
//! two years of use, while one client writes steadily and another client sends *probes*: readiness checks and reads.
//!
//! Each line shows how long the operation took, the maximum latency of writes and of probes during it, the peak memory
//! above that of an idle node, and the peak disk space. A client's long statement always blocks other writes, so their
//! latency counts only after that statement has ended.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use harness::usage;

use super::Options;
use super::node::{Node, has_archive};

/// Sizes of the databases, unless the command line names one.
const SIZES: [u64; 2] = [512 << 20, 5 << 30];

/// Limits for the whole benchmark. Nodes that go beyond them are killed.
const TIME_MAX: Duration = Duration::from_secs(30 * 60);
const SPACE_MAX: u64 = 40 << 30;

/// Largest database that is also loaded into a cluster of three nodes, which needs several times the database's size in
/// disk space.
const THREE_NODES_MAX: u64 = 1 << 30;

/// The highest acceptable latency of a write or a probe.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// How long the node is monitored after a long statement.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// Pause between a client's requests, and between two samples of the node's memory and disk.
const CLIENT_PAUSE: Duration = Duration::from_millis(10);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

pub(super) const WRITE: &str = r#"["INSERT INTO written VALUES(1)"]"#;
const PROBES: [&str; 2] = ["/readyz?sync", "/db/query?level=linearizable&q=SELECT%201"];

/// A line of the table.
struct Row {
    what: &'static str,
    took: Duration,
}

/// A request of one of the clients.
struct Call {
    began: Instant,
    took: Duration,
    is_ok: bool,
}

#[derive(Default)]
struct Samples {
    writes: Vec<Call>,
    probes: Vec<Call>,
    sizes: Vec<Usage>,
}

struct Usage {
    at: Instant,
    memory_kib: u64,
    disk_bytes: u64,
}

/// Two clients, and a thread that samples the node's memory and disk usage. They run until the `Monitor` is dropped.
struct Monitor {
    samples: Arc<Mutex<Samples>>,
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    idle_kib: u64,
    size: u64,
}

pub fn run(options: &Options) -> anyhow::Result<()> {
    let deadline = Instant::now() + TIME_MAX;
    let sizes = options.size.map_or(SIZES.to_vec(), |size| vec![size]);
    ensure!(sizes.iter().all(|size| size * 8 <= SPACE_MAX), "the largest size is {} GiB", SPACE_MAX >> 33);
    let mut tables = Vec::new();
    for &size in &sizes {
        let mut rows = Vec::new();
        let measured = options.in_directory(|directory| measure(directory, size, deadline, &mut rows));
        measured.with_context(|| format!("with {} MiB", size >> 20))?;
        tables.push(rows);
    }
    if let ([small, large], [few, many]) = (&tables[..], &sizes[..]) {
        println!("  the database is {:.0} times as large, and the work takes longer by", *many as f64 / *few as f64);
        for row in large {
            if let Some(before) = small.iter().find(|before| before.what == row.what) {
                println!("  {:<44} {:>6.1}", row.what, row.took.as_secs_f64() / before.took.as_secs_f64());
            }
        }
    }
    Ok(())
}

fn measure(directory: &Path, size: u64, deadline: Instant, rows: &mut Vec<Row>) -> anyhow::Result<()> {
    let path = |name: &str| directory.join(name);
    let source = path("source.sqlite");
    let data = path("node");
    let store = path("store");
    make(&source, size)?;
    let size = fs::metadata(&source)?.len();
    println!("  database of {} MiB{:>34} write     probe    memory   disk", size >> 20, "time");

    let began = Instant::now();
    fs::copy(&source, path("copy"))?;
    File::open(path("copy"))?.sync_all()?;
    rows.push(Row::alone("for comparison: cp and sync", began));
    fs::remove_file(path("copy"))?;

    let start = |name: &str, flags: &[&str]| -> anyhow::Result<(Node, Monitor)> {
        let node = Node::start(&path(name), flags)?;
        node.post("/db/execute", r#"["CREATE TABLE IF NOT EXISTS written(n)"]"#)?;
        let monitor = Monitor::start(&node, directory.to_path_buf(), size, deadline)?;
        Ok((node, monitor))
    };
    let load = |node: &Node| {
        let answer = node.post_file("/db/load", &source)?;
        ensure!(answer == r#"{"results":[]}"#, "load: {answer}");
        Ok(())
    };
    if size <= THREE_NODES_MAX {
        let (node, monitor) = start("first", &[])?;
        let join = |name: &str, id| Node::start(&path(name), &["-node-id", id, "-join", &node.process.raft()]);
        let _others = [join("second", "2")?, join("third", "3")?];
        monitor.row(rows, "load into three nodes", || load(&node))?;
    }
    for name in ["first", "second", "third"] {
        // The directories don't exist if the database was too large for three nodes.
        let _ = fs::remove_dir_all(path(name));
    }

    let (node, monitor) = start("node", &[])?;
    monitor.row(rows, "load", || load(&node))?;
    fs::remove_file(&source)?;
    let settle = || {
        sleep(SETTLE_TIME);
        Ok(())
    };
    monitor.row(rows, "after the load", settle)?;
    for (what, after, sql) in [
        ("UPDATE of a tenth", "after the UPDATE", "UPDATE picture SET data = randomblob(8000) WHERE id % 10 = 0"),
        ("DELETE of a tenth", "after the DELETE", "DELETE FROM picture WHERE id % 10 = 1"),
        ("VACUUM", "after the VACUUM", "VACUUM"),
    ] {
        monitor.statement(rows, what, || node.post("/db/execute", &format!(r#"["{sql}"]"#)))?;
        monitor.row(rows, after, settle)?;
    }
    monitor.row(rows, "compressed backup", || node.get("/db/backup?compress", &mut io::sink()).map(drop))?;
    monitor.row(rows, "another node joins", || {
        let joined =
            Node::start(&path("joined"), &["-node-id", "2", "-join", &node.process.raft(), "-raft-non-voter"])?;
        joined.get("/readyz?sync", &mut io::sink()).map(drop)
    })?;
    fs::remove_dir_all(path("joined"))?;
    drop(monitor);
    // This kills the process.
    drop(node);

    let config = path("backup.json");
    let sub = serde_json::json!({"dir": store, "name": "db.sqlite.gz"});
    let settings = serde_json::json!({"type": "file", "interval": "1s", "sub": sub, "history": {"every": "1s"}});
    fs::write(&config, settings.to_string())?;
    let began = Instant::now();
    let flags = ["-auto-backup", config.to_str().context("the path is text")?];
    let mut node = Node::start(&data, &flags)?;
    rows.push(Row::alone("start after SIGKILL", began));
    let monitor = Monitor::start(&node, directory.to_path_buf(), size, deadline)?;
    monitor.row(rows, "automatic backup, archive and a SQL dump", || {
        node.get("/db/backup?fmt=sql", &mut io::sink())?;
        wait(deadline, || store.join("db.sqlite.gz").exists() && has_archive(&node))
    })?;
    wait(deadline, || uploads(&store) > 0)?;
    drop(monitor);
    let began = Instant::now();
    node.process.stop();
    rows.push(Row::alone("stop during an automatic backup", began));
    ensure!(uploads(&store) == 0, "the stop has left a part of the backup in the store");
    Ok(())
}

impl Row {
    /// Prints the line for an operation during which no clients ran.
    fn alone(what: &'static str, began: Instant) -> Self {
        let took = began.elapsed();
        println!("  {what:<44} {:>7.1} s", took.as_secs_f64());
        Self { what, took }
    }
}

/// Number of incomplete files in the directory of the backups.
fn uploads(store: &Path) -> usize {
    let names = fs::read_dir(store).into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.filter(|name| name.to_string_lossy().starts_with(".upload-")).count()
}

fn wait(deadline: Instant, is_done: impl Fn() -> bool) -> anyhow::Result<()> {
    while !is_done() {
        ensure!(Instant::now() < deadline, "there is no time left");
        sleep(CLIENT_PAUSE);
    }
    Ok(())
}

impl Monitor {
    fn start(node: &Node, directory: PathBuf, size: u64, deadline: Instant) -> anyhow::Result<Self> {
        let samples = Arc::<Mutex<Samples>>::default();
        let is_over = Arc::<AtomicBool>::default();
        let client = |mut call: Box<dyn FnMut() -> bool + Send>, calls: fn(&mut Samples) -> &mut Vec<Call>| {
            let samples = samples.clone();
            let is_over = is_over.clone();
            thread::spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let began = Instant::now();
                    let is_ok = call();
                    let call = Call { began, took: began.elapsed(), is_ok };
                    calls(&mut samples.lock().expect("no client panics")).push(call);
                    sleep(CLIENT_PAUSE);
                }
            })
        };
        let writer = ureq::agent();
        let reader = ureq::agent();
        let http = node.process.http().to_owned();
        let mut asked = 0;
        let execute = format!("http://{http}/db/execute");
        let write = move || {
            let answer = writer.post(&execute).send(WRITE).and_then(|answer| answer.into_body().read_to_string());
            answer.is_ok_and(|answer| !answer.contains("error"))
        };
        let send_probe = move || {
            asked += 1;
            let url = format!("http://{http}{}", PROBES[asked % PROBES.len()]);
            reader.get(&url).call().and_then(|answer| answer.into_body().read_to_string()).is_ok()
        };
        let idle_kib = node.process.memory("VmRSS:") >> 10;
        let process = node.process.process_id();
        let sampler = {
            let samples = samples.clone();
            let is_over = is_over.clone();
            thread::spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let memory_kib = usage::memory(process, "VmRSS:").unwrap_or(0) >> 10;
                    let usage = Usage { at: Instant::now(), memory_kib, disk_bytes: disk_usage(&directory) };
                    if usage.disk_bytes > SPACE_MAX || Instant::now() > deadline {
                        println!("  the node is killed, because the benchmark takes too long or too much space");
                        let _ = Command::new("kill").args(["-KILL", &process.to_string()]).status();
                        return;
                    }
                    samples.lock().expect("no client panics").sizes.push(usage);
                    sleep(SAMPLE_INTERVAL);
                }
            })
        };
        let threads = vec![
            client(Box::new(write), |samples| &mut samples.writes),
            client(Box::new(send_probe), |samples| &mut samples.probes),
            sampler,
        ];
        Ok(Self { samples, is_over, threads, idle_kib, size })
    }

    fn samples(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock().expect("no client panics")
    }

    /// Does some work, and prints its line.
    fn row(
        &self,
        rows: &mut Vec<Row>,
        what: &'static str,
        work: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.print(rows, what, true, work)
    }

    /// Runs a long statement, which writes have to wait for.
    fn statement(
        &self,
        rows: &mut Vec<Row>,
        what: &'static str,
        work: impl FnOnce() -> anyhow::Result<String>,
    ) -> anyhow::Result<()> {
        self.print(rows, what, false, || {
            let answer = work()?;
            ensure!(!answer.contains("error"), "{what}: {answer}");
            Ok(())
        })
    }

    fn print(
        &self,
        rows: &mut Vec<Row>,
        what: &'static str,
        writes_count: bool,
        work: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let began = Instant::now();
        work().context(what)?;
        let ended = Instant::now();
        // A request that began during the work counts for it, even if it ends later. Wait until both clients have
        // finished such requests.
        let has_later = |calls: &[Call]| calls.last().is_some_and(|call| call.began > ended);
        while !has_later(&self.samples().writes) || !has_later(&self.samples().probes) {
            if self.threads.iter().any(JoinHandle::is_finished) {
                bail!("{what}: the node was killed");
            }
            sleep(CLIENT_PAUSE);
        }
        let samples = self.samples();
        let during = |at: Instant| (began..=ended).contains(&at);
        let longest = |calls: &[Call]| {
            let calls = calls.iter().filter(|call| during(call.began));
            let failed = calls.clone().filter(|call| !call.is_ok).count();
            (calls.map(|call| call.took).max().unwrap_or_default(), failed)
        };
        let (write, failed) = longest(&samples.writes);
        let (probe, unanswered) = longest(&samples.probes);
        let sizes = samples.sizes.iter().filter(|usage| during(usage.at));
        let memory = sizes.clone().map(|usage| usage.memory_kib).max().unwrap_or(0);
        let disk = sizes.map(|usage| usage.disk_bytes).max().unwrap_or(0);
        let write_shown = if writes_count { format!("{} ms", write.as_millis()) } else { "its own".into() };
        let is_good = (!writes_count || write <= WAIT_MAX) && probe <= WAIT_MAX && failed + unanswered == 0;
        println!(
            "  {what:<44} {:>7.1} s {write_shown:>10} {:>6} ms {:>5} MiB {:>4.1} x  {}{}",
            (ended - began).as_secs_f64(),
            probe.as_millis(),
            memory.saturating_sub(self.idle_kib) >> 10,
            disk as f64 / self.size as f64,
            if is_good { "ok" } else { "OVER" },
            if failed + unanswered == 0 {
                String::new()
            } else {
                format!(", {failed} writes and {unanswered} probes failed")
            },
        );
        rows.push(Row { what, took: ended - began });
        Ok(())
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A client that panicked has already said why.
            let _ = thread.join();
        }
    }
}

/// Returns how many bytes the files below `directory` take on the disk.
fn disk_usage(directory: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => disk_usage(&entry.path()),
        Ok(meta) => meta.blocks() * 512,
        // The file was removed after the directory was listed.
        Err(_) => 0,
    };
    entries.map(size).sum()
}

/// Creates a database of about `size` bytes. Two thirds of it are pictures.
pub(super) fn make(path: &Path, size: u64) -> anyhow::Result<()> {
    let series =
        |count: u64| format!("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})");
    let sql = format!(
        "PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF; CREATE TABLE written(n);
         CREATE TABLE purchase(id INTEGER PRIMARY KEY, customer INTEGER, total REAL, note TEXT);
         {orders} INSERT INTO purchase SELECT i, abs(random()) % 100000, i / 7.0, 'order ' || i || hex(randomblob(30)) FROM n;
         CREATE INDEX customer ON purchase(customer);
         CREATE TABLE event(id INTEGER PRIMARY KEY, body TEXT);
         {events} INSERT INTO event SELECT i, json_object('kind', i % 100, 'by', hex(randomblob(100))) FROM n;
         CREATE INDEX kind ON event(json_extract(body, '$.kind'));
         CREATE VIRTUAL TABLE article USING fts5(title, body);
         {articles} INSERT INTO article SELECT 'title ' || i % 5000, printf('w%d w%d w%d w%d', i % 7, i % 61, i % 997, i % 9973) FROM n;
         CREATE TABLE picture(id INTEGER PRIMARY KEY, data BLOB);
         {pictures} INSERT INTO picture SELECT i, randomblob(8000) FROM n;",
        orders = series(size / 1000),
        events = series(size / 1600),
        articles = series(size / 5000),
        pictures = series(size / 12_300),
    );
    // Hide the journal mode, which sqlite3 prints.
    let status = Command::new("sqlite3").arg(path).arg(sql).stdout(Stdio::null()).status().context("sqlite3")?;
    ensure!(status.success(), "sqlite3: {status}");
    File::open(path)?.sync_all()?;
    Ok(())
}

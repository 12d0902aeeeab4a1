//! `cargo xtask bench large [--size 5g]`: shows that writes go on beside everything that happens to a large database.
//!
//! A node gets a database of orders, events, texts and pictures. Then everything is done to it that happens to a node in two years, while
//! one client writes steadily, and another one asks whether the node is ready and reads. Each line shows how long the work took,
//! the longest time that a write and a question had to wait meanwhile, the most memory above that of an idle node, and the most disk
//! space. A long statement of a client holds up writes by itself, so only the time after it counts.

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
use super::node::{Node, has_history};

/// Sizes of the databases, unless the command line names one.
const SIZES: [u64; 2] = [512 << 20, 5 << 30];

/// Limits for the whole benchmark. Nodes that go beyond them are killed.
const TIME_MAX: Duration = Duration::from_secs(30 * 60);
const SPACE_MAX: u64 = 40 << 30;

/// Three nodes need several times the size of the database, so only smaller ones are loaded there.
const THREE_NODES_MAX: u64 = 1 << 30;

/// The longest wait that is good enough.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// How long to look after a long statement.
const AFTER: Duration = Duration::from_secs(15);

/// Pauses of the clients, and between two looks at the node's memory and disk.
const PAUSE: Duration = Duration::from_millis(10);
const LOOK: Duration = Duration::from_millis(200);

pub(super) const WRITE: &str = r#"["INSERT INTO written VALUES(1)"]"#;
const QUESTIONS: [&str; 2] = ["/readyz?sync", "/db/query?level=linearizable&q=SELECT%201"];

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
struct Seen {
    writes: Vec<Call>,
    questions: Vec<Call>,
    /// Memory in KiB, and bytes on the disk.
    sizes: Vec<(Instant, u64, u64)>,
}

/// Two clients, and somebody who looks at the node's memory and disk, until this is dropped.
struct Watch {
    seen: Arc<Mutex<Seen>>,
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
        let directory = &options.directory;
        let _ = fs::remove_dir_all(directory);
        fs::create_dir_all(directory)?;
        let mut rows = Vec::new();
        let measured = measure(directory, size, deadline, &mut rows);
        let _ = fs::remove_dir_all(directory);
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
    let (source, data, store) = (path("source.sqlite"), path("node"), path("store"));
    make(&source, size)?;
    let size = fs::metadata(&source)?.len();
    println!("  database of {} MiB{:>34} write  question    memory   disk", size >> 20, "time");

    let began = Instant::now();
    fs::copy(&source, path("copy"))?;
    File::open(path("copy"))?.sync_all()?;
    rows.push(Row::alone("for comparison: cp and sync", began));
    fs::remove_file(path("copy"))?;

    let start = |name: &str, flags: &[&str]| -> anyhow::Result<(Node, Watch)> {
        let node = Node::start(&path(name), flags)?;
        node.post("/db/execute", r#"["CREATE TABLE IF NOT EXISTS written(n)"]"#)?;
        let watch = Watch::start(&node, directory.to_path_buf(), size, deadline)?;
        Ok((node, watch))
    };
    let load = |node: &Node| {
        let answer = node.post_file("/db/load", &source)?;
        ensure!(answer == r#"{"results":[]}"#, "load: {answer}");
        Ok(())
    };
    if size <= THREE_NODES_MAX {
        let (node, watch) = start("first", &[])?;
        let join = |name: &str, id| Node::start(&path(name), &["-node-id", id, "-join", &node.process.raft()]);
        let _others = [join("second", "2")?, join("third", "3")?];
        watch.row(rows, "load into three nodes", || load(&node))?;
    }
    for name in ["first", "second", "third"] {
        // A larger database wasn't loaded there.
        let _ = fs::remove_dir_all(path(name));
    }

    let (node, watch) = start("node", &[])?;
    watch.row(rows, "load", || load(&node))?;
    fs::remove_file(&source)?;
    watch.row(rows, "after the load", || {
        sleep(AFTER);
        Ok(())
    })?;
    for (what, after, sql) in [
        ("UPDATE of a tenth", "after the UPDATE", "UPDATE picture SET data = randomblob(8000) WHERE id % 10 = 0"),
        ("DELETE of a tenth", "after the DELETE", "DELETE FROM picture WHERE id % 10 = 1"),
        ("VACUUM", "after the VACUUM", "VACUUM"),
    ] {
        watch.statement(rows, what, || node.post("/db/execute", &format!(r#"["{sql}"]"#)))?;
        watch.row(rows, after, || {
            sleep(AFTER);
            Ok(())
        })?;
    }
    watch.row(rows, "compressed backup", || node.get("/db/backup?compress", &mut io::sink()).map(drop))?;
    watch.row(rows, "another node joins", || {
        let joined =
            Node::start(&path("joined"), &["-node-id", "2", "-join", &node.process.raft(), "-raft-non-voter"])?;
        joined.get("/readyz?sync", &mut io::sink()).map(drop)
    })?;
    fs::remove_dir_all(path("joined"))?;
    drop(watch);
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
    let watch = Watch::start(&node, directory.to_path_buf(), size, deadline)?;
    watch.row(rows, "automatic backup, history and a SQL dump", || {
        node.get("/db/backup?fmt=sql", &mut io::sink())?;
        wait(deadline, || store.join("db.sqlite.gz").exists() && has_history(&node))
    })?;
    wait(deadline, || uploads(&store) > 0)?;
    drop(watch);
    let began = Instant::now();
    node.process.stop();
    rows.push(Row::alone("stop during an automatic backup", began));
    ensure!(uploads(&store) == 0, "the stop has left a part of the backup in the store");
    Ok(())
}

impl Row {
    /// Prints the line for work that no client has watched.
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
        sleep(PAUSE);
    }
    Ok(())
}

impl Watch {
    fn start(node: &Node, directory: PathBuf, size: u64, deadline: Instant) -> anyhow::Result<Self> {
        let (seen, is_over) = (Arc::<Mutex<Seen>>::default(), Arc::<AtomicBool>::default());
        let client = |mut call: Box<dyn FnMut() -> bool + Send>, calls: fn(&mut Seen) -> &mut Vec<Call>| {
            let (seen, is_over) = (seen.clone(), is_over.clone());
            thread::spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let began = Instant::now();
                    let is_ok = call();
                    let call = Call { began, took: began.elapsed(), is_ok };
                    calls(&mut seen.lock().expect("no client panics")).push(call);
                    sleep(PAUSE);
                }
            })
        };
        let (writer, reader, http, mut asked) = (ureq::agent(), ureq::agent(), node.process.http().to_owned(), 0);
        let (execute, http) = (format!("http://{http}/db/execute"), http);
        let write = move || {
            let answer = writer.post(&execute).send(WRITE).and_then(|answer| answer.into_body().read_to_string());
            answer.is_ok_and(|answer| !answer.contains("error"))
        };
        let ask = move || {
            asked += 1;
            let url = format!("http://{http}{}", QUESTIONS[asked % QUESTIONS.len()]);
            reader.get(&url).call().and_then(|answer| answer.into_body().read_to_string()).is_ok()
        };
        let (idle_kib, process) = (node.process.memory("VmRSS:") >> 10, node.process.process_id());
        let looking = {
            let (seen, is_over) = (seen.clone(), is_over.clone());
            thread::spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let (memory, disk) = (usage::memory(process, "VmRSS:").unwrap_or(0) >> 10, used(&directory));
                    if disk > SPACE_MAX || Instant::now() > deadline {
                        println!("  the node is killed, because the benchmark takes too long or too much space");
                        let _ = Command::new("kill").args(["-KILL", &process.to_string()]).status();
                        return;
                    }
                    seen.lock().expect("no client panics").sizes.push((Instant::now(), memory, disk));
                    sleep(LOOK);
                }
            })
        };
        let threads = vec![
            client(Box::new(write), |seen| &mut seen.writes),
            client(Box::new(ask), |seen| &mut seen.questions),
            looking,
        ];
        Ok(Self { seen, is_over, threads, idle_kib, size })
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().expect("no client panics")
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
        // What the clients have begun meanwhile belongs to this work, even if it ends later.
        let has_later = |calls: &[Call]| calls.last().is_some_and(|call| call.began > ended);
        while !has_later(&self.seen().writes) || !has_later(&self.seen().questions) {
            if self.threads.iter().any(JoinHandle::is_finished) {
                bail!("{what}: the node was killed");
            }
            sleep(PAUSE);
        }
        let seen = self.seen();
        let during = |at: Instant| (began..=ended).contains(&at);
        let longest = |calls: &[Call]| {
            let calls = calls.iter().filter(|call| during(call.began));
            let failed = calls.clone().filter(|call| !call.is_ok).count();
            (calls.map(|call| call.took).max().unwrap_or_default(), failed)
        };
        let ((write, failed), (question, unanswered)) = (longest(&seen.writes), longest(&seen.questions));
        let sizes = seen.sizes.iter().filter(|(at, ..)| during(*at));
        let (memory, disk) = sizes.fold((0, 0), |most, (_, memory, disk)| (most.0.max(*memory), most.1.max(*disk)));
        let write_shown = if writes_count { format!("{} ms", write.as_millis()) } else { "its own".into() };
        let is_good = (!writes_count || write <= WAIT_MAX) && question <= WAIT_MAX && failed + unanswered == 0;
        println!(
            "  {what:<44} {:>7.1} s {write_shown:>10} {:>6} ms {:>5} MiB {:>4.1} x  {}{}",
            (ended - began).as_secs_f64(),
            question.as_millis(),
            memory.saturating_sub(self.idle_kib) >> 10,
            disk as f64 / self.size as f64,
            if is_good { "ok" } else { "OVER" },
            if failed + unanswered == 0 {
                String::new()
            } else {
                format!(", {failed} writes and {unanswered} questions failed")
            },
        );
        rows.push(Row { what, took: ended - began });
        Ok(())
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A client that panicked has already said why.
            let _ = thread.join();
        }
    }
}

/// Returns how many bytes the files below `directory` take on the disk.
fn used(directory: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => used(&entry.path()),
        Ok(meta) => meta.blocks() * 512,
        // It was removed just now.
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

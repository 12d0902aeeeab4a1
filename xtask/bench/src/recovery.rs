//! `cargo xtask bench recovery [--size 2g]`: measures the life of a large database: its [`maintenance`], its first
//! backups, an undo from its log archive, the [`changes`] that later backups upload, its recovery, and a new follower.
//!
//! Each step runs once. Reads, writes and disk space are multiples of the database's size. They are those of the whole
//! process, so they include background work such as scrubbing. The benchmark needs `sqlite3`, `zstd`, and free disk
//! space of about four times the size.

mod changes;
mod cost;
mod maintenance;
mod store;

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::node::{Node, try_get, write_config};
use harness::usage;
use serde_json::Value;

use crate::Options;
use crate::measure::{execute, processor_time, timed};
use crate::node::{self, TIMEOUT_HOURS, get, post, post_file, query, write};
use cost::Cost;
use store::Store;

const SIZE: u64 = 2 << 30;

/// Space that a row takes, with its entries in the indexes.
const ROW_BYTES: u64 = 410;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Pause between the updates during the backups.
const UPDATE_PAUSE: Duration = Duration::from_millis(200);

/// Reads every row. Each update and deletion of this benchmark changes the result.
const CHECKSUM: &str =
    "SELECT count(*), sum(cents * (id % 1009 + 1)), sum(customer), sum(unicode(token) + length(note)) FROM orders";

/// What the steps share.
struct Setup {
    /// Size of the database file.
    bytes: u64,
    rows: u64,
    store: Store,
    /// Path of the backup settings.
    config: String,
}

pub fn run(options: &Options) -> anyhow::Result<()> {
    let directory = &options.directory;
    let [source, maintained, objects, old, new, follower] =
        ["source.sqlite", "maintained", "store", "old", "new", "follower"].map(|name| directory.join(name));
    let rows = (options.size.unwrap_or(SIZE) / ROW_BYTES).max(1000);
    make(&source, rows)?;
    let bytes = fs::metadata(&source)?.len();
    println!("  database of {} MiB, {rows} rows", bytes >> 20);
    let zstd = unpack_time(&source).context("zstd")?;
    line("processor time of zstd -d, s", zstd.as_secs_f64(), None);

    maintenance::measure(&maintained, &source, rows).context("maintenance")?;
    fs::remove_dir_all(&maintained)?;

    let store = Store::start(&objects)?;
    let config = write_config(directory, "backup.json", &store.settings());
    let setup = Setup { bytes, rows, store, config };

    // Backups are off at first, because the first ones would otherwise be of an empty database.
    println!("  boot");
    let mut node = node::start(&old, &[]);
    Cost::of(&node, || post_file(&node, "/boot", &source))?.print_time_and_memory();
    fs::remove_file(&source)?;
    node.kill();
    node.set_flags(&["-auto-backup", &setup.config, "-recent-past", "0s"]);
    node.spawn();
    setup.back_up(&node).context("backups")?;
    setup.undo(&node).context("undo")?;
    changes::measure(&node, &setup.store, rows).context("changes")?;
    // No full backup or base backup has this write, so the recovery has to replay the log archive.
    write(&node, "UPDATE orders SET cents = cents + 1 WHERE id = 1")?;
    post(&node, "/auto-backup", "")?;
    let expected = query(&node, CHECKSUM)?;
    drop(node);
    fs::remove_dir_all(&old)?;

    let mut node = setup.recover(&new, zstd, &expected).context("recovery")?;
    // The leader goes on without backups, so that the follower gets the disk space of the store.
    drop(setup);
    fs::remove_dir_all(&objects)?;
    node.set_flags(&[]);
    node.spawn();
    wait_until_ready(&node)?;
    add_follower(&node, &follower, &expected).context("follower")
}

/// Creates a table of orders with two indexes, one of them on random values. It compresses to less than half.
fn make(path: &Path, rows: u64) -> anyhow::Result<()> {
    // Composing a note for each row would take most of the time, so the rows share a few thousand.
    let sql = format!(
        "PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF; PRAGMA cache_size=-200000;
         CREATE TEMP TABLE word(id INTEGER PRIMARY KEY, text);
         INSERT INTO word SELECT value, lower(hex(randomblob(1 + value % 4))) FROM generate_series(0, 299);
         CREATE TEMP TABLE choice AS
             SELECT value % 4093 AS note, abs(random() % 300 * (random() % 300)) / 300 AS id FROM generate_series(1, 4093 * 52);
         CREATE TEMP TABLE prose(id INTEGER PRIMARY KEY, text);
         INSERT INTO prose SELECT note, group_concat(text, ' ') FROM choice CROSS JOIN word USING (id) GROUP BY note;
         CREATE TABLE written(n);
         CREATE TABLE orders(id INTEGER PRIMARY KEY, customer INTEGER, created INTEGER, cents INTEGER, token TEXT, note TEXT);
         INSERT INTO orders SELECT value, abs(random() % {rows}) / 10, 1700000000 + value * 3, abs(random() % 100000),
             hex(randomblob(20)), (SELECT text FROM prose WHERE id = value % 4093) FROM generate_series(1, {rows});
         CREATE INDEX customer ON orders(customer);
         CREATE INDEX created ON orders(created);"
    );
    execute(Command::new("sqlite3").arg(path).arg(sql)).map(drop)
}

/// Compresses `file` and unpacks it again in its place. Returns the processor time of the unpacking.
fn unpack_time(file: &Path) -> anyhow::Result<Duration> {
    let packed = file.with_extension("zst");
    execute(Command::new("zstd").args(["-1", "--rm"]).arg(file).arg("-o").arg(&packed))?;
    let time = processor_time(Command::new("zstd").arg("-d").arg(&packed).arg("-o").arg(file))?;
    fs::remove_file(packed)?;
    File::open(file)?.sync_all()?;
    Ok(time)
}

impl Setup {
    fn back_up(&self, node: &Node) -> anyhow::Result<()> {
        println!("  first base backup, first full backup and its check, under updates");
        let mut updates = 0;
        let cost = Cost::of(node, || {
            wait_until_ready(node)?;
            wait(node, UPDATE_PAUSE, || {
                updates += 1;
                write(node, &scattered_update(updates, self.rows))?;
                let uploader = get(node, "/debug/vars")?["uploader"].take();
                ensure!(uploader["num_verifications_fail"] == 0, "the check has failed\n{}", node.log());
                let base = get(node, "/status?key=auto_backups.history.base_index")?;
                Ok(uploader["num_verifications_ok"] != 0 && base.as_u64() > Some(0))
            })
        })?;
        cost.print_time_and_memory();
        line("reads, times the file", self.times(cost.read_bytes), Some(4.0));
        line("peak disk space, times the file", self.times(cost.disk_bytes), Some(1.1));
        Ok(())
    }

    fn undo(&self, node: &Node) -> anyhow::Result<()> {
        println!("  undo of one row from the log archive");
        // This makes a base backup. The undo would otherwise replay the updates, whose number varies.
        post(node, "/recovery-points?name=updated", "")?;
        let expected = query(node, CHECKSUM)?;
        let index = write(node, &format!("DELETE FROM orders WHERE id = {}", self.rows / 2))?;
        write(node, "INSERT INTO written VALUES(1)")?;
        post(node, "/auto-backup", "")?;
        // After a checkpoint, only the store has the state before the deletion.
        post(node, "/snapshot", "")?;

        self.store.take_traffic();
        let cost = Cost::of(node, || post(node, &format!("/db/restore?write={index}"), ""))?;
        let traffic = self.store.take_traffic();
        ensure!(traffic.reads_of_pages() > 0, "the undo has read no pages from the log archive");
        cost.print_time_and_memory();
        line("requests to the store", traffic.requests as f64, Some(60.0));
        line("  of these, reads of pages", traffic.reads_of_pages() as f64, None);
        verify(node, &expected)
    }

    /// Returns the recovered node, which no longer runs.
    fn recover(&self, directory: &Path, zstd: Duration, expected: &Value) -> anyhow::Result<Node> {
        println!("  recovery, until the first write");
        self.store.take_traffic();
        let mut node = node::prepare(directory, &["-auto-restore", &self.config, "-auto-backup", &self.config]);
        node.spawn();
        let cost = Cost::of(&node, || {
            wait_until_ready(&node)?;
            write(&node, "INSERT INTO written VALUES(2)")
        })?;
        let traffic = self.store.take_traffic();
        ensure!(traffic.reads_of_pages() > 0, "the recovery has read no pages from the log archive");
        cost.print_time_and_memory();
        line("processor time, times zstd -d", cost.processor_time.div_duration_f64(zstd), Some(2.0));
        line("reads, times the file", self.times(cost.read_bytes), Some(0.2));
        line("writes, times the file", self.times(cost.written_bytes), Some(1.0));
        line("peak disk space, times the file", self.times(cost.disk_bytes), Some(1.1));

        println!("  from there until the store has that write");
        Cost::of(&node, || post(&node, "/auto-backup", ""))?.print_time_and_memory();
        verify(&node, expected)?;
        // Its background work would slow down the baseline.
        node.kill();

        println!("  bare download of the same objects, over {} connections", store::CONNECTIONS);
        let mut bytes = 0;
        let download = timed(|| self.store.download(&traffic).map(|count| bytes = count))?;
        line("time, s", download.as_secs_f64(), None);
        line("size, times the file", self.times(bytes), None);
        line("time of the recovery, times the download", cost.took.div_duration_f64(download), Some(1.5));
        Ok(node)
    }

    fn times(&self, bytes: u64) -> f64 {
        bytes as f64 / self.bytes as f64
    }
}

fn add_follower(leader: &Node, directory: &Path, expected: &Value) -> anyhow::Result<()> {
    println!("  new follower, until it is ready and has the last write");
    leader.forget_peak_memory();
    let mut node = prepare_to_join(leader, directory);
    node.spawn();
    let cost = Cost::of(&node, || {
        wait_until_ready(&node)?;
        wait(&node, POLL_INTERVAL, || Ok(query(&node, "SELECT n FROM written WHERE n = 2").is_ok()))
    })?;
    cost.print_time_and_memory();
    line("peak memory of the leader, MiB", (leader.peak_memory() >> 20) as f64, None);
    verify(&node, expected)
}

fn verify(node: &Node, expected: &Value) -> anyhow::Result<()> {
    let found = query(node, CHECKSUM)?;
    ensure!(found == *expected, "the checksum of the rows is {found} instead of {expected}");
    println!("    the rows are correct");
    Ok(())
}

/// Returns a node that joins `leader` when it is started.
fn prepare_to_join(leader: &Node, directory: &Path) -> Node {
    node::prepare(directory, &["-node-id", "2", "-join", &leader.raft()])
}

/// Returns an update of one of `rows` orders. Consecutive numbers lead to orders that are far apart.
fn scattered_update(number: u64, rows: u64) -> String {
    format!("UPDATE orders SET cents = cents + 1 WHERE id = {}", number * 2_654_435_761 % rows + 1)
}

fn wait_until_ready(node: &Node) -> anyhow::Result<()> {
    // The probes count for the node's processor time, so they share a connection.
    let agent = node.agent();
    let url = node.url("/readyz");
    wait(node, POLL_INTERVAL, || Ok(try_get(&agent, &url).is_ok_and(|answer| answer.status == 200)))
}

fn wait(node: &Node, pause: Duration, mut is_done: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let began = Instant::now();
    while !is_done()? {
        let is_running = usage::memory(node.process_id(), "VmRSS:").is_some();
        ensure!(is_running, "the node has ended\n{}", node.log());
        ensure!(began.elapsed() < Duration::from_hours(TIMEOUT_HOURS), "there is no time left\n{}", node.log());
        sleep(pause);
    }
    Ok(())
}

/// Prints a result. Aims have one decimal, and so the comparison has too.
fn line(what: &str, value: f64, aim: Option<f64>) {
    let verdict = |aim: f64| format!("   aim {aim:<4} {}", if value < aim + 0.05 { "ok" } else { "OVER" });
    println!("    {what:<42} {value:>9.2}{}", aim.map(verdict).unwrap_or_default());
}

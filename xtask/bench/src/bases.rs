//! `cargo xtask bench bases [--size 1g]`: measures the cost of base backups and time-travel queries, at two sizes of
//! the database.
//!
//! Only the last line of the table (the restore) grows with the size of the database. The other lines depend only on
//! the number of pages that have changed. Litestream is measured for comparison if it is in the `PATH`.

mod distant;
mod litestream;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::programs;
use serde_json::{Value, json};

use super::Options;
use super::large::make;
use super::node::{Node, get};
use distant::DistantStore;

const SIZES: [u64; 2] = [100_000_000, 1_000_000_000];

/// One write a second for an hour.
const WRITES: u64 = 3600;

const PAGE_BYTES: usize = 4096;

const QUERY: &str = "SELECT total FROM purchase WHERE id = 4711";

const TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A node counts as quiet if it has used hardly any CPU time for this long. The node checks its objects in the object
/// store at shorter intervals than this.
const QUIET_TIME: Duration = Duration::from_secs(4);

/// The lines of the table, each with its target value for a database of 1 GB.
const LINES: [(&str, &str); 10] = [
    ("a base backup after 1,000 scattered updates, MB", "3"),
    ("  processor time, s", "0.5"),
    ("pages that an hour at one write a second changes", "-"),
    ("a day at one write a second, hourly base backups, MB", "300"),
    ("first point query at a base backup, MB from the store", "4"),
    ("  at 30 ms a request, s", "2"),
    ("first point query between two, MB from the store", "15"),
    ("  at 30 ms a request, s", "2"),
    ("first point query of the last hour on a node, s", "0.2"),
    ("restore of the newest state, processor time, s", "8"),
];

type Column = [Option<f64>; LINES.len()];

pub fn run(options: &Options) -> anyhow::Result<()> {
    let mut columns = Vec::new();
    for size in options.size.map_or(SIZES.to_vec(), |size| vec![size]) {
        options.in_directory(|directory| {
            let source = directory.join("source.sqlite");
            make(&source, size)?;
            let name = format!("{:.1} GB", fs::metadata(&source)?.len() as f64 / 1e9);
            columns.push((name.clone(), measure(directory, &source, size)?));
            columns.extend(
                litestream::measure(directory, &source, size)?.map(|column| (format!("Litestream {name}"), column)),
            );
            Ok(())
        })?;
    }
    println!("  {:<54}{}{:>8}", "", columns.iter().map(|(name, _)| format!("{name:>19}")).collect::<String>(), "aim");
    for (line, (what, aim)) in LINES.iter().enumerate() {
        let cell = |(_, column): &(String, Column)| {
            format!("{:>19}", column[line].map_or("-".into(), |value| format!("{value:.2}")))
        };
        println!("  {what:<54}{}{aim:>8}", columns.iter().map(cell).collect::<String>());
    }
    Ok(())
}

/// Returns a statement that updates a thousand rows, spread evenly over the table of orders.
fn scattered_updates(size: u64) -> String {
    let step = size / 1000 / 1000;
    format!(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000) UPDATE purchase SET total = total + 1 WHERE id IN (SELECT i * {step} FROM n)"
    )
}

/// Returns the write of one second: a new order, or a change of an old one.
fn write_of(second: u64, size: u64) -> String {
    let scattered = |bound: u64| second.wrapping_mul(2_654_435_761) % bound + 1;
    match second % 2 {
        0 => format!("INSERT INTO purchase VALUES(NULL, {}, 9.5, 'order')", scattered(100_000)),
        _ => format!("UPDATE purchase SET total = total + 1 WHERE id = {}", scattered(size / 1000)),
    }
}

fn measure(directory: &Path, source: &Path, size: u64) -> anyhow::Result<Column> {
    let config = directory.join("backup.json");
    let store = directory.join("store");
    let start = |every: &str, base_every: &str| {
        let history = json!({"every": every, "base_every": base_every});
        fs::write(
            &config,
            json!({"type": "file", "sub": {"dir": store, "name": "db.gz"}, "history": history}).to_string(),
        )?;
        Node::start(&directory.join("node"), &["-auto-backup", config.to_str().context("the path is text")?])
    };
    let archived = || megabytes(&store.join("db.gz.history"));
    Node::start(&directory.join("node"), &[])?.post_file("/boot", source)?;

    let node = start("100ms", "1ms")?;
    wait_for(&node, "base_index", 1)?;
    wait_until_quiet(|| node.process.processor_time());
    let before = archived();
    let updated = write(&node, &scattered_updates(size))?;
    let began = node.process.processor_time();
    let base = wait_for(&node, "base_index", updated)?;
    let base_time = node.process.processor_time() - began;
    let after = archived();
    let timeline = get(&node, "/status?key=auto_backups.history.line")?;
    let at = |index: u64| format!("{}/{index}", timeline.as_str().unwrap_or_default());
    drop(node);

    // With this interval, the writes produce about as many log segments as a real hour does.
    let node = start("10ms", "24h")?;
    let written =
        (0..WRITES).map(|second| write(&node, &write_of(second, size))).collect::<anyhow::Result<Vec<u64>>>()?;
    let late = written[written.len() * 9 / 10];
    let last = written[written.len() - 1];
    wait_for(&node, "index", last)?;
    drop(node);
    let node = start("100ms", "1ms")?;
    let newest = wait_for(&node, "base_index", last)?;
    let day = (archived() - after) * 24.0;
    wait_until_quiet(|| node.process.processor_time());
    let began = Instant::now();
    let answer: Value =
        serde_json::from_str(&node.post(&format!("/db/query?at={}", at(late)), &json!([QUERY]).to_string())?)?;
    let recent = began.elapsed();
    ensure!(answer["results"][0]["values"][0][0].is_number(), "{answer}");
    drop(node);

    let distant = DistantStore::start(&store, &directory.join("distant.json"))?;
    let query = |index: u64| {
        let before = distant.megabytes();
        let began = Instant::now();
        run_program(Command::new(programs::rqlited()).arg("-restore-from").arg(&distant.config).args([
            "-at",
            &at(index),
            "-query",
            QUERY,
        ]))?;
        anyhow::Ok((distant.megabytes() - before, began.elapsed().as_secs_f64()))
    };
    let at_base = query(base)?;
    let between = query(late)?;
    let [earlier, restored] = ["earlier.sqlite", "restored.sqlite"].map(|name| directory.join(name));
    let restore = |index: u64, file: &Path| {
        run_program(
            Command::new(programs::rqlited()).arg("-restore-from").arg(&config).args(["-at", &at(index)]).arg(file),
        )
    };
    restore(base, &earlier)?;
    let restore = restore(newest, &restored)?;
    let pages = changed_pages(&earlier, &restored)? as f64;
    [earlier, restored].iter().try_for_each(fs::remove_file)?;
    let [base_time, recent, restore] = [base_time, recent, restore].map(|time| time.as_secs_f64());
    Ok([after - before, base_time, pages, day, at_base.0, at_base.1, between.0, between.1, recent, restore].map(Some))
}

/// Returns how many pages of `later` differ from those of `earlier`.
fn changed_pages(earlier: &Path, later: &Path) -> anyhow::Result<usize> {
    let earlier = File::open(earlier)?;
    let later = File::open(later)?;
    let page = |file: &File, number: u64| {
        let mut page = [0; PAGE_BYTES];
        file.read_exact_at(&mut page, number * PAGE_BYTES as u64).ok().map(|()| page)
    };
    let count = later.metadata()?.len() / PAGE_BYTES as u64;
    Ok((0..count).filter(|number| page(&earlier, *number) != page(&later, *number)).count())
}

/// Returns the index of the write.
pub(super) fn write(node: &Node, sql: &str) -> anyhow::Result<u64> {
    let answer: Value = serde_json::from_str(&node.post("/db/execute?raft_index", &json!([sql]).to_string())?)?;
    answer["raft_index"]
        .as_u64()
        .filter(|_| answer["results"][0]["error"].is_null())
        .with_context(|| answer.to_string())
}

/// Waits until `key` in the status of the log archive has reached `index`, and returns its value.
fn wait_for(node: &Node, key: &str, index: u64) -> anyhow::Result<u64> {
    let began = Instant::now();
    loop {
        let found = get(node, &format!("/status?key=auto_backups.history.{key}"))?.as_u64();
        if let Some(found) = found.filter(|found| *found >= index) {
            return Ok(found);
        }
        ensure!(began.elapsed() < TIMEOUT, "{key} doesn't reach {index}");
        sleep(POLL_INTERVAL);
    }
}

fn wait_until_quiet(processor_time: impl Fn() -> Duration) {
    for _ in 0..TIMEOUT.as_secs() / QUIET_TIME.as_secs() {
        let before = processor_time();
        sleep(QUIET_TIME);
        if processor_time() - before < QUIET_TIME / 25 {
            return;
        }
    }
}

/// Returns all files below `directory`, sorted.
pub(super) fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<PathBuf> =
        entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    files.sort_by(|one, other| one.as_os_str().cmp(other.as_os_str()));
    files
}

fn megabytes(directory: &Path) -> f64 {
    files(directory).iter().filter_map(|file| file.metadata().ok()).map(|file| file.len() as f64 / 1e6).sum()
}

/// Returns the sum of the user time and the system time in `/proc/PROCESS/stat`, which are in the field number `field`
/// and in the next field.
fn processor_time(process: &str, field: usize) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(field - 3).take(2);
    Duration::from_millis(fields.filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>() * 10)
}

/// Runs a program, and returns its processor time.
pub(super) fn run_program(command: &mut Command) -> anyhow::Result<Duration> {
    let of_children = || processor_time("self", 16);
    let before = of_children();
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(of_children() - before)
}

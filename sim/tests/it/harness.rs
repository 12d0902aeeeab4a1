//! What tests of all kinds share: child processes, and database files.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use rqlite::world::{Disk, World, os};
use sim::database::scratch::Scratch;
use sim::world::disk::SimDisk;

/// The environment variable that tells a child process its seed.
const SEED: &str = "SIM_TEST_SEED";

/// Returns a cached copy of the real [`World`], for tests that replace parts of it many thousand times. Creating a new
/// one each time would be slow, because that reads system files.
pub fn real_world() -> World {
    static WORLD: LazyLock<World> = LazyLock::new(os::world);
    WORLD.clone()
}

/// Runs the program `sim`, which must succeed. Returns its output.
pub fn run_sim(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_sim")).args(arguments).output().expect("`sim` is built");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{arguments:?}: {}", stdout.lines().last().unwrap_or_default());
    stdout.into()
}

/// Calls `run` in a process of its own, because two simulations can't share a process. To do so, runs the calling test
/// again in a child process. There this function is reached again, and calls `run`.
pub fn in_child_process(seed: u64, run: impl FnOnce()) {
    if std::env::var_os(SEED).is_some() {
        return run();
    }
    let thread = std::thread::current();
    let test = thread.name().expect("a test's thread has the name of the test");
    let this = std::env::current_exe().expect("the path of this program is known");
    let arguments = ["--exact", test, "--include-ignored", "--show-output"];
    let output = Command::new(this).args(arguments).env(SEED, seed.to_string()).output().unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success() && stdout.contains("1 passed"), "seed {seed}: {stdout}\n{stderr}");
    print!("{stdout}");
}

/// Calls `run` with each seed in the range `$SEEDS`, or in the range `default` if that variable isn't set. Each call is
/// in a child process.
pub fn for_each_seed(default: &str, run: impl FnOnce(u64)) {
    if let Ok(seed) = std::env::var(SEED) {
        return run(seed.parse().expect("a seed is a number"));
    }
    let seeds = std::env::var("SEEDS").unwrap_or(default.into());
    let (first, end) = seeds.split_once("..").expect("SEEDS is a range such as 0..300");
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        in_child_process(seed, || unreachable!("this is the parent process"));
    }
}

/// Returns the database file that `sql` creates.
pub fn database_file(sql: &str) -> Vec<u8> {
    let scratch = Scratch::new();
    let database = scratch.open(b"").unwrap();
    database.connection.execute_batch(sql).unwrap();
    database.into_bytes()
}

/// Returns the content of all files in which a node keeps undelivered changes.
pub fn undelivered_changes(disk: &SimDisk) -> String {
    let directory = Path::new("/data/cdc");
    let files = disk.list(directory).unwrap().into_iter().filter_map(|name| disk.content(&directory.join(name)));
    String::from_utf8_lossy(&files.flatten().collect::<Vec<u8>>()).into()
}

//! `cargo xtask bench tables`: the processor time of `.import` and `.export` for a million rows, in the shell and the
//! server together, compared with that of the `sqlite3` shell.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::ensure;
use harness::usage::processor_time_with_children;

use crate::Options;
use crate::node::Node;
use crate::table::Comparison;

const ROWS: u64 = 1_000_000;

const CREATE: &str = "CREATE TABLE t(id INTEGER, name TEXT, mail TEXT, town TEXT, amount REAL, day TEXT)";

pub fn run(options: &Options) -> anyhow::Result<()> {
    options.in_directory(|directory| {
        write_rows(&directory.join("rows.csv"))?;
        let mut import = Comparison::new(".import", "sqlite3 .import", 4.0);
        let mut export = Comparison::new(".export", "sqlite3 .mode csv", 3.0);
        for _ in 0..options.rounds {
            let stock = |commands: &[&str]| time(directory, Command::new("sqlite3").arg("stock.db").args(commands));
            let their_import = stock(&[CREATE, ".import --csv --skip 1 rows.csv t"])?;
            let their_export = stock(&[".mode csv", ".headers on", ".once stock.csv", "SELECT * FROM t"])?;

            let node = Node::start(&directory.join("node"), &[])?;
            let address = node.process.url("");
            let port = address.rsplit(':').next().unwrap_or_default().trim_end_matches('/');
            let ours = |commands: &[&str]| {
                time(directory, Command::new(harness::programs::rqlite()).args(["-p", port]).args(commands))
            };
            // An import into an existing table is the harder case, because the node can't build a new file from the
            // rows.
            import.pairs.push((ours(&[CREATE, ".import rows.csv t"])?, their_import));
            export.pairs.push((ours(&[".export ours.csv t"])?, their_export));
            drop(node);

            let lines = |name| fs::read_to_string(directory.join(name));
            ensure!(lines("ours.csv")?.lines().eq(lines("stock.csv")?.replace('"', "").lines()), "the exports differ");
            fs::remove_dir_all(directory.join("node"))?;
            fs::remove_file(directory.join("stock.db"))?;
        }
        import.print();
        export.print();
        Ok(())
    })
}

fn write_rows(path: &Path) -> anyhow::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    writeln!(file, "id,name,mail,town,amount,day")?;
    for row in 0..ROWS {
        let amount = (row * 37 % 99_991) as f64 / 100.0;
        let day = format!("2024-{:02}-{:02}", row % 12 + 1, row % 28 + 1);
        writeln!(file, "{row},Name {},u{row}@example.org,Town,{amount:.2},{day}", row * 7 % 9973)?;
    }
    Ok(file.flush()?)
}

/// Runs a program, and returns the processor time that it has taken together with the node, if one is running.
fn time(directory: &Path, command: &mut Command) -> anyhow::Result<Duration> {
    let before = processor_time_with_children(std::process::id());
    let ran = command.current_dir(directory).stdin(Stdio::null()).output()?;
    ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    Ok(processor_time_with_children(std::process::id()) - before)
}

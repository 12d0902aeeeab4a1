//! `cargo xtask bench tables`: the processor time of `.import` and `.export` for a million rows, in the shell and the
//! server together, compared with that of the `sqlite3` shell.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use harness::programs;

use crate::measure::{Ratio, processor_time};
use crate::{Options, node};

const ROWS: u64 = 1_000_000;

const CREATE: &str = "CREATE TABLE t(id INTEGER, name TEXT, mail TEXT, town TEXT, amount REAL, day TEXT)";

pub fn run(options: &Options) -> anyhow::Result<()> {
    let directory = &options.directory;
    let seconds = |command: &mut Command| processor_time(command.current_dir(directory)).map(|time| time.as_secs_f64());
    write_rows(&directory.join("rows.csv"))?;
    let mut imports = Vec::new();
    let mut exports = Vec::new();
    for _ in 0..options.rounds {
        let stock = |commands: &[&str]| seconds(Command::new("sqlite3").arg("stock.db").args(commands));
        let their_import = stock(&[CREATE, ".import --csv --skip 1 rows.csv t"])?;
        let their_export = stock(&[".mode csv", ".headers on", ".once stock.csv", "SELECT * FROM t"])?;

        let node = node::start(&directory.join("node"), &[]);
        let ours =
            |commands: &[&str]| seconds(Command::new(programs::rqlite()).args(["-p", node.port()]).args(commands));
        // An import into an existing table is the harder case, because the node can't build a new file from the rows.
        imports.push((ours(&[CREATE, ".import rows.csv t"])?, their_import));
        exports.push((ours(&[".export ours.csv t"])?, their_export));
        drop(node);

        let lines = |name| fs::read_to_string(directory.join(name));
        ensure!(lines("ours.csv")?.lines().eq(lines("stock.csv")?.replace('"', "").lines()), "the exports differ");
        fs::remove_dir_all(directory.join("node"))?;
        fs::remove_file(directory.join("stock.db"))?;
    }
    for (what, rounds, bound) in [(".import", imports, 4.0), (".export", exports, 3.0)] {
        let Ratio { ratio, ours, theirs, min, max } = Ratio::of(rounds);
        let verdict = if ratio <= bound { "ok" } else { "OVER" };
        println!(
            "  {what} {ours:>6.2} s   sqlite3 {theirs:>6.2} s   ratio {ratio:.2} ({min:.2}..{max:.2}), at most {bound:.2}  {verdict}"
        );
    }
    Ok(())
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

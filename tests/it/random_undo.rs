//! Makes random mistakes in random databases, and undoes them after random later writes. Stock SQLite reads the content
//! of each state. From these contents, the test checks the undo, a repeated undo, the undo of the undo, and each
//! refusal.
//!
//! `SEEDS=0..5000 cargo test --workspace --test it -- random_undo:: --nocapture` tries more seeds. The files of a seed
//! that fails are kept.

mod content;
mod live;

use std::path::PathBuf;
use std::{env, fs};

use generator::lines::Lines;
use generator::{Generator, Schema, undo};
use harness::node::{Node, get};
use serde_json::{Value, json};

use crate::dumps::{file_of, load};
use crate::system_sqlite;

/// Three queued requests share an entry.
const FLAGS: [&str; 4] = ["-write-queue-batch-size", "3", "-write-queue-timeout", "1m"];

#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn random_mistakes_are_undone_or_refused() {
    let seeds = env::var("SEEDS").unwrap_or("0..40".into());
    let (first, end) = seeds.split_once("..").expect("SEEDS is a range such as 0..100");
    let mut node = Node::started(&FLAGS);
    let mut free = 0;
    let mut undone = 0;
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let mut case = Case::new(seed, &mut node);
        if let Some((is_free, answer)) = case.run() {
            free += u32::from(is_free);
            undone += u32::from(is_free && answer["complete"] == true);
            if is_free && answer["complete"] != true {
                println!("seed {seed} has no conflict, but: {:.300}", answer.to_string());
            }
        }
        fs::remove_dir_all(&case.directory).unwrap();
    }
    println!("{undone} of {free} mistakes without conflicting later writes were undone");
    assert!(free > 0 && undone * 100 >= free * 95);
}

struct Case<'a> {
    seed: u64,
    node: &'a mut Node,
    generator: Generator,
    schema: Schema,
    directory: PathBuf,
    /// The `PRAGMA foreign_keys` statement that both the node and stock SQLite run before their writes.
    pragma: String,
}

/// A write, and the states before and after it.
struct Mistake {
    name: String,
    before: Lines,
    after: Lines,
    /// The statements that followed the mistake in the same log entry.
    later: Vec<String>,
}

impl<'a> Case<'a> {
    fn new(seed: u64, node: &'a mut Node) -> Self {
        let mut generator = Generator::new(seed, system_sqlite::version());
        let schema = generator.schema();
        let directory = tempfile::Builder::new().prefix(&format!("undo-seed-{seed}-")).tempdir().unwrap().keep();
        let mut case =
            Self { seed, node, generator, schema, directory, pragma: format!("PRAGMA foreign_keys={}", seed % 5 != 4) };
        let file = case.directory.join("first.sqlite");
        let writes = case.writes(80);
        system_sqlite::try_run(
            &file,
            format!("PRAGMA synchronous=OFF;\n{}", case.script(&[case.schema.statements.clone(), writes].concat())),
        );
        load(case.node, &fs::read(file).unwrap());
        case.node.execute(&case.pragma);
        case
    }

    fn writes(&mut self, count: usize) -> Vec<String> {
        (0..count).map(|_| self.generator.write(&self.schema)).collect()
    }

    fn script(&self, statements: &[String]) -> String {
        format!("{};\n{}\n;\n", self.pragma, statements.join("\n;\n"))
    }

    /// Downloads the database to a file with this name.
    fn state(&self, name: &str) -> Lines {
        let file = self.directory.join(name);
        fs::write(&file, file_of(self.node)).unwrap();
        content::read(&file, "")
    }

    /// Copies the file `from` to the file `name`, runs `statements` on the copy with stock SQLite, and returns its
    /// content.
    fn stock(&self, from: &str, statements: &[String], name: &str) -> Lines {
        fs::copy(self.directory.join(from), self.directory.join(name)).unwrap();
        content::read(&self.directory.join(name), &self.script(statements))
    }

    fn send(&self, path: &str, body: Value) -> Value {
        let answer = self.node.post(path, body.to_string());
        assert!(answer.status == 200, "seed {}: {}", self.seed, answer.text());
        answer.json()
    }

    fn last_write(&self) -> Value {
        get(self.node, "/db/log?limit=1").json()["writes"][0]["index"].take()
    }

    /// Makes a random mistake on the node. Returns `None` if nothing was written, or if stock SQLite can't reproduce
    /// the write.
    fn mistake(&mut self) -> Option<Mistake> {
        let count = self.generator.below(4);
        let mut statements = self.writes(count);
        let is_migration = self.seed.is_multiple_of(3);
        let own = if is_migration {
            self.generator.migration(&self.schema)
        } else {
            vec![self.generator.wide_write(&self.schema)]
        };
        let at = self.generator.below(statements.len() + 1);
        statements.splice(at..at, own);
        fs::write(self.directory.join("mistake.sql"), self.script(&statements)).unwrap();
        let before = self.state("before");
        let last = self.last_write();
        match self.generator.below(6) {
            0 => _ = self.send("/db/execute?transaction", json!(statements)),
            1 => {
                let mut baton = Value::Null;
                for sql in
                    ["BEGIN"].into_iter().chain(statements.iter().map(String::as_str)).chain(["COMMIT", "ROLLBACK"])
                {
                    let request = json!({"baton": baton, "requests": [{"type": "execute", "stmt": {"sql": sql}}]});
                    baton = self.send("/v2/pipeline", request)["baton"].take();
                }
            }
            2 => {
                let earlier = self.writes(2);
                let later = self.writes(2);
                for (request, wait) in [(&earlier, ""), (&statements, ""), (&later, "&wait")] {
                    self.send(&format!("/db/execute?queue{wait}"), json!(request));
                }
                fs::rename(self.directory.join("before"), self.directory.join("start")).unwrap();
                let (before, after) =
                    (self.stock("start", &earlier, "before"), self.stock("before", &statements, "after"));
                // Skip the seed if stock SQLite gets a different result. Versions of SQLite differ, for example in what
                // they allow in a migration.
                let agrees = self.stock("after", &later, "end") == self.state("own end");
                return agrees.then(|| Mistake { name: format!("{}.2", self.last_write()), before, after, later });
            }
            _ => _ = self.send("/db/execute", json!(statements)),
        }
        let name = Some(self.last_write()).filter(|index| *index != last)?.to_string();
        Some(Mistake { name, before, after: self.state("after"), later: Vec::new() })
    }

    /// Makes a mistake, undoes it, and checks the result. Returns whether the mistake is free of conflicts with later
    /// writes, and the answer to the undo.
    fn run(&mut self) -> Option<(bool, Value)> {
        let Mistake { name, before, after, later: mut all_later } = self.mistake()?;
        let count = [0, 0, 1, 2, 4, 8][self.generator.below(6)];
        let later = self.writes(count);
        if count > 0 {
            self.send("/db/execute", json!(later));
        }
        all_later.extend(later);
        fs::write(self.directory.join("later.sql"), self.script(&all_later)).unwrap();
        let unvacuumed = self.state("now");
        let now = match self.generator.below(50) {
            0 => {
                self.node.kill();
                self.node.start();
                unvacuumed.clone()
            }
            // A VACUUM alone in its request runs in parts. Together with another statement it is SQLite's own VACUUM,
            // which assigns new rowids.
            choice @ 1..=8 => {
                self.send("/db/execute", if choice <= 4 { json!(["VACUUM"]) } else { json!(["SELECT 1", "VACUUM"]) });
                self.state("now")
            }
            _ => unvacuumed.clone(),
        };

        let what = format!("{}: write {name}", self.directory.display());
        let restore = |query: &str| {
            let answer = self.node.post(&format!("/db/restore?{query}"), "");
            assert!(
                answer.status == 200 || answer.text().starts_with("nothing was changed"),
                "{what}: {}",
                answer.text()
            );
            if answer.status == 200 { answer.json() } else { json!({"refusal": answer.text()}) }
        };
        let answer = restore(&format!("write={name}&partial"));
        let result = self.state("result");
        let what = format!("{what}: {:.600}", answer.to_string());
        let same = |got: &Lines, want: &Lines, why: &str| {
            assert!(got == want, "{what}: {why}: {:.3000}", format!("{:#?}", want.step_to(got)))
        };
        if answer["index"].is_null() {
            same(&result, &now, "nothing was written, but the database has changed");
        }
        if let Err(why) = undo::check([&before, &after, &unvacuumed, &now, &result], answer["complete"] == true) {
            panic!("{what}: {why:.1000}");
        }
        let is_named = |table: &Value| table["kept"] == table["kept_rows"].as_array().map_or(0, Vec::len);
        assert!(
            answer["tables"].as_array().into_iter().flatten().all(is_named),
            "{what}: a row that stays isn't named"
        );
        if all_later.is_empty() && now == after {
            same(&result, &before, "without later writes, the database is not as it was");
        }
        // The mistake is free of conflicts if the later writes would have had the same effect without it, and have
        // changed only other rows.
        let mistaken = before.visible().step_to(&after.visible());
        let written = after.visible().step_to(&now.visible());
        let unmistaken = self.stock("before", &all_later, "unmistaken").visible();
        let altered = mistaken.only(&["schema"]);
        let is_free = before.visible().step_to(&unmistaken) == written
            && written.iter().all(|(line, _)| mistaken.count(&line) == 0)
            && !written.tables().iter().any(|table| altered.tables().contains(table));
        if is_free && answer["complete"] == true {
            same(&result.visible(), &unmistaken, "it is not as if the mistake had never been made");
        }
        if let Some(undo) = answer["undo"].as_str() {
            let again = restore(&format!("write={name}&partial"));
            assert!(again["index"].is_null(), "{what}: a second request has written too: {again}");
            let undone = restore(undo.split_once('?').unwrap().1);
            assert!(undone["complete"] == true, "{what}: its undo: {undone}");
            same(&self.state("undone"), &now, "its undo doesn't lead back");
        }
        Some((is_free, answer))
    }
}

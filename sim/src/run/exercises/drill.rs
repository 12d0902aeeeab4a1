//! Compares the verdict of `-drill` with the ledger, in both directions.
//!
//! Source: `docs/guide/disaster-recovery.md#prove-that-a-recovery-works`.

use std::path::{Path, PathBuf};

use rqlite::node::drill;
use rqlite::world::Disk;

use super::Exercises;
use crate::checks::ledger::timeline::View;
use crate::checks::operations::Index;
use crate::cluster::object_store::{CONFIG, Store};
use crate::random::Random;

impl Exercises<'_> {
    /// Runs a drill while no node is running. If the log archive has the write at `written`, and its end `is_untouched`,
    /// the drill must start a node from it. If it lacks that write, the drill must fail, even if a full backup makes up for it.
    pub(super) async fn check_drill(&self, store: &Store, written: Index, is_untouched: bool, random: &mut Random) {
        let machine = self.leader();
        let world = machine.restorer(random, machine.is_upgraded(), self.shared);
        let directory = PathBuf::from(format!("/drill-{:x}", random.next()));
        machine.disk.create_dir(&directory).expect("the disk has no faults any more");
        let report = drill::run(&world, Path::new(CONFIG), &directory, &mut |_| {}).await;
        self.shared.history().restored_so_far.clear();

        let is_whole = store.current_timeline(self.shared).is_ok_and(|it| it.is_whole_up_to(written, View::Certain));
        let has_started = report.checks.iter().any(|check| check.name == "history" && check.recovery.is_some());
        let result = match store.check_has(written, self.shared) {
            Err(why) if report.is_ok() => Err(format!("recovery: the drill passes, but {why}: {report:?}")),
            _ if is_whole && is_untouched && !has_started => {
                Err(format!("recovery: the log archive has the write at {written}, but the drill says {report:?}"))
            }
            _ => Ok(()),
        };
        self.shared.history().check("recovery: the drill is true", result);
    }
}

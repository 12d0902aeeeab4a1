//! The exercise in which requests and the duties of the backups panic.
//!
//! Source: `docs/guide/troubleshooting.md#a-bug-has-ended-some-work`.

use rqlite::world::Event;

use super::{CALL_TIMEOUT, Checked, Exercises, wait_until};
use crate::clients::{backups, reads};
use crate::random::Random;

const ROUNDS: usize = 5;

impl Exercises<'_> {
    /// Makes some jobs on the leader panic, in requests or in whatever the backups are doing. The node must keep
    /// running, and serve reads and backups afterwards. The next exercise may then recover from its object store.
    pub(super) async fn survive_panics(&self, random: &mut Random) -> Checked {
        let leader = self.leader();
        for _ in 0..ROUNDS {
            let index = self.write(leader).await?;
            let path = match random.below(6) {
                0 => "/db/query?q=SELECT+*+FROM+ops".into(),
                1 => "/db/backup?compress".into(),
                2 => "/db/backup?fmt=sql".into(),
                3 => format!("/db/query?q=SELECT+1&at=recent/{index}"),
                4 => format!("/db/compare?write={index}"),
                _ => "/auto-backup?full&timeout=2s".to_string(),
            };
            let mut client = self.client_of(leader);
            leader.panic.arm(random.between(1, 6));
            // The panic may hit other work than this request, so any answer is allowed.
            let _ = match path.starts_with("/db/") {
                true => client.get(&path, CALL_TIMEOUT).await,
                false => client.post(&path, "", CALL_TIMEOUT).await,
            };
            if leader.panic.disarm() {
                self.note(Event::PanicSurvived);
            }
        }
        wait_until("panics: reads or backups don't work afterwards", async || {
            reads::read_at(&mut self.client_of(leader), "weak", CALL_TIMEOUT, self.shared).await
                && backups::plain(&mut self.client_of(leader), self.shared).await.is_ok()
        })
        .await
    }
}

//! Which writes have been undone. This is replicated state, so that any leader refuses to undo a write twice: the second
//! undo would revert what others have written since the first.

use std::sync::Arc;

use prost::Message;

use super::types::proto::AppliedUndo;
use rqlite_db::command::Outline;
use rqlite_db::command::undone::Undone;

/// The oldest undos are forgotten beyond this size. It has room for about 300.
const BYTES_MAX: usize = 16 << 10;

/// The last undos of writes, the oldest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Undos(pub(crate) Arc<[AppliedUndo]>);

impl Undos {
    /// Records that the entry at `index` of `timeline` has done what `outline` says.
    pub(crate) fn note(&mut self, timeline: &str, index: u64, Outline { undone, is_complete, .. }: Outline) {
        if Undone::parse(&undone).is_none() {
            return;
        }
        let mut undos = self.0.to_vec();
        undos.push(AppliedUndo { index, undone, is_complete, timeline: timeline.into() });
        while undos.len() > 1 && undos.iter().map(Message::encoded_len).sum::<usize>() > BYTES_MAX {
            undos.remove(0);
        }
        self.0 = undos.into();
    }

    /// Returns the undo that has dealt with all of `writes`, wholly or in part, unless it has itself been undone.
    pub fn of(&self, writes: &Undone) -> Option<&AppliedUndo> {
        let writes = self.in_own_log(writes.clone());
        let mut later: Vec<Undone> = Vec::new();
        for undo in self.0.iter().rev() {
            let own = Undone::entry(undo.index);
            if !later.iter().any(|later| later.writes.covers(&own.writes)) {
                let undone = self.in_own_log(Undone::parse(&undo.undone)?);
                if undone.covers(&writes) {
                    return Some(undo);
                }
                later.push(undone);
            }
        }
        None
    }

    /// Drops the name of a timeline that this log has had. Clients name a write with it once that timeline has ended.
    fn in_own_log(&self, mut undone: Undone) -> Undone {
        undone.writes.timeline.take_if(|name| self.0.iter().any(|undo| undo.timeline == *name));
        undone
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undo_counts_until_it_is_undone_whatever_its_timeline_is_called() {
        let mut undos = Undos::default();
        let outline = |write: &str| Outline { undone: format!("write={write}"), ..Outline::default() };
        let found = |undos: &Undos, write| undos.of(&Undone::parse(&outline(write).undone)?).map(|undo| undo.index);
        undos.note("a", 9, outline("4..6"));
        assert_eq!(["5", "a/5", "b/5", "7"].map(|write| found(&undos, write)), [Some(9), Some(9), None, None]);
        undos.note("c", 12, outline("a/9"));
        assert_eq!(["5", "9"].map(|write| found(&undos, write)), [None, Some(12)]);
        (100..5_000).for_each(|index| undos.note("c", index, outline("20")));
        assert!((300..1_500).contains(&undos.0.len()), "{}", undos.0.len());
    }
}

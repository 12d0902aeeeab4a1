//! The *ledger* of the object store: every write, removal, stale answer and injected loss, in order. The backups are
//! judged by pure functions of it. None of them asks the server what the object store has.
//!
//! - [`content`] reads the objects, and [`timeline`] works out which recovery points they make up.
//! - [`policy`] says which of these the manual promises.

pub mod content;
pub mod policy;
pub mod timeline;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::operations::Index;
use content::Content;

/// What has happened to an object.
#[derive(Clone, Debug)]
pub enum Fact {
    Written(Content),
    /// A node has removed it.
    Removed,
    /// A node was told of the version before the last.
    Stale,
    Lost(Loss),
}

/// What the simulation has done to an object, the mildest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// A bit is flipped, which may be one that no reader needs.
    Damaged,
    Cold,
    Removed,
}

#[derive(Clone, Debug)]
pub struct Record {
    /// In the time since the start of the run, as are all times of the ledger that don't end in `_ms`.
    pub at: Duration,
    pub name: String,
    pub fact: Fact,
}

#[derive(Default)]
pub struct Ledger {
    records: Vec<Record>,
    /// When the bucket was at its quota.
    pub full: Option<Range<Duration>>,
    /// When listings have lagged behind. The last interval ends at [`Duration::MAX`] while they do.
    lags: Vec<Range<Duration>>,
}

/// What the ledger says about an object that was written at some time.
pub struct Object<'a> {
    pub first: Version<'a>,
    pub last: Version<'a>,
    /// When a node has removed the last version, and what the simulation has done to it.
    pub removed: Option<Duration>,
    pub loss: Option<Loss>,
}

#[derive(Clone, Copy)]
pub struct Version<'a> {
    pub written: Duration,
    pub content: &'a Content,
}

impl Ledger {
    pub fn note(&mut self, at: Duration, name: &str, fact: Fact) {
        self.records.push(Record { at, name: name.into(), fact });
    }

    /// Notes whether listings lag from `now` on.
    pub fn note_lag(&mut self, now: Duration, is_lagging: bool) {
        self.lags.iter_mut().for_each(|lag| lag.end = lag.end.min(now));
        self.lags.extend(is_lagging.then_some(now..Duration::MAX));
    }

    /// Whether listings have lagged at some time in the `interval`.
    pub fn has_lagged(&self, interval: Range<Duration>) -> bool {
        self.lags.iter().any(|lag| lag.start <= interval.end && interval.start <= lag.end)
    }

    pub fn records(&self) -> &[Record] {
        &self.records
    }

    pub fn losses(&self) -> impl Iterator<Item = &Record> {
        self.records.iter().filter(|record| matches!(record.fact, Fact::Lost(_)))
    }

    /// Returns all objects that were ever written, by their names.
    pub fn objects(&self) -> BTreeMap<&str, Object<'_>> {
        let mut objects: BTreeMap<&str, Object<'_>> = BTreeMap::new();
        for Record { at, name, fact } in &self.records {
            match (fact, objects.get_mut(name.as_str())) {
                (Fact::Written(content), before) => {
                    let last = Version { written: *at, content };
                    let first = before.map_or(last, |before| before.first);
                    objects.insert(name.as_str(), Object { first, last, removed: None, loss: None });
                }
                (Fact::Removed, Some(object)) => object.removed = Some(*at),
                (Fact::Lost(loss), Some(object)) => object.loss = object.loss.max(Some(*loss)),
                _ => {}
            }
        }
        objects
    }

    /// Whether the timeline with this `name` has ever got a base backup or a segment with the entry at `index`.
    pub fn has_received(&self, name: &str, index: Index) -> bool {
        self.records.iter().rev().any(|record| {
            let has_index = match &record.fact {
                Fact::Written(Content::Root(root)) => root.index == index,
                Fact::Written(Content::Segment(entries)) => entries.iter().any(|entry| entry.index == index),
                _ => false,
            };
            has_index && content::directory(&record.name).ends_with(name)
        })
    }

    /// Whether a node has removed the root of a base backup from `time` on. A restore that has found that root in a
    /// listing may fail.
    pub fn has_removed_a_root_since(&self, time: Duration) -> bool {
        let mut recent = self.records.iter().filter(|record| record.at >= time);
        recent.any(|record| matches!(record.fact, Fact::Removed) && content::shelf(&record.name).is_some())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::content::{Entry, Root};
    use super::*;

    /// Returns the ledger of a `story`, which has an event in each second. An entry's time in milliseconds is ten times
    /// its index.
    ///
    /// | word | event |
    /// |---|---|
    /// | `b10`, `k10` | a root at index 10 in `base/` or `kept/`, after the object `p10` with its pages |
    /// | `s11-15`, `l11-15` | a segment; `l` if its first entry is a load that needs its base backup |
    /// | `-b10` | a node removes that object |
    /// | `!s11`, `~s11` | the simulation removes it, or damages it |
    /// | `@u` | the following objects belong to the timeline `u`, and not to `t` |
    pub(super) fn ledger(story: &str) -> Ledger {
        let mut ledger = Ledger::default();
        let mut timeline = "t";
        for (second, word) in (0..).zip(story.split_whitespace()) {
            let name = |object: &str| {
                let (kind, index) = object.split('-').next().unwrap().split_at(1);
                match kind {
                    "b" => format!("h/c/{timeline}/base/{index}.root.gz"),
                    "k" => format!("h/c/{timeline}/kept/{index}.root.gz"),
                    "p" => format!("h/c/{timeline}/pages/{index}"),
                    _ => format!("h/c/{timeline}/log/{index}.gz"),
                }
            };
            let at = Duration::from_secs(second);
            let (kind, rest) = word.split_at(1);
            match kind {
                "@" => timeline = rest,
                "-" => ledger.note(at, &name(rest), Fact::Removed),
                "!" => ledger.note(at, &name(rest), Fact::Lost(Loss::Removed)),
                "~" => ledger.note(at, &name(rest), Fact::Lost(Loss::Damaged)),
                "b" | "k" => {
                    let index: u64 = rest.parse().unwrap();
                    let pages = name(&format!("p{index}"));
                    ledger.note(at, &pages, Fact::Written(Content::Other));
                    let root = Root { index, time_ms: 10 * index, needs: vec![pages], ..Root::default() };
                    ledger.note(at, &name(word), Fact::Written(Content::Root(Arc::new(root))));
                }
                _ => {
                    let (first, last) = rest.split_once('-').unwrap();
                    let [first, last] = [first, last].map(|index| index.parse::<u64>().unwrap());
                    let entry =
                        |index| Entry { index, time_ms: Some(10 * index), needs_base: kind == "l" && index == first };
                    ledger.note(at, &name(word), Fact::Written(Content::Segment((first..=last).map(entry).collect())));
                }
            }
        }
        ledger
    }

    #[test]
    fn only_the_removal_of_a_root_disturbs_a_restore() {
        for (story, since, is_removed) in [("b1 -b1", 1, true), ("b1 -b1", 2, false), ("s1-2 -s1 b3 !b3", 0, false)] {
            assert_eq!(ledger(story).has_removed_a_root_since(Duration::from_secs(since)), is_removed, "{story}");
        }
    }
}

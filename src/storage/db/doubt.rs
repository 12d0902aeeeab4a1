//! Signs that a node's database file is damaged. Whoever meets one notes it here, and `store/damage` finds out whether it is true
//! (`docs/design/attestation.md`).

use std::time::Duration;

use rusqlite::ffi;
use tokio::sync::watch;
use tokio::time::Instant;

use super::SqlError;
use super::state::proto;

/// How much a sign says. `db.state` stores its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Weight {
    /// It also happens in a sound file, such as the complaint of a search index whose table was changed.
    Hint,
    /// Another program may have written to the file.
    Changed,
    /// SQLite could not use a page.
    Damage,
    /// A page isn't what this node has written, even if SQLite can use it.
    Proof,
}

/// A reason to doubt the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sign {
    pub weight: Weight,
    /// What has happened, for operators.
    pub text: String,
}

impl Sign {
    pub fn new(weight: Weight, text: impl Into<String>) -> Self {
        Self { weight, text: text.into() }
    }

    /// Returns what the error of a statement says about the file, if anything.
    pub fn of(error: &SqlError) -> Option<Self> {
        let failed = || Self::new(Weight::Damage, format!("a statement failed with {:?}", error.message));
        match (error.code, error.primary()) {
            // Its text may name a row, and the sign should be the same each time.
            (ffi::SQLITE_CORRUPT_VTAB, _) => Some(Self::new(Weight::Hint, "a virtual table found its data malformed")),
            (ffi::SQLITE_IOERR_CORRUPTFS, _) | (_, ffi::SQLITE_CORRUPT | ffi::SQLITE_NOTADB) => Some(failed()),
            _ => None,
        }
    }
}

impl From<&Sign> for proto::Sign {
    fn from(sign: &Sign) -> Self {
        Self { weight: sign.weight as u32, text: sign.text.clone() }
    }
}

impl From<&proto::Sign> for Sign {
    fn from(sign: &proto::Sign) -> Self {
        let weight = [Weight::Hint, Weight::Changed, Weight::Damage].get(sign.weight as usize).copied();
        Self::new(weight.unwrap_or(Weight::Proof), &sign.text)
    }
}

/// The weightiest sign since the file was last found sound, or replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt {
    pub sign: Sign,
    /// Set once it is clear that the damage is real, and that no other node can mend it.
    pub finding: Option<Finding>,
}

/// Damage that an operator has to mend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub text: String,
    /// Whether pages are destroyed. Otherwise the file is in order, but an index disagrees with its table, for example.
    pub is_grave: bool,
}

impl Doubt {
    /// Whether the file must be taken for damaged.
    pub fn is_grave(&self) -> bool {
        self.finding.as_ref().map_or(self.sign.weight >= Weight::Damage, |finding| finding.is_grave)
    }

    /// Whether another node should answer instead of this one, until the doubt is settled.
    pub fn prefers_others(&self) -> bool {
        self.finding.is_none() && self.sign.weight >= Weight::Changed
    }
}

/// A sign that proved wrong is ignored for this long. The time doubles whenever it proves wrong again, so a client can't keep the
/// nodes comparing.
const IGNORED_MIN: Duration = Duration::from_secs(600);
const IGNORED_MAX: Duration = Duration::from_secs(24 * 3600);

/// The doubt about one node's file.
#[derive(Default)]
pub struct Doubts(watch::Sender<State>);

#[derive(Default)]
struct State {
    doubt: Option<Doubt>,
    /// For each weight: when a sign last proved wrong, and for how long others are ignored then.
    ignored: [Option<(Instant, Duration)>; 4],
}

impl Doubts {
    pub fn get(&self) -> Option<Doubt> {
        self.0.borrow().doubt.clone()
    }

    /// Whether there is a doubt for which `holds` is true.
    pub fn is(&self, holds: impl FnOnce(&Doubt) -> bool) -> bool {
        self.0.borrow().doubt.as_ref().is_some_and(holds)
    }

    /// Notes a sign, unless one of the same or more weight is known.
    pub fn note(&self, sign: Sign) {
        self.0.send_if_modified(|state| {
            let is_ignored = state.ignored[sign.weight as usize].is_some_and(|(since, time)| since.elapsed() < time);
            let is_news = !is_ignored && state.doubt.as_ref().is_none_or(|known| known.sign.weight < sign.weight);
            if is_news {
                state.doubt = Some(Doubt { sign, finding: None });
            }
            is_news
        });
    }

    /// Records what a check has found about `sign`. `None`: the file is sound.
    pub fn settle(&self, sign: &Sign, finding: Option<Finding>) {
        self.0.send_modify(|state| {
            let Some(doubt) = state.doubt.take_if(|doubt| doubt.sign == *sign) else { return };
            if finding.is_some() {
                state.doubt = Some(Doubt { finding, ..doubt });
            } else if doubt.finding.is_none() && sign.weight != Weight::Changed {
                let ignored = &mut state.ignored[sign.weight as usize];
                *ignored = Some((Instant::now(), ignored.map_or(IGNORED_MIN, |(_, time)| IGNORED_MAX.min(time * 2))));
            }
        });
    }

    /// Forgets everything, because the node has another file.
    pub(super) fn clear(&self) {
        self.0.send_replace(State::default());
    }

    /// Waits until the sign is another one than `known`, and returns it.
    pub async fn other_than(&self, known: Option<&Sign>) -> Option<Sign> {
        let mut state = self.0.subscribe();
        let other = state.wait_for(|state| state.doubt.as_ref().map(|doubt| &doubt.sign) != known).await;
        other.expect("`self` has the sender").doubt.as_ref().map(|doubt| doubt.sign.clone())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn signs_that_prove_wrong_are_ignored_for_longer_and_longer() {
        let (doubts, hint) = (Doubts::default(), Sign::new(Weight::Hint, "hint"));
        for minutes in [10, 20, 40] {
            doubts.note(hint.clone());
            assert!(doubts.get().is_some());
            doubts.settle(&hint, None);
            advance(Duration::from_secs(minutes * 60 - 1)).await;
            doubts.note(hint.clone());
            assert_eq!(doubts.get(), None);
            advance(Duration::from_secs(1)).await;
        }
    }

    #[tokio::test]
    async fn the_weightiest_sign_counts() {
        let [hint, damage] = [Weight::Hint, Weight::Damage].map(|weight| Sign::new(weight, "text"));
        let doubts = Doubts::default();
        [&hint, &damage, &hint].into_iter().for_each(|sign| doubts.note(sign.clone()));
        // A check that began before the damage was seen says nothing about it.
        doubts.settle(&hint, None);
        assert_eq!(doubts.get(), Some(Doubt { sign: damage, finding: None }));
    }
}

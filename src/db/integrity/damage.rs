//! What a node knows about corruption in its database. Any thread that detects a bad page records it here, and
//! `src/store/upkeep/damage.rs` acts on it.

use tokio::sync::watch;

/// Evidence that the database's files aren't what this node has written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// What was found, for operators and clients. It names files as they are called in the data directory.
    pub text: String,
    /// The number of the damaged page in the main file. `None`: the damage is elsewhere, for example in the WAL.
    pub page: Option<u32>,
}

impl Damage {
    pub(crate) fn in_main_file(generation: u64, page: u32) -> Self {
        Self { text: format!("page {page} of db/{generation}.sqlite fails its checksum"), page: Some(page) }
    }

    /// `what` says what is wrong with the WAL.
    pub(crate) fn in_wal(generation: u64, what: &str) -> Self {
        Self { text: format!("db/{generation}.sqlite-wal is damaged: {what}"), page: None }
    }
}

/// The first damage that was found in the current generation of the database. Clones share it.
#[derive(Clone, Default)]
pub struct DamageReport(watch::Sender<State>);

#[derive(Default)]
struct State {
    generation: u64,
    damage: Option<Damage>,
}

impl DamageReport {
    pub fn get(&self) -> Option<Damage> {
        self.0.borrow().damage.clone()
    }

    pub fn is_damaged(&self) -> bool {
        self.0.borrow().damage.is_some()
    }

    /// Waits until the recorded damage differs from `known`, and returns the new value.
    pub async fn other_than(&self, known: Option<&Damage>) -> Option<Damage> {
        let mut state = self.0.subscribe();
        let other = state.wait_for(|state| state.damage.as_ref() != known).await;
        other.expect("`self` has the sender").damage.clone()
    }

    pub(crate) fn of(&self, generation: u64) -> Option<Damage> {
        let state = self.0.borrow();
        state.damage.clone().filter(|_| state.generation == generation)
    }

    /// Records `damage`, unless other damage is already known. Damage in an earlier generation is ignored: reads may
    /// still be running in a file that was replaced, but that file no longer matters.
    pub(crate) fn note(&self, generation: u64, damage: Damage) {
        self.0.send_if_modified(|state| {
            let is_news = state.generation == generation && state.damage.is_none();
            if is_news {
                state.damage = Some(damage);
            }
            is_news
        });
    }

    /// Clears the report, and makes `generation` the current generation.
    pub(crate) fn reset(&self, generation: u64) {
        self.0.send_replace(State { generation, damage: None });
    }
}

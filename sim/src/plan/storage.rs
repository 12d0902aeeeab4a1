//! The options of the object store for automatic backups.

use crate::random::Random;

/// Options of the store, as the seed decides them.
#[derive(Clone, Copy, Debug)]
pub struct Storage {
    pub interval_ms: u64,
    pub is_compressed: bool,
    pub is_vacuumed: bool,
    /// Whether the store supports conditional writes.
    pub is_conditional: bool,
    /// Upload interval of the log archive. `None`: PITR is off.
    pub archive_ms: Option<u64>,
    /// Retention period of the log archive. `None`: forever.
    pub keep_ms: Option<u64>,
    /// Time between two base backups, and the age at which their objects are renewed. `None`: the defaults.
    pub base_ms: Option<u64>,
    pub renew_ms: Option<u64>,
    /// Number of objects of pages that somebody removes or damages.
    pub losses: u64,
    /// How many of a thousand requests are refused. The next four fields count those that are done although the answer
    /// is lost, answered with an old object, cut short, and not answered at all.
    pub refused: u64,
    pub lost: u64,
    pub stale: u64,
    pub cut: u64,
    pub unanswered: u64,
}

impl Storage {
    pub fn draw(mut random: Random) -> Option<Self> {
        let mut archive = random.fork("history");
        let mut rarely = |most: u64| if random.chance(1, 2) { random.between(1, most) } else { 0 };
        let (refused, lost, stale, cut, unanswered) = (rarely(200), rarely(100), rarely(100), rarely(100), rarely(20));
        random.chance(9, 10).then(|| Self {
            interval_ms: random.between(200, 2_000),
            is_compressed: random.chance(2, 3),
            is_vacuumed: random.chance(1, 4),
            is_conditional: random.chance(3, 4),
            archive_ms: archive.chance(1, 2).then(|| archive.between(200, 2_000)),
            keep_ms: archive.chance(1, 2).then(|| archive.between(2_000, 20_000)),
            base_ms: archive.chance(2, 3).then(|| archive.between(500, 8_000)),
            renew_ms: archive.chance(1, 4).then(|| archive.between(5_000, 30_000)),
            losses: if archive.chance(1, 4) { archive.between(1, 4) } else { 0 },
            refused,
            lost,
            stale,
            cut,
            unanswered,
        })
    }
}

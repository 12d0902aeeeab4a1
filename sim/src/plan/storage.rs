//! The options of the object store for automatic backups.

use crate::random::Random;

/// The backup settings and the behaviour of the object store, as the seed decides them.
#[derive(Clone, Copy, Debug)]
pub struct Storage {
    /// Time between two full backups. 0 stands for the recommended settings, which set no interval and leave the other
    /// times at their defaults.
    pub interval_ms: u64,
    /// Whether each backup gets its own timestamped object. The last two of these objects are kept.
    pub is_timestamped: bool,
    pub is_encrypted: bool,
    /// What a successor restores after a disaster: `latest`, `backup`, or a recovery point. `point` is a placeholder
    /// for the last recovery point that a leader reported as archived.
    pub at: &'static str,
    pub adopts: bool,
    /// Whether the object store refuses an `If-Match` with quotes, as Ceph does.
    pub refuses_quotes: bool,
    /// Whether the object store may refuse all requests for a while.
    pub has_outages: bool,
    /// Whether it leaves the requests unanswered during that time, instead of refusing them.
    pub hangs: bool,
    pub is_compressed: bool,
    pub is_vacuumed: bool,
    /// Whether the object store supports conditional writes.
    pub is_conditional: bool,
    /// Upload interval of the log archive. `None`: PITR is off.
    pub archive_ms: Option<u64>,
    /// Retention period of the log archive. `None`: forever.
    pub keep_ms: Option<u64>,
    /// Time between two base backups, and the age at which their objects are renewed. `None`: the defaults.
    pub base_ms: Option<u64>,
    pub renew_ms: Option<u64>,
    /// Number of objects of the log archive that somebody removes, damages or moves to cold storage.
    pub losses: u64,
    /// How far listings lag behind the writes. `cut_after` is the number of names after which a listing is truncated.
    pub lag_ms: u64,
    pub cut_after: Option<usize>,
    /// Whether the object store sometimes answers several requests in a row with 403.
    pub has_bursts: bool,
    /// Whether the bucket reaches its quota for a while.
    pub fills_up: bool,
    /// How many of a thousand requests are refused. The next four fields are also per thousand requests: `lost`
    /// requests are carried out but their response is lost, `stale` ones get an old version of the object, `cut` ones
    /// get a truncated body, and `unanswered` ones get no response at all.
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
        let refused = rarely(200);
        let lost = rarely(100);
        let stale = rarely(100);
        let cut = rarely(100);
        let unanswered = rarely(20);
        let mut more = archive.fork("settings");
        let mut traits = archive.fork("traits");
        let drawn = random.chance(9, 10).then(|| Self {
            is_timestamped: more.chance(1, 3),
            is_encrypted: more.chance(1, 3),
            at: more.one_of(["latest", "latest", "backup", "point"]),
            adopts: more.chance(1, 4),
            has_outages: true,
            hangs: archive.fork("hangs").chance(1, 3),
            refuses_quotes: more.chance(1, 5),
            interval_ms: random.between(200, 2_000),
            is_compressed: random.chance(2, 3),
            is_vacuumed: random.chance(1, 4),
            is_conditional: random.chance(3, 4),
            archive_ms: archive.chance(1, 2).then(|| archive.between(200, 2_000)),
            keep_ms: archive.chance(1, 2).then(|| archive.between(2_000, 20_000)),
            base_ms: archive.chance(2, 3).then(|| archive.between(500, 8_000)),
            renew_ms: archive.chance(1, 4).then(|| archive.between(5_000, 30_000)),
            losses: if archive.chance(1, 2) { archive.between(1, 4) } else { 0 },
            lag_ms: if traits.chance(1, 3) { traits.between(500, 3_000) } else { 0 },
            cut_after: traits.chance(1, 3).then(|| traits.between(5, 50) as usize),
            has_bursts: traits.chance(1, 3),
            fills_up: traits.chance(1, 4),
            refused,
            lost,
            stale,
            cut,
            unanswered,
        })?;
        let recommended = Self {
            interval_ms: 0,
            is_compressed: true,
            is_vacuumed: false,
            archive_ms: Some(10_000),
            keep_ms: Some(7 * 24 * 3_600_000),
            base_ms: None,
            renew_ms: None,
            ..drawn
        };
        Some(if more.chance(1, 4) { recommended } else { drawn })
    }
}

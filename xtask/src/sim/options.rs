//! The arguments of `cargo xtask sim`. An argument that would have no effect is refused rather than ignored.

use std::num::NonZeroU32;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};

use crate::mutants::mutant;
use crate::report::SWEEP_MIN;
use crate::step::ROOT;

/// Ways in which an operation can fail: values for `--error` of the simulation.
pub const ERRORS: [&str; 3] = ["power", "io", "space"];

/// The promises that the design is built on, each with a planted bug that breaks it.
pub const PROMISES: [(&str, u32); 4] = [
    ("backups are isolated", 15),
    ("followers forward or redirect", 29),
    ("a restore overwrites", 90),
    ("an unchanged database isn't uploaded again", 28),
];

/// From this time limit on, a sweep [is long](Options::is_long).
const LONG_TIME: Duration = Duration::from_secs(15 * 60);

/// Only one argument of each of these lists may be given.
const EXCLUSIVE: [&[&str]; 5] = [
    &["--seed", "--seeds", "--count", "--promises", "--every-operation"],
    &["--record", "--seed", "--seeds", "--promises", "--every-operation"],
    &["--minutes", "--seed", "--promises"],
    &["--report", "--promises", "--every-operation"],
    &["--twice", "--every-operation"],
];

pub struct Options {
    pub variation: Variation,
    /// The numbers of the runs.
    pub seeds: Range<u64>,
    /// No run starts after this time.
    pub time: Option<Duration>,
    /// Where to write the report (`--report`). Without it, a sweep with a time limit writes to `target/sim/report.md`,
    /// and other sweeps write none.
    pub report: Option<PathBuf>,
    pub is_twice: bool,
    /// Whether to note the seeds and the number of failures in `.ci/passed` (`--record`).
    pub is_recorded: bool,
}

/// What changes from one run to the next.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Variation {
    Seeds,
    /// The seed, taken from this list. The first four seeds find the planted bugs of [`PROMISES`].
    Promises([u64; 8]),
    /// Which disk operation fails. All runs use the seed given here.
    Operations(u64),
}

impl Variation {
    /// Returns the seed and the other arguments of the run with this number.
    pub fn arguments(self, number: u64) -> (u64, Vec<String>) {
        match self {
            Self::Seeds => (number, Vec::new()),
            Self::Promises(seeds) => (seeds[number as usize], Vec::new()),
            Self::Operations(seed) => {
                let nth = (number / ERRORS.len() as u64).to_string();
                let error = ERRORS[number as usize % ERRORS.len()].to_string();
                (seed, vec!["--fail-at".to_string(), nth, "--error".to_string(), error])
            }
        }
    }
}

pub fn parse(arguments: &[String]) -> anyhow::Result<Options> {
    let mut options = Options {
        variation: Variation::Seeds,
        seeds: 0..0,
        time: None,
        report: None,
        is_twice: false,
        is_recorded: false,
    };
    let mut rest = arguments.iter().map(String::as_str);
    let mut given = Vec::new();
    while let Some(argument) = rest.next() {
        let lists = EXCLUSIVE.iter().filter(|list| list.contains(&argument));
        if let Some(other) = lists.flat_map(|list| *list).find(|other| given.contains(*other)) {
            bail!("{argument} can't be used with {}{other}", if *other == argument { "another " } else { "" });
        }
        given.push(argument);
        options.take(argument, &mut rest).with_context(|| argument.to_string())?;
    }
    if options.variation == Variation::Seeds && options.seeds.is_empty() {
        options.seeds = new_seeds(if options.time.is_some() { u64::MAX } else { SWEEP_MIN })?;
    }
    ensure!(options.seeds.end < u64::MAX || options.time.is_some(), "--seeds A.. needs --minutes M");
    Ok(options)
}

impl Options {
    /// Whether the runs take so long that an optimised build of the simulation saves more time than it costs.
    pub fn is_long(&self) -> bool {
        self.seeds.end - self.seeds.start >= SWEEP_MIN && self.time.is_none_or(|time| time >= LONG_TIME)
    }

    fn take<'a>(&mut self, argument: &str, rest: &mut impl Iterator<Item = &'a str>) -> anyhow::Result<()> {
        let mut value = || rest.next().context("it needs a value");
        match argument {
            "--twice" => self.is_twice = true,
            "--record" => self.is_recorded = true,
            "--count" => {
                self.seeds =
                    new_seeds(value()?.parse::<NonZeroU32>().ok().context("it takes a number above 0")?.get().into())?
            }
            "--promises" => {
                self.variation = Variation::Promises(promising_seeds()?);
                self.seeds = 0..8;
            }
            "--seed" => {
                let seed: u64 = value()?.parse()?;
                self.seeds = seed..seed.checked_add(1).context("it is too large")?;
            }
            "--every-operation" => self.variation = Variation::Operations(value()?.parse()?),
            "--seeds" => {
                let (start, end) = value()?.split_once("..").context("it takes A..B")?;
                let seed = |digits: &str| digits.parse().context("it takes A..B");
                self.seeds = seed(start)?..if end.is_empty() { u64::MAX } else { seed(end)? };
                ensure!(!self.seeds.is_empty(), "there is no seed in {:?}, which doesn't include its end", self.seeds);
            }
            "--minutes" => {
                let time = Duration::try_from_secs_f64(value()?.parse::<f64>()? * 60.0).ok();
                self.time = Some(time.filter(|time| !time.is_zero()).context("it takes a number above 0")?);
            }
            "--report" => self.report = Some(value()?.into()),
            "--without" | "--luck" | "--trace" | "--scenario" => bail!("only target/debug/sim has this argument"),
            _ => bail!("unknown argument"),
        }
        Ok(())
    }
}

/// Returns `count` seeds that no earlier sweep has run. The first one is the current time in milliseconds, and a sweep
/// runs far fewer than one seed per millisecond.
fn new_seeds(count: u64) -> anyhow::Result<Range<u64>> {
    let first = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64;
    Ok(first..first.saturating_add(count))
}

/// Returns eight seeds: those noted in the patches of [`PROMISES`], followed by the lowest other seeds.
fn promising_seeds() -> anyhow::Result<[u64; 8]> {
    let mutants = mutant::read(Path::new(ROOT))?;
    let seed = |(_, bug): &(&str, u32)| {
        let seed = mutants.iter().find(|mutant| mutant.number == *bug).map(|mutant| mutant.seed);
        seed.with_context(|| format!("there is no planted bug {bug}"))
    };
    let named: Vec<u64> = PROMISES.iter().map(seed).collect::<anyhow::Result<_>>()?;
    let mut seeds = named.iter().copied().chain((0..).filter(|seed| !named.contains(seed)));
    Ok(std::array::from_fn(|_| seeds.next().expect("there are enough numbers")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Options, String> {
        parse(&line.split(' ').map(String::from).collect::<Vec<_>>()).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_sweep_takes_new_seeds_unless_it_is_given_some() {
        let now = new_seeds(1).unwrap().start;
        let [usual, counted, timed] = ["--record", "--count 7", "--minutes 1"].map(|line| parsed(line).unwrap().seeds);
        assert!(usual.start >= now && counted.start >= now && timed.start >= now);
        assert_eq!((usual.count(), counted.count(), timed.end), (500, 7, u64::MAX));
        assert_eq!(parsed("--seeds 0..10").unwrap().seeds, 0..10);
    }

    #[test]
    fn only_long_sweeps_wait_for_an_optimised_build() {
        let is_long = |line: &str| parsed(line).unwrap().is_long();
        assert!(["--record", "--count 3000", "--seeds 0..500", "--minutes 18"].into_iter().all(is_long));
        assert!(!["--seeds 0..10", "--seed 1", "--promises", "--minutes 2"].into_iter().any(is_long));
    }

    #[test]
    fn an_argument_without_an_effect_is_refused() {
        for (line, why) in [
            ("--seed 1 --seed 2", "--seed can't be used with another --seed"),
            ("--seed 1 --seeds 2..3", "--seeds can't be used with --seed"),
            ("--promises --seed 1", "--seed can't be used with --promises"),
            ("--every-operation 1 --twice", "--twice can't be used with --every-operation"),
            ("--seeds 1..9 --count 3", "--count can't be used with --seeds"),
            ("--seeds 1..9 --record", "--record can't be used with --seeds"),
            ("--count 0", "--count: it takes a number above 0"),
            ("--minutes 0", "--minutes: it takes a number above 0"),
            ("--minutes nan", "--minutes: it takes a number above 0"),
            ("--seeds 5..5", "--seeds: there is no seed in 5..5, which doesn't include its end"),
            ("--seed x", "--seed: invalid digit found in string"),
        ] {
            assert_eq!(parsed(line).err().as_deref(), Some(why));
        }
        assert_eq!(parsed("--seeds 3.. --minutes 1 --twice --report r").unwrap().seeds.start, 3);
        assert!(matches!(parsed("--promises").unwrap().variation, Variation::Promises(_)));
    }
}

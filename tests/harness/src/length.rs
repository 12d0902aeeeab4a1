//! How long the long tests run.

use std::env;
use std::time::{Duration, Instant};

/// Returns how long a test should run: the value of the variable `TEST_SECONDS`, or `usual` if that isn't set.
pub fn test_time(usual: Duration) -> Duration {
    let Ok(seconds) = env::var("TEST_SECONDS") else { return usual };
    Duration::from_secs(seconds.parse().unwrap_or_else(|error| panic!("TEST_SECONDS={seconds}: {error}")))
}

/// Yields round numbers from `first` on, until the [`test_time`] is over. At least `least` rounds are yielded, however
/// short the time is.
pub fn rounds(first: u64, least: u64, usual: Duration) -> impl Iterator<Item = u64> {
    let end = Instant::now() + test_time(usual);
    (first..).take_while(move |round| {
        let goes_on = *round < first + least || Instant::now() < end;
        if !goes_on {
            println!("ran the rounds {first}..{round}");
        }
        goes_on
    })
}

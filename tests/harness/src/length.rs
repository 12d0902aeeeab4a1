//! How long the long tests run.

use std::env;
use std::time::{Duration, Instant};

/// The time that the variable `TEST_SECONDS` gives to a test, or else `usual`.
pub fn test_time(usual: Duration) -> Duration {
    let Ok(seconds) = env::var("TEST_SECONDS") else { return usual };
    Duration::from_secs(seconds.parse().unwrap_or_else(|error| panic!("TEST_SECONDS={seconds}: {error}")))
}

/// Numbers the rounds of a test from `first`, until the [`test_time`] is over. However short that is, there are `least`
/// of them.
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

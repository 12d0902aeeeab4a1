//! Times in the query string.

use std::time::Duration;

use crate::error::Failure;
use rqlite_backup::archive::restore::RecoveryPoint;
use rqlite_base::go;

/// Parses an absolute time, or an age such as `10m`. `now` and the result are Unix times.
pub(crate) fn parse(name: &str, text: &str, now: Duration) -> Result<Duration, Failure> {
    if let Ok(ago) = go::Duration::parse(text)
        && let Some(ago) = ago.positive()
    {
        return Ok(now.saturating_sub(ago));
    }
    match text.parse() {
        Ok(RecoveryPoint::Time { timeline: None, time }) => Ok(time),
        _ => Err(Failure::invalid(format!(
            "{name} must be a time such as 2026-12-21T14:03:00Z, or how long ago it was, such as 10m"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_absolute_or_relative() {
        let error = "from must be a time such as 2026-12-21T14:03:00Z, or how long ago it was, such as 10m";
        check("1970-01-01T00:01:00Z", Ok(60));
        check("1970-01-01 00:01:00", Ok(60));
        check("10m", Ok(3000));
        check("2h", Ok(0));
        for wrong in ["", "10", "-5m", "0s", "noon", "line/17", "line/1970-01-01T00:01:00Z"] {
            check(wrong, Err(error.into()));
        }

        #[track_caller]
        fn check(text: &str, want: Result<u64, String>) {
            let parsed = parse("from", text, Duration::from_secs(3600));
            assert_eq!(parsed.map_err(|error| error.to_string()), want.map(Duration::from_secs), "{text}");
        }
    }
}

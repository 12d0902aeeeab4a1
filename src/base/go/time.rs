//! Prints times as Go's `time.Time` appears in JSON.

use crate::unix_time::UnixTime;

/// Go's zero time.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// Prints a time as RFC 3339, without trailing zeros in the fraction. `None` becomes Go's zero time.
pub fn rfc3339(time: Option<UnixTime>) -> String {
    let time =
        time.and_then(|at| chrono::DateTime::from_timestamp(at.as_secs() as i64, at.since_epoch().subsec_nanos()));
    time.map_or_else(|| ZERO_TIME.into(), |time| without_zone(time.naive_utc()) + "Z")
}

pub(super) fn without_zone(time: chrono::NaiveDateTime) -> String {
    time.format("%Y-%m-%dT%H:%M:%S%.9f").to_string().trim_end_matches('0').trim_end_matches('.').into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fractions_are_as_long_as_they_must_be() {
        check(Some(UnixTime::from_nanos(1_795_384_222_855_400_809)), "2026-11-22T21:50:22.855400809Z");
        check(Some(UnixTime::from_millis(1_795_384_220_500)), "2026-11-22T21:50:20.5Z");
        check(Some(UnixTime::from_secs(1_795_384_220)), "2026-11-22T21:50:20Z");
        check(None, "0001-01-01T00:00:00Z");

        #[track_caller]
        fn check(time: Option<UnixTime>, want: &str) {
            assert_eq!(rfc3339(time), want);
        }
    }
}

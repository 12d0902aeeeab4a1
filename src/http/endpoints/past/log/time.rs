//! Times in the query string.

use chrono::FixedOffset;

use crate::responses::error::Failure;
use rqlite_base::typed_time;
use rqlite_base::world::UnixTime;

/// Parses the time in the parameter `name`. A time that doesn't specify its own time zone is in `zone`. `now` and the
/// result are Unix times.
pub(crate) fn parse(name: &str, text: &str, now: UnixTime, zone: FixedOffset) -> Result<UnixTime, Failure> {
    let time = typed_time::parse(text, &now.to_date_time().with_timezone(&zone));
    let time =
        time.ok_or_else(|| Failure::invalid(format!("{name} must be a time such as {}", typed_time::EXAMPLES)))?;
    Ok(UnixTime::from_date_time(time).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_absolute_or_relative() {
        let error = &format!("from must be a time such as {}", typed_time::EXAMPLES);
        check("1970-01-01T00:01:00Z", Ok(60));
        check("1970-01-01 00:01:00", Ok(60));
        check("10m", Ok(3000));
        check("2h", Ok(0));
        for wrong in ["", "10", "-5m", "0s", "noon", "line/17", "line/1970-01-01T00:01:00Z"] {
            check(wrong, Err(error.into()));
        }

        #[track_caller]
        fn check(text: &str, want: Result<u64, String>) {
            let parsed = parse("from", text, UnixTime::from_secs(3600), FixedOffset::east_opt(0).unwrap());
            assert_eq!(parsed.map_err(|error| error.to_string()), want.map(UnixTime::from_secs), "{text}");
        }
    }
}

//! Parses recovery points as the user types them.

use chrono::{DateTime, SecondsFormat, TimeZone, Utc};

use crate::connection::query_string::escape;
use crate::error::Error;
use rqlite_base::{point_name, typed_time};

/// A recovery point that the user has chosen.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RecoveryPoint {
    /// The value of the parameter `at`: a time with its zone, `TIMELINE/INDEX`, or a name.
    pub(crate) value: String,
    /// What the prompt shows.
    pub(crate) label: String,
}

impl RecoveryPoint {
    /// Parses a time, `TIMELINE/INDEX` or a name. The default time zone is that of `now`.
    pub(crate) fn parse<Z: TimeZone<Offset: std::fmt::Display>>(
        text: &str,
        now: &DateTime<Z>,
    ) -> Result<RecoveryPoint, Error> {
        if text.contains('/') || point_name::is_valid(text) {
            return Ok(RecoveryPoint { value: text.into(), label: text.into() });
        }
        let time = typed_time::parse(text, now).ok_or_else(|| {
            Error::Usage(format!("{text} is not a recovery point; use what .log shows, or {}", typed_time::EXAMPLES))
        })?;
        if time > *now {
            return Err(Error::Usage(format!("{text} is in the future")));
        }
        let day = if time.date_naive() == now.date_naive() { "" } else { "%Y-%m-%d " };
        let format = if time.naive_local().format("%S%.f").to_string() == "00" { "%H:%M" } else { "%H:%M:%S" };
        let label = time.format(&format!("{day}{format}")).to_string();
        Ok(RecoveryPoint { value: time.with_timezone(&Utc).to_rfc3339_opts(SecondsFormat::AutoSi, true), label })
    }

    pub(crate) fn parameter(&self) -> String {
        format!("at={}", escape(&self.value))
    }
}

#[cfg(test)]
mod tests {
    use chrono::{FixedOffset, TimeDelta};

    use super::*;

    #[test]
    fn recovery_points_are_parsed() {
        check("14:02", "2026-12-22T13:02:00Z", "14:02");
        check("14:02:05", "2026-12-22T13:02:05Z", "14:02:05");
        check("23:50", "2026-12-21T22:50:00Z", "2026-12-21 23:50");
        check("10m", "2026-12-22T14:20:00.500Z", "15:20:00");
        check("2026-12-21 14:02", "2026-12-21T13:02:00Z", "2026-12-21 14:02");
        check("2026-12-22T14:02:05.25", "2026-12-22T13:02:05.250Z", "14:02:05");
        check("2026-12-22T14:02:05Z", "2026-12-22T14:02:05Z", "15:02:05");
        check("9f2c/120", "9f2c/120", "9f2c/120");
        check("2027-01-01 00:00", "2027-01-01 00:00 is in the future", "");
        check("25:00", &format!("25:00 is not a recovery point; use what .log shows, or {}", typed_time::EXAMPLES), "");

        #[track_caller]
        fn check(text: &str, value: &str, label: &str) {
            let zone = FixedOffset::east_opt(3600).unwrap();
            let now = zone.with_ymd_and_hms(2026, 12, 22, 15, 30, 0).unwrap() + TimeDelta::milliseconds(500);
            let parsed = RecoveryPoint::parse(text, &now);
            let shown = parsed.map_or_else(
                |error| (error.to_string(), String::new()),
                |recovery_point| (recovery_point.value, recovery_point.label),
            );
            assert_eq!(shown, (value.into(), label.into()), "{text}");
        }
    }
}

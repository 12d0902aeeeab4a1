//! Formats sizes for people to read, as go-humanize does.

/// Formats a size as `5 B`, `8.2 kB` or `119 kB`: units of 1000, and one decimal below ten.
///
/// Source: go-humanize `Bytes`.
pub fn friendly(bytes: u64) -> String {
    let mut size = bytes as f64;
    let mut units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"].into_iter();
    let mut unit = units.next().unwrap_or_default();
    while size >= 1000.0 {
        let Some(next) = units.next() else { break };
        size /= 1000.0;
        unit = next;
    }
    let size = (size * 10.0 + 0.5).floor() / 10.0;
    if bytes >= 10 && size < 10.0 { format!("{size:.1} {unit}") } else { format!("{size:.0} {unit}") }
}

#[cfg(test)]
mod tests {
    use super::friendly;

    #[test]
    fn sizes() {
        check(0, "0 B");
        check(5, "5 B");
        check(999, "999 B");
        check(1_000, "1.0 kB");
        check(8_192, "8.2 kB");
        check(32_768, "33 kB");
        check(90_967, "91 kB");
        check(67_108_864, "67 MB");

        #[track_caller]
        fn check(bytes: u64, want: &str) {
            assert_eq!(friendly(bytes), want);
        }
    }
}

//! Writes a text as a part of a query string.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b' ');

/// Escapes text for a query string.
///
/// Source: Go `url.QueryEscape`.
pub(crate) fn escape(text: &str) -> String {
    utf8_percent_encode(text, QUERY).to_string().replace(' ', "+")
}

#[cfg(test)]
mod tests {
    use super::escape;

    #[test]
    fn queries_are_escaped_as_go_does() {
        check("a b,c", "a+b%2Cc");
        check(r#"type="table""#, "type%3D%22table%22");
        check("-_.~+é", "-_.~%2B%C3%A9");

        #[track_caller]
        fn check(text: &str, want: &str) {
            assert_eq!(escape(text), want);
        }
    }
}

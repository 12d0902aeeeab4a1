//! Parses and checks the query string. As in rqlite, this comes before the path and the method are checked.

use rqlite_base::go;

/// Unescaped names and values, in the order of the URL.
#[derive(Clone, Debug)]
pub struct QueryString {
    /// All names and values, concatenated without separators.
    text: String,
    /// Three offsets in `text` for each pair: the start of the name, the start of the value, and the end of the value.
    pairs: Vec<[usize; 3]>,
    /// The [`length_bit`] of each name. A request is asked for dozens of parameters, and lacks nearly all of them.
    lengths: u64,
}

/// Why a query string is refused. The client gets a plain 400 with this text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("invalid URL escape {}", go::quote(.0))]
    Escape(String),
    #[error("invalid semicolon separator in query")]
    Semicolon,
    #[error("freshness_strict requires freshness")]
    StrictWithoutFreshness,
    #[error("{0} is not a valid duration")]
    Duration(&'static str),
    #[error("{0} is not a valid integer")]
    Integer(&'static str),
    #[error("query parameter not set")]
    EmptyQuery,
}

impl QueryString {
    /// Parses the part of a URL after the `?`.
    ///
    /// Errors: the first that applies, in the order of [`Error`]'s variants, except that a semicolon is reported first.
    /// Source: rqlite `http/query_params.go` `NewQueryParams`, Go `net/url.ParseQuery`; v10, df4edc42.
    pub fn parse(text: &str) -> Result<Self, Error> {
        if memchr::memchr(b';', text.as_bytes()).is_some() {
            return Err(Error::Semicolon);
        }
        let mut rest = text.as_bytes();
        let mut bytes = Vec::with_capacity(text.len());
        let mut pairs = Vec::new();
        while !rest.is_empty() {
            let start = bytes.len();
            let has_value = unescape(&mut rest, b'=', &mut bytes)?;
            let middle = bytes.len();
            if has_value {
                unescape(&mut rest, b'&', &mut bytes)?;
            }
            if has_value || middle > start {
                pairs.push([start, middle, bytes.len()]);
            }
        }
        let lengths = pairs.iter().fold(0, |bits, [start, middle, _]| bits | length_bit(middle - start));
        let query = Self { text: String::from_utf8(bytes).expect("each part is UTF-8"), pairs, lengths };
        if query.has("freshness_strict") && !query.has("freshness") {
            return Err(Error::StrictWithoutFreshness);
        }
        for name in ["timeout", "freshness", "db_timeout", "linearizable_timeout"] {
            query.get(name).map(go::Duration::parse).transpose().map_err(|_| Error::Duration(name))?;
        }
        for name in ["retries", "trailing_logs", "limit"] {
            query.get(name).map(str::parse::<i64>).transpose().map_err(|_| Error::Integer(name))?;
        }
        if query.get("q") == Some("") { Err(Error::EmptyQuery) } else { Ok(query) }
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs.iter().map(|&[start, middle, end]| (&self.text[start..middle], &self.text[middle..end]))
    }

    /// Returns the first value of a parameter.
    #[inline]
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        if self.lengths & length_bit(name.len()) == 0 { None } else { self.find(name) }
    }

    #[inline(never)]
    fn find(&self, name: &str) -> Option<&str> {
        let is_named =
            |&&[start, middle, _]: &&[usize; 3]| middle - start == name.len() && self.text[start..middle] == *name;
        self.pairs.iter().find(is_named).map(|&[_, middle, end]| &self.text[middle..end])
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }
}

fn length_bit(length: usize) -> u64 {
    1 << (length % 64)
}

/// Moves a name or a value from `rest` to `output`, and decodes percent escapes and `+`. Bytes that aren't valid UTF-8
/// become U+FFFD. The name or value ends at the next `&` or at the byte `end`. Returns whether it ended at `end`.
fn unescape(rest: &mut &[u8], end: u8, output: &mut Vec<u8>) -> Result<bool, Error> {
    let digit = |digit: &u8| char::from(*digit).to_digit(16).map(|value| value as u8);
    let length = memchr::memchr2(b'&', end, rest).unwrap_or(rest.len());
    let (mut part, after) = rest.split_at(length);
    *rest = after.get(1..).unwrap_or_default();
    let start = output.len();
    while let [byte, after @ ..] = part {
        let (byte, after) = match (byte, after) {
            (b'+', _) => (b' ', after),
            (b'%', [high, low, after @ ..]) if let Some((high, low)) = digit(high).zip(digit(low)) => {
                (high << 4 | low, after)
            }
            (b'%', _) => return Err(Error::Escape(String::from_utf8_lossy(&part[..part.len().min(3)]).into_owned())),
            _ => (*byte, after),
        };
        output.push(byte);
        part = after;
    }
    if !output[start..].is_ascii() {
        let unescaped = output.split_off(start);
        output.extend_from_slice(String::from_utf8_lossy(&unescaped).as_bytes());
    }
    Ok(after.first() == Some(&end))
}

#[cfg(test)]
mod tests {
    use super::QueryString;

    #[test]
    fn names_and_values_are_unescaped_one_by_one() {
        let query = QueryString::parse("&a&=&b=1=2&%63=%26+%3D&&d=%C3&%A9=%c3%a9&").unwrap();
        let want = [("a", ""), ("", ""), ("b", "1=2"), ("c", "& ="), ("d", "\u{fffd}"), ("\u{fffd}", "é")];
        assert_eq!(query.pairs().collect::<Vec<_>>(), want);
    }

    #[test]
    fn errors_are_reported_in_rqlites_order() {
        check("q=%zz", r#"invalid URL escape "%zz""#);
        check("q=%4", r#"invalid URL escape "%4""#);
        check("a%", r#"invalid URL escape "%""#);
        check("q=%\"1&timeout=x", r#"invalid URL escape "%\"1""#);
        check("a=1;b=2", "invalid semicolon separator in query");
        check("freshness_strict&timeout=x", "freshness_strict requires freshness");
        check("freshness_strict&freshness=0", "");
        check("timeout=5&freshness=5", "timeout is not a valid duration");
        check("freshness=5&db_timeout=", "freshness is not a valid duration");
        check("db_timeout=5d&linearizable_timeout=", "db_timeout is not a valid duration");
        check("linearizable_timeout&retries=x", "linearizable_timeout is not a valid duration");
        check("retries=1.5&trailing_logs=x", "retries is not a valid integer");
        check("trailing_logs=&q", "trailing_logs is not a valid integer");
        check("limit=ten&q", "limit is not a valid integer");
        check("q", "query parameter not set");
        check("q=&q=1", "query parameter not set");
        check("retries=%2B5&trailing_logs=-1&timeout=-1m2.5s&q=x", "");
        check("", "");
        check("&&=&unknown=1", "");

        #[track_caller]
        fn check(query: &str, want: &str) {
            assert_eq!(
                QueryString::parse(query).err().map_or(String::new(), |error| error.to_string()),
                want,
                "{query}"
            );
        }
    }
}

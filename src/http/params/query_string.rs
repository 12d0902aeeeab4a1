//! Parses and checks the query string. As in rqlite, this comes before the path and the method are checked.

use rqlite_base::go;

/// Unescaped names and values, in the order of the URL.
#[derive(Clone, Debug)]
pub struct QueryString(Vec<(String, String)>);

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
        let mut query = Self(Vec::new());
        if text.is_empty() {
            return Ok(query);
        }
        if memchr::memchr(b';', text.as_bytes()).is_some() {
            return Err(Error::Semicolon);
        }
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            query.0.push((unescape(name)?, unescape(value)?));
        }
        if query.has("freshness_strict") && !query.has("freshness") {
            return Err(Error::StrictWithoutFreshness);
        }
        for name in ["timeout", "freshness", "db_timeout", "linearizable_timeout"] {
            query.get(name).map(go::Duration::parse).transpose().map_err(|_| Error::Duration(name))?;
        }
        for name in ["retries", "trailing_logs"] {
            query.get(name).map(str::parse::<i64>).transpose().map_err(|_| Error::Integer(name))?;
        }
        if query.get("q") == Some("") { Err(Error::EmptyQuery) } else { Ok(query) }
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns the first value of a parameter.
    #[inline]
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.pairs().find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }
}

/// Resolves percent escapes and `+`. In the result, bytes that aren't valid UTF-8 become U+FFFD.
fn unescape(text: &str) -> Result<String, Error> {
    if !text.bytes().any(|byte| matches!(byte, b'%' | b'+')) {
        return Ok(text.into());
    }
    let digit = |digit: &u8| char::from(*digit).to_digit(16).map(|value| value as u8);
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [byte, after @ ..] = rest {
        let (byte, length) = match (byte, after) {
            (b'+', _) => (b' ', 1),
            (b'%', [high, low, ..]) if let Some((high, low)) = digit(high).zip(digit(low)) => (high << 4 | low, 3),
            (b'%', _) => return Err(Error::Escape(String::from_utf8_lossy(&rest[..rest.len().min(3)]).into_owned())),
            (byte, _) => (*byte, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
    Ok(String::from_utf8(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::QueryString;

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

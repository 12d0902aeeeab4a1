//! Bodies of requests and responses.

use std::io;

pub use axum::body::Body;
use bytes::Bytes;
use futures::{Stream, TryStreamExt, stream};

pub type Request = hyper::Request<Body>;
pub type Response = hyper::Response<Body>;

/// Returns a body as a stream of chunks.
pub fn pieces(body: Body) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin {
    body.into_data_stream().map_err(io::Error::other)
}

/// Wraps a body so that it fails unless it has exactly `length` bytes.
///
/// A client that knows the length assumes success as soon as it has received the last byte. The last chunk is therefore
/// held back until the inner body has ended without an error, such as a wrong checksum.
pub fn of_length(body: Body, length: u64) -> Body {
    let wrong = || io::Error::other("the body doesn't have the announced length");
    Body::from_stream(stream::try_unfold((pieces(body), length), move |(mut pieces, left)| async move {
        if left == 0 {
            return Ok(None);
        }
        let piece = pieces.try_next().await?.ok_or_else(wrong)?;
        let left = left.checked_sub(piece.len() as u64).ok_or_else(wrong)?;
        while left == 0
            && let Some(more) = pieces.try_next().await?
        {
            if !more.is_empty() {
                return Err(wrong());
            }
        }
        Ok(Some((piece, (pieces, left))))
    }))
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};

    use super::*;

    #[test]
    fn the_last_byte_comes_only_if_the_body_ends_well_there() {
        check(&["ab", "", "cd", ""], "abcd");
        check(&["ab", "c"], "abc!");
        check(&["ab", "cde"], "ab!");
        check(&["ab", "cd", "e"], "ab!");
        check(&["ab", "cd", "!"], "ab!");

        /// `!` stands for an error.
        #[track_caller]
        fn check(pieces: &'static [&str], want: &str) {
            let pieces = pieces.iter().map(|piece| if *piece == "!" { Err("broken") } else { Ok(Bytes::from(*piece)) });
            let sent = super::pieces(of_length(Body::from_stream(stream::iter(pieces)), 4));
            let sent = sent.map(|piece| piece.map_or(b"!".to_vec(), Vec::from)).concat().now_or_never().unwrap();
            assert_eq!(sent, want.as_bytes());
        }
    }
}

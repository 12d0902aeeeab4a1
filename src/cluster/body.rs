//! Bodies of requests and responses. A small one is a single piece in memory, so it needs no task or channel of its own.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::{Stream, TryStreamExt, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as HttpBody, Frame, SizeHint};

pub type Request = hyper::Request<Body>;
pub type Response = hyper::Response<Body>;

/// Why a body ended early.
pub type BodyError = Box<dyn Error + Send + Sync>;

pub enum Body {
    /// All of it is in memory.
    Whole(Bytes),
    /// It comes in pieces.
    Streamed(UnsyncBoxBody<Bytes, BodyError>),
}

impl Body {
    /// Wraps another kind of body.
    pub fn new(body: impl HttpBody<Data = Bytes, Error: Into<BodyError>> + Send + 'static) -> Self {
        Self::Streamed(body.map_err(Into::into).boxed_unsync())
    }

    /// Returns a body that streams `pieces`. An error aborts it.
    pub fn from_stream<E: Into<BodyError>>(pieces: impl Stream<Item = Result<Bytes, E>> + Send + 'static) -> Self {
        Self::new(StreamBody::new(pieces.map_ok(Frame::data)))
    }

    /// Returns the pieces of the body.
    pub fn into_pieces(self) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin {
        self.into_data_stream().map_err(io::Error::other)
    }

    /// Makes the body fail unless it has exactly `length` bytes.
    ///
    /// A client that was told the length takes the last byte for success. So the last piece waits until the body has ended
    /// without an error, such as a wrong checksum.
    pub fn of_length(self, length: u64) -> Self {
        let wrong = || io::Error::other("the body doesn't have the announced length");
        Self::from_stream(stream::try_unfold((self.into_pieces(), length), move |(mut pieces, left)| async move {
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
}

impl Default for Body {
    fn default() -> Self {
        Self::Whole(Bytes::new())
    }
}

impl<T: Into<Bytes>> From<T> for Body {
    fn from(bytes: T) -> Self {
        Self::Whole(bytes.into())
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match &mut *self {
            Self::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::Streamed(body) => Pin::new(body).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(bytes) => bytes.is_empty(),
            Self::Streamed(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Streamed(body) => body.size_hint(),
        }
    }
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
            let sent = Body::from_stream(stream::iter(pieces)).of_length(4).into_pieces();
            let sent = sent.map(|piece| piece.map_or(b"!".to_vec(), Vec::from)).concat().now_or_never().unwrap();
            assert_eq!(sent, want.as_bytes());
        }
    }
}

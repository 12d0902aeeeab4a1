//! Parses a request, and reserves memory for it during the parsing.
//!
//! The size of a body says little about the memory that the request needs. A step of ten bytes takes about as much
//! memory as a step of a hundred bytes, because each step is parsed, planned, written to the log, and answered. Each
//! element of each list in a request therefore has a fixed cost, which is reserved before the element is added to its
//! list. A request that is too large is thus refused in the middle of its parsing.

use std::cell::RefCell;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{DeserializeOwned, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::middleware::memory::Reservation;
use crate::requests::body::paired_surrogates;
use crate::responses::error::{Failure, cause};
use rqlite_base::world::panics::contain;

thread_local! {
    /// The memory reservation of the request that this thread is parsing, or the failure with which more memory was
    /// refused. It is a thread-local because serde passes no context to `Deserialize`.
    static MEMORY: RefCell<Option<Result<Reservation, Failure>>> = const { RefCell::new(None) };
}

/// An element of a list, of which a request may contain any number.
pub(crate) trait Element {
    /// The memory that one element takes until its request is answered, not counting its strings and blobs.
    const BYTES: usize;
}

/// A list in a request. Deserializing it reserves memory for each element.
#[derive(Debug, PartialEq)]
pub(crate) struct List<T>(pub Vec<T>);

/// Parses `json`, and adds the memory for its lists to `held`.
pub(super) fn parse<T: DeserializeOwned>(json: &[u8], held: Reservation) -> Result<(T, Reservation), Failure> {
    MEMORY.set(Some(Ok(held)));
    let parsed = contain(|| match std::str::from_utf8(json) {
        // JavaScript programs may cut a string between the two UTF-16 halves of an emoji. serde would refuse the
        // resulting unpaired surrogate.
        Ok(text) => serde_json::from_str(&paired_surrogates(text)),
        Err(_) => serde_json::from_slice(json),
    });
    let held = MEMORY.take().expect("it was set above")?;
    Ok((parsed?.map_err(|error| Failure::InvalidJson(cause(error)))?, held))
}

/// Adds `bytes` to the reservation of the request that is being parsed. Returns false if the memory was refused.
pub(super) fn reserve(bytes: usize) -> bool {
    MEMORY.with_borrow_mut(|memory| {
        if let Some(Ok(held)) = memory
            && let Err(failure) = held.add(bytes)
        {
            *memory = Some(Err(failure));
        }
        !matches!(memory, Some(Err(_)))
    })
}

impl<'de, T: Deserialize<'de> + Element> Deserialize<'de> for List<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(ListVisitor(PhantomData))
    }
}

struct ListVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de> + Element> Visitor<'de> for ListVisitor<T> {
    type Value = List<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<List<T>, A::Error> {
        let mut list = Vec::new();
        while let Some(element) = elements.next_element()? {
            if !reserve(T::BYTES) {
                return Err(A::Error::custom("no memory"));
            }
            list.push(element);
        }
        Ok(List(list))
    }
}

//! Parses a request, and reserves memory for it meanwhile.
//!
//! The size of a body says little about the memory that it needs. A step of ten bytes takes as much as one of a hundred: it is parsed,
//! planned, written to the log, and answered. So each element of each list in a request has a price, which is reserved before the element
//! is kept. A request that is too large is thus refused in the middle of its parsing.

use std::cell::RefCell;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{DeserializeOwned, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::body::paired_surrogates;
use crate::error::{Failure, cause};
use crate::memory::Reservation;
use rqlite_base::panics::contain;

thread_local! {
    /// The memory of the request that this thread parses, or why it has got no more. serde passes no context to a type.
    static MEMORY: RefCell<Option<Result<Reservation, Failure>>> = const { RefCell::new(None) };
}

/// Something that a request may contain any number of.
pub(crate) trait Element {
    /// The memory that one takes until its request is answered, beside its texts and blobs.
    const BYTES: usize;
}

/// A list in a request.
#[derive(Debug, PartialEq)]
pub(crate) struct List<T>(pub Vec<T>);

/// Parses `json`, and adds the memory for its lists to `held`.
pub(super) fn parse<T: DeserializeOwned>(json: &[u8], held: Reservation) -> Result<(T, Reservation), Failure> {
    MEMORY.set(Some(Ok(held)));
    let parsed = contain(|| match std::str::from_utf8(json) {
        // JavaScript cuts texts between the two halves of an emoji.
        Ok(text) => serde_json::from_str(&paired_surrogates(text)),
        Err(_) => serde_json::from_slice(json),
    });
    let held = MEMORY.take().expect("it was set above")?;
    Ok((parsed?.map_err(|error| Failure::InvalidJson(cause(error)))?, held))
}

/// Returns false if there is no more memory.
fn reserve(bytes: usize) -> bool {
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

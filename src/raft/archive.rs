//! The format of entries in the log archive, which serves point-in-time recovery (PITR). The archive stores the command
//! of each entry, but no membership changes.
//!
//! An archived entry consists of the length of its head (4 bytes, little-endian), the head, and the bytes of its
//! command.

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use openraft::EntryPayload;
use prost::Message;

use super::attestation::IndexedDigest;
use super::convert::log_id;
use super::outcomes::Outcome;
use super::types::{Entry, LogId, Payload, proto};
use rqlite_base::world::UnixTime;
use rqlite_db::command::writes;

/// An applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Archived {
    pub term: u64,
    pub index: u64,
    /// The encoded command. `None` if the entry has no command, or was skipped (`-skip-entry`).
    pub command: Option<Bytes>,
}

/// Why archived entries can't be read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Damaged {
    #[error("it is damaged: {0}")]
    Decode(#[from] prost::DecodeError),
    #[error("it is damaged: an entry has no index")]
    NoIndex,
}

impl Archived {
    /// Converts `entry` for the archive. If its index is in `skipped`, the command is omitted.
    pub fn of(entry: Entry, skipped: &Arc<[u64]>) -> Self {
        let LogId { leader_id, index } = entry.log_id;
        let command = match entry.payload {
            EntryPayload::Normal(payload) if !skipped.contains(&index) => Some(payload.0),
            _ => None,
        };
        Self { term: leader_id.term, index, command }
    }

    /// Returns a log entry with the same effect, for a replay.
    pub fn into_entry(self) -> Entry {
        let payload = self.command.map_or(EntryPayload::Blank, |command| EntryPayload::Normal(Payload(command)));
        Entry { log_id: log_id(self.term, self.index), payload }
    }

    /// When the command was proposed.
    pub fn time(&self) -> Option<UnixTime> {
        self.command.as_deref().map(writes::time_ms).map(UnixTime::from_millis)
    }

    /// Encodes the head, which precedes the command's bytes.
    pub fn head(&self, outcome: Outcome) -> Vec<u8> {
        self.head_with(outcome, None)
    }

    /// Encodes a head that also has a `digest` of the leader.
    pub fn head_with(&self, outcome: Outcome, digest: Option<IndexedDigest>) -> Vec<u8> {
        let digest = digest.map(Into::into);
        let command_bytes = self.command.as_ref().map(|command| command.len() as u64);
        let id = log_id(self.term, self.index);
        let mut head = proto::ArchivedEntry { log_id: Some((&id).into()), command_bytes, digest, ..Default::default() };
        match outcome {
            Outcome::Unknown => {}
            Outcome::Rows { changed, deleted } => {
                head.rows_changed = Some(changed);
                head.rows_deleted = deleted;
            }
            Outcome::Failed => head.failed = true,
        }
        let head = head.encode_to_vec();
        let mut bytes = (head.len() as u32).to_le_bytes().to_vec();
        bytes.extend(head);
        bytes
    }
}

/// Decodes entries from bytes that come in pieces of any length.
#[derive(Default)]
pub struct Decoder {
    buffer: BytesMut,
    head: Option<proto::ArchivedEntry>,
    /// Commands are truncated to this many bytes.
    command_max: Option<usize>,
    /// Bytes of the last command that are still to be discarded.
    surplus: usize,
    outcome: Outcome,
    digest: Option<IndexedDigest>,
}

impl Decoder {
    /// Returns a decoder that truncates commands to `command_max` bytes, to limit its memory use.
    pub fn cutting(command_max: usize) -> Self {
        Self { command_max: Some(command_max), ..Self::default() }
    }

    /// Adds the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        let left_out = self.surplus.min(bytes.len());
        self.surplus -= left_out;
        self.buffer.extend_from_slice(&bytes[left_out..]);
    }

    /// Whether the decoder holds no unread bytes, and isn't in the middle of an entry.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.head.is_none() && self.surplus == 0
    }

    /// Returns the outcome of the entry that [`Decoder::take`] returned last.
    pub fn outcome(&self) -> Outcome {
        self.outcome
    }

    /// Returns the leader's digest, if an entry so far has had one.
    pub fn digest(&self) -> Option<IndexedDigest> {
        self.digest
    }

    /// Returns the next entry, or `None` if it isn't complete yet.
    pub fn take(&mut self) -> Result<Option<Archived>, Damaged> {
        if self.head.is_none() {
            let Some(length) = self.buffer.first_chunk::<4>() else { return Ok(None) };
            let length = u32::from_le_bytes(*length) as usize;
            if self.buffer.len() < 4 + length {
                return Ok(None);
            }
            self.buffer.advance(4);
            self.head = Some(proto::ArchivedEntry::decode(self.buffer.split_to(length))?);
        }
        let Some(head) = &self.head else { return Ok(None) };
        let whole = head.command_bytes.unwrap_or(0) as usize;
        let length = self.command_max.map_or(whole, |most| whole.min(most));
        if self.buffer.len() < length {
            return Ok(None);
        }
        let id = head.log_id.as_ref().ok_or(Damaged::NoIndex)?;
        let term = id.term;
        let index = id.index;
        let command = self.buffer.split_to(length).freeze();
        let command = head.command_bytes.map(|_| command);
        self.outcome = match head.rows_changed {
            _ if head.failed => Outcome::Failed,
            Some(changed) => Outcome::Rows { changed, deleted: head.rows_deleted },
            None => Outcome::Unknown,
        };
        self.digest = head.digest.as_ref().and_then(IndexedDigest::read).or(self.digest);
        self.head = None;
        let here = (whole - length).min(self.buffer.len());
        self.buffer.advance(here);
        self.surplus = whole - length - here;
        Ok(Some(Archived { term, index, command }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry() -> impl Strategy<Value = Archived> {
        let command = prop::option::of(prop::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from));
        (any::<u64>(), any::<u64>(), command).prop_map(|(term, index, command)| Archived { term, index, command })
    }

    fn outcome(entry: &Archived) -> Outcome {
        let rows = Outcome::Rows { changed: entry.term as u32 % 3, deleted: entry.term as u32 % 2 };
        [Outcome::Unknown, Outcome::Failed, rows][entry.index as usize % 3]
    }

    proptest! {
        #[test]
        fn entries_survive(
            mut entries in prop::collection::vec(entry(), 0..9),
            piece in 1..60_usize,
            command_max in prop::option::of(0..40_usize),
        ) {
            let bytes = |entry: &Archived| [&entry.head(outcome(entry))[..], entry.command.as_deref().unwrap_or_default()].concat();
            let bytes = entries.iter().flat_map(bytes).collect::<Vec<_>>();
            let mut decoder = command_max.map_or_else(Decoder::default, Decoder::cutting);
            let mut found = Vec::new();
            if let Some(most) = command_max {
                entries.iter_mut().filter_map(|entry| entry.command.as_mut()).for_each(|command| command.truncate(most));
            }
            for piece in bytes.chunks(piece) {
                decoder.push(piece);
                while let Some(entry) = decoder.take().unwrap() {
                    prop_assert_eq!(decoder.outcome(), outcome(&entry));
                    found.push(entry);
                }
            }
            prop_assert!(decoder.is_empty());
            prop_assert_eq!(found, entries);
        }
    }

    #[test]
    fn damage_says_what_is_wrong() {
        let decode = |bytes: &[u8]| {
            let mut decoder = Decoder::default();
            decoder.push(bytes);
            decoder.take()
        };
        assert!(matches!(decode(&[0, 0, 0, 0]), Err(Damaged::NoIndex)));
        assert!(matches!(decode(&[1, 0, 0, 0, 0xff]), Err(Damaged::Decode(_))));
    }

    #[test]
    fn skipped_entries_do_nothing() {
        let entry = Entry { log_id: log_id(2, 7), payload: EntryPayload::Normal(Payload(Bytes::from_static(b"x"))) };
        let archived = Archived::of(entry.clone(), &[].into());
        assert_eq!(archived.clone().into_entry(), entry);
        assert_eq!(Archived::of(entry, &[7].into()), Archived { command: None, ..archived });
    }
}

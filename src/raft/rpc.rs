//! Converts openraft's requests and answers to and from the protobuf messages of `src/raft/rpc.proto`.

use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use prost::Message;
use rqlite_peer::connection::Received;
use rqlite_peer::{self as peer, Connection};

use super::convert::Error;
use super::types::{Entry, LogId, NodeId, Payload, TypeConfig, Vote, proto};

pub use proto::answer::Kind as Answer;
pub use proto::request::Kind as Request;

/// How far the term of another node may be ahead. Each election adds one to the term, so a larger step means that the
/// term is corrupt or forged. If a node adopted such a term, the next election could overflow the term counter.
const AHEAD_MAX: u64 = 1 << 32;

impl Request {
    pub(crate) fn into_bytes(self) -> Bytes {
        proto::Request { kind: Some(self) }.encode_to_vec().into()
    }
}

impl Answer {
    pub(crate) fn into_bytes(self) -> Bytes {
        proto::Answer { kind: Some(self) }.encode_to_vec().into()
    }

    /// Decodes an answer; `None` if it is invalid, or of a kind that this version doesn't know.
    pub(crate) fn parse(bytes: Bytes) -> Option<Self> {
        proto::Answer::decode(bytes).ok()?.kind
    }

    /// Waits for the next answer on `connection`, which has to send at least a keep-alive every `idle`.
    pub(crate) async fn receive(connection: &mut Connection, idle: Duration) -> Result<Option<Self>, peer::Error> {
        match connection.answer(idle).await? {
            Received::Message(bytes) => Ok(Self::parse(bytes)),
            Received::Chunk(_) | Received::End(_) => Err(peer::Error::Protocol("got a stream instead of an answer")),
        }
    }
}

/// Fails if the term of `vote` is too far ahead of `ours`.
pub(crate) fn check_term(vote: Option<&proto::Vote>, ours: u64) -> Result<(), Error> {
    match vote {
        Some(vote) if vote.term > ours.saturating_add(AHEAD_MAX) => Err(Error::Term { ours, theirs: vote.term }),
        _ => Ok(()),
    }
}

/// Returns the vote in a request.
pub(crate) fn vote_of(request: &Request) -> Option<&proto::Vote> {
    match request {
        Request::Append(request) => request.vote.as_ref(),
        Request::Vote(request) | Request::PreVote(request) => request.vote.as_ref(),
        Request::Transfer(request) => request.from.as_ref(),
        Request::Snapshot(request) => request.vote.as_ref(),
        Request::Stage(_) | Request::Read(_) | Request::Recovered(_) => None,
    }
}

/// Returns the vote in an answer.
pub(crate) fn vote_in(answer: &Answer) -> Option<&proto::Vote> {
    match answer {
        Answer::Append(proto::AppendAnswer {
            refusal: Some(proto::append_answer::Refusal::HigherVote(vote)), ..
        }) => Some(vote),
        Answer::Vote(answer) => answer.vote.as_ref(),
        Answer::Snapshot(answer) => answer.vote.as_ref(),
        Answer::Append(_) | Answer::Transfer(_) | Answer::Stage(_) | Answer::Entries(_) => None,
    }
}

fn log_id(id: &Option<proto::LogId>) -> Option<LogId> {
    id.as_ref().map(Into::into)
}

fn proto_id(id: &Option<LogId>) -> Option<proto::LogId> {
    id.as_ref().map(Into::into)
}

fn vote(vote: &Option<proto::Vote>) -> Result<Vote, Error> {
    vote.as_ref().map(Into::into).ok_or(Error::Missing("vote"))
}

impl From<Entry> for proto::Entry {
    fn from(entry: Entry) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(Payload(bytes)) => Some(proto::entry::Payload::Command(bytes)),
            EntryPayload::Membership(membership) => Some(proto::entry::Payload::Membership((&membership).into())),
        };
        Self { id: Some((&entry.log_id).into()), payload }
    }
}

pub(crate) fn entry(entry: proto::Entry) -> Result<Entry, Error> {
    let log_id = log_id(&entry.id).ok_or(Error::Missing("log id"))?;
    let payload = match entry.payload {
        None => EntryPayload::Blank,
        Some(proto::entry::Payload::Command(bytes)) => EntryPayload::Normal(Payload(bytes)),
        Some(proto::entry::Payload::Membership(membership)) => EntryPayload::Membership(membership.try_into()?),
    };
    Ok(Entry { log_id, payload })
}

impl From<AppendEntriesRequest<TypeConfig>> for proto::AppendEntries {
    fn from(request: AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            vote: Some((&request.vote).into()),
            previous: proto_id(&request.prev_log_id),
            committed: proto_id(&request.leader_commit),
            entries: request.entries.into_iter().map(Into::into).collect(),
            findings: None,
            trouble: None,
        }
    }
}

impl TryFrom<proto::AppendEntries> for AppendEntriesRequest<TypeConfig> {
    type Error = Error;

    fn try_from(request: proto::AppendEntries) -> Result<Self, Error> {
        let request = Self {
            vote: vote(&request.vote)?,
            prev_log_id: log_id(&request.previous),
            leader_commit: log_id(&request.committed),
            entries: request.entries.into_iter().map(entry).collect::<Result<_, _>>()?,
        };
        let mut before = request.prev_log_id;
        for Entry { log_id, .. } in &request.entries {
            let next = before.map_or(Some(0), |before| before.index.checked_add(1));
            let terms = [before.map_or(0, |before| before.leader_id.term), log_id.leader_id.term];
            if Some(log_id.index) != next || !terms.is_sorted() || terms[1] > request.vote.leader_id.term {
                return Err(Error::Gap);
            }
            before = Some(*log_id);
        }
        Ok(request)
    }
}

impl From<AppendResult<TypeConfig>> for proto::AppendAnswer {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        use proto::append_answer::Refusal;
        let refusal = result.err().map(|error| match error {
            AppendError::Conflict { .. } => Refusal::Conflict(true),
            AppendError::HigherVote(vote) => Refusal::HigherVote((&vote).into()),
        });
        Self { refusal, ..Self::default() }
    }
}

impl proto::AppendAnswer {
    /// Converts this answer to openraft's result, for a request whose entries follow `previous` and end with `last`.
    pub(crate) fn result(
        &self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Result<AppendResult<TypeConfig>, Error> {
        use proto::append_answer::Refusal;
        Ok(match &self.refusal {
            // A node appends either all entries or none.
            None => Ok(last),
            Some(Refusal::Conflict(_)) => Err(AppendError::Conflict {
                log_id: previous.ok_or(Error::Missing("entry to conflict with"))?,
                hint: None,
            }),
            Some(Refusal::HigherVote(vote)) => Err(AppendError::HigherVote(vote.into())),
        })
    }
}

impl From<&VoteRequest<TypeConfig>> for proto::RequestVote {
    fn from(request: &VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: Some((&request.vote).into()),
            last: proto_id(&request.last_log_id),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl proto::RequestVote {
    /// Converts the request for a node whose own vote is `ours`.
    ///
    /// During a transfer of leadership, openraft lets a follower vote despite its lease, but only if the follower's own
    /// leader has asked for the transfer. The message doesn't name that leader. The term identifies it, however: the
    /// successor always campaigns in the very next term, and each term has only one leader.
    pub fn convert(&self, ours: &Vote) -> Result<VoteRequest<TypeConfig>, Error> {
        let mut request = VoteRequest::<TypeConfig>::new(vote(&self.vote)?, log_id(&self.last));
        let is_next_term = request.vote.leader_id.term.checked_sub(1) == Some(ours.leader_id.term);
        request.leadership_transfer_from = (self.leadership_transfer && is_next_term).then(|| ours.clone());
        Ok(request)
    }
}

impl From<&VoteResponse<TypeConfig>> for proto::VoteAnswer {
    fn from(response: &VoteResponse<TypeConfig>) -> Self {
        Self {
            vote: Some((&response.vote).into()),
            last: proto_id(&response.last_log_id),
            granted: response.vote_granted,
        }
    }
}

impl TryFrom<proto::VoteAnswer> for VoteResponse<TypeConfig> {
    type Error = Error;

    fn try_from(answer: proto::VoteAnswer) -> Result<Self, Error> {
        Ok(VoteResponse::new(vote(&answer.vote)?, log_id(&answer.last), answer.granted))
    }
}

impl From<&TransferLeaderRequest<TypeConfig>> for proto::TransferLeader {
    fn from(request: &TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from: Some(request.from_leader().into()),
            to: request.to_node_id().to_string(),
            last: request.last_log_id().map(Into::into),
        }
    }
}

impl TryFrom<proto::TransferLeader> for TransferLeaderRequest<TypeConfig> {
    type Error = Error;

    fn try_from(request: proto::TransferLeader) -> Result<Self, Error> {
        Ok(Self::new(vote(&request.from)?, NodeId::from(request.to.as_str()), log_id(&request.last)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::fmt::Debug;

    use super::*;
    use crate::convert;
    use crate::types::{Membership, Node};

    fn id(term: u64, index: u64) -> Option<LogId> {
        Some(convert::log_id(term, index))
    }

    /// Encodes a message and decodes it again, as if it were sent.
    fn sent<M: Message + Default>(message: M) -> M {
        M::decode(Bytes::from(message.encode_to_vec())).expect("it was just encoded")
    }

    #[test]
    fn appends_survive() {
        let node = Node { raft_addr: "a:1".into(), http_addr: "a:2".into(), wants_vote: true, instance: "i".into() };
        let names = BTreeSet::from([NodeId::from("a")]);
        let membership =
            Membership::new(vec![names], BTreeMap::from([(NodeId::from("a"), node)])).expect("a has its node");
        let at = |index, payload| Entry { log_id: convert::log_id(3, index), payload };
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(3, NodeId::from("a")),
            prev_log_id: id(2, 6),
            leader_commit: id(2, 5),
            entries: vec![
                at(7, EntryPayload::Blank),
                at(8, EntryPayload::Normal(Payload(Bytes::from_static(b"command")))),
                // An empty command isn't a blank entry.
                at(9, EntryPayload::Normal(Payload(Bytes::new()))),
                at(10, EntryPayload::Membership(membership)),
            ],
        };
        let again = AppendEntriesRequest::try_from(sent(proto::AppendEntries::from(request.clone()))).unwrap();
        assert_eq!(format!("{again:?}"), format!("{request:?}"));
    }

    #[test]
    fn answers_survive() {
        let vote = Vote::new(4, NodeId::from("b"));
        let conflict = AppendError::Conflict { log_id: convert::log_id(3, 7), hint: None };
        for result in [Ok(id(3, 9)), Err(conflict), Err(AppendError::HigherVote(vote.clone()))] {
            same(sent(proto::AppendAnswer::from(result.clone())).result(id(3, 7), id(3, 9)), result);
        }

        for (last, granted) in [(None, true), (id(3, 9), false)] {
            let response = VoteResponse::<TypeConfig>::new(&vote, last, granted);
            same(VoteResponse::try_from(sent(proto::VoteAnswer::from(&response))), response);
        }
        let leader = |term| Vote::new_committed(term, NodeId::from("a"));
        for leadership_transfer_from in [Some(leader(3)), None] {
            let request = VoteRequest { vote: vote.clone(), last_log_id: id(1, 2), leadership_transfer_from };
            let message = sent(proto::RequestVote::from(&request));
            same(message.convert(&leader(3)), request);
            // The lease of any other leader still holds.
            assert_eq!(message.convert(&leader(2)).unwrap().leadership_transfer_from, None);
        }
        let request = TransferLeaderRequest::<TypeConfig>::new(vote, NodeId::from("c"), id(4, 4));
        same(TransferLeaderRequest::try_from(sent(proto::TransferLeader::from(&request))), request);

        #[track_caller]
        fn same<T: PartialEq + Debug>(again: Result<T, Error>, value: T) {
            assert_eq!(again.expect("nothing is missing"), value);
        }
    }

    #[test]
    fn entries_follow_each_other_and_terms_do_not_jump() {
        let accepts = |previous: Option<LogId>, ids: &[(u64, u64)]| {
            let entry = |(term, index): &(u64, u64)| Entry {
                log_id: convert::log_id(*term, *index),
                payload: EntryPayload::Blank,
            };
            let request = AppendEntriesRequest::<TypeConfig> {
                vote: Vote::new_committed(5, NodeId::from("a")),
                prev_log_id: previous,
                leader_commit: None,
                entries: ids.iter().map(entry).collect(),
            };
            AppendEntriesRequest::try_from(proto::AppendEntries::from(request)).is_ok()
        };
        assert!(accepts(None, &[(1, 0), (1, 1), (5, 2)]));
        assert!(accepts(id(4, 7), &[(4, 8), (5, 9)]));
        assert!(accepts(id(4, u64::MAX), &[]));
        assert!(!accepts(None, &[(1, 1)]));
        assert!(!accepts(id(4, 7), &[(4, 8), (4, 10)]));
        assert!(!accepts(id(4, 7), &[(3, 8)]));
        assert!(!accepts(id(4, 7), &[(6, 8)]));
        assert!(!accepts(id(4, u64::MAX), &[(4, 0)]));

        let vote = |term| proto::Vote { term, ..proto::Vote::default() };
        assert!(check_term(Some(&vote(AHEAD_MAX + 3)), 3).is_ok());
        assert!(check_term(Some(&vote(AHEAD_MAX + 4)), 3).is_err());
        assert!(check_term(Some(&vote(u64::MAX)), u64::MAX - 1).is_ok());
        assert!(check_term(None, 0).is_ok());
    }

    #[test]
    fn messages_without_a_vote_are_refused() {
        assert!(AppendEntriesRequest::try_from(proto::AppendEntries::default()).is_err());
        assert!(proto::RequestVote::default().convert(&Vote::new(1, NodeId::default())).is_err());
        assert!(VoteResponse::try_from(proto::VoteAnswer::default()).is_err());
        assert!(TransferLeaderRequest::try_from(proto::TransferLeader::default()).is_err());
        assert!(entry(proto::Entry::default()).is_err());
    }
}

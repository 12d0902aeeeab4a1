//! Estimates how much memory a protobuf message may need, before it is decoded. An empty submessage takes two bytes on
//! the wire, but about a hundred bytes once decoded. A message with many small parts could therefore exhaust the memory
//! of the node that decodes it.

use bytes::Buf;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// Returns the size of `message` in bytes, not counting the content of its large payload fields. `path` locates these
/// fields: it lists the field numbers of the enclosing fields, outermost first, and ends with the number of the payload
/// field.
pub fn structure_bytes(message: &[u8], path: &[u32]) -> usize {
    message.len() - content(message, path)
}

/// Returns the size of the fields at `path`.
fn content(mut message: &[u8], path: &[u32]) -> usize {
    let Some((number, inner)) = path.split_first() else { return message.len() };
    let mut sum = 0;
    while message.has_remaining() {
        let Ok((tag, wire)) = decode_key(&mut message) else { break };
        if tag != *number || wire != WireType::LengthDelimited {
            let Ok(()) = skip_field(wire, tag, &mut message, DecodeContext::default()) else { break };
            continue;
        }
        let length = decode_varint(&mut message).ok().and_then(|length| usize::try_from(length).ok());
        let Some((field, rest)) = length.and_then(|length| message.split_at_checked(length)) else { break };
        sum += content(field, inner);
        message = rest;
    }
    sum
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::proto::frame::Kind;
    use crate::proto::{Frame, Hello};

    #[test]
    fn only_the_field_at_the_path_is_left_out() {
        let frame = |kind| Frame { id: 7, kind: Some(kind) }.encode_to_vec();
        let inner = Hello { node_id: "n".repeat(1000), raft_addr: "a".into(), ..Hello::default() }.encode_to_vec();
        let message = frame(Kind::Message(inner.into()));
        assert_eq!(structure_bytes(&message, &[2, 1]), message.len() - 1000);
        assert_eq!(structure_bytes(&message, &[2]), 5);
        assert_eq!(structure_bytes(&message, &[3, 1]), message.len());
        // A truncated field counts as structure.
        assert_eq!(structure_bytes(&message[..900], &[2]), 900);
        assert_eq!(structure_bytes(b"", &[2]), 0);
    }
}

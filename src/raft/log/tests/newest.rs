//! Tests of reading the log from its end to its beginning.

use super::*;
use crate::archive::Archived;
use crate::log::record::{HEAD, size};

/// Reads everything before `end`, and returns the indexes of each piece.
async fn pieces(log: &Log, mut end: u64, bytes_max: usize) -> Vec<Vec<u64>> {
    let mut pieces = Vec::new();
    loop {
        let found = log.before(end, bytes_max).await.unwrap();
        let Some(first) = found.first() else { return pieces };
        for one in &found {
            let whole = Archived::of(entry(one.term, one.index), &[].into());
            assert_eq!(*one, whole);
        }
        end = first.index;
        pieces.push(found.into_iter().map(|entry| entry.index).collect());
    }
}

#[test]
fn pieces_lead_back_to_the_beginning() {
    run(async {
        let fixture = Fixture::new();
        let mut log = fixture.opened();
        append(&mut log, entries(1, 0..=29)).await;
        append(&mut log, entries(2, 30..=39)).await;
        log.purge_durably(log_id(1, 4)).await.unwrap();
        // Each record has 72 bytes, and the last ones are in memory.
        for (end, bytes_max) in [(40, 150), (40, 80), (u64::MAX, 1000), (17, 220), (5, 100)] {
            let found = pieces(&log, end, bytes_max).await;
            let indexes: Vec<u64> = found.iter().rev().flatten().copied().collect();
            assert_eq!(indexes, (5..end.min(40)).collect::<Vec<_>>(), "{end} {bytes_max}");
            assert!(found.iter().all(|piece| piece.len() <= (bytes_max / size(20)).max(1)), "{found:?}");
        }
    });
}

#[test]
fn a_large_entry_is_cut_off() {
    run(async {
        let fixture = Fixture::new();
        let mut log = fixture.opened();
        let large = Payload(Bytes::from(vec![b'x'; 2000]));
        append(&mut log, vec![Entry { log_id: log_id(1, 0), payload: EntryPayload::Normal(large) }]).await;
        append(&mut log, entries(1, 1..=9)).await;
        let found = log.before(1, 300).await.unwrap();
        assert_eq!(found, [Archived { term: 1, index: 0, command: Some(vec![b'x'; 300].into()) }]);
        assert_eq!(log.before(1, 2000).await.unwrap()[0].command.as_ref().unwrap().len(), 2000);
        // Corruption that this kind of read finds doesn't stop the log.
        let segment = fixture.segments().remove(0);
        fixture.edit(&segment, |bytes| bytes[64..64 + HEAD].fill(0));
        assert!(log.before(1, 300).await.unwrap_err().to_string().contains("entry 0 is damaged"));
        append(&mut log, entries(1, 10..=10)).await;
    });
}

//! Tests that a start removes a torn tail, but reports corruption as an error without changing any file
//! (docs/design/hazards.md#h7).

use super::*;

const ADVICE: &str = "empty the data directory, then let the node join its cluster again or load a backup";

/// Offset of the record of the `nth` entry in a segment.
fn offset_of(nth: usize) -> usize {
    64 + 72 * nth
}

/// A node whose entries fit into one segment.
fn fixture() -> Fixture {
    let fixture = Fixture::new();
    Fixture { options: Options { segment_bytes: 4096, ..fixture.options.clone() }, ..fixture }
}

/// Appends one by one, so that each record proves that the entry before it was durable.
async fn append_singly(log: &mut Log, some: Vec<Entry>) {
    for entry in some {
        append(log, vec![entry]).await;
    }
}

/// Content of all the log's files.
fn bytes(fixture: &Fixture) -> Vec<Vec<u8>> {
    let mut files = fixture.segments();
    files.push(fixture.raft().join("vote"));
    files.iter().filter_map(|path| read_small(&*fixture.world.disk, path).unwrap()).collect()
}

#[track_caller]
fn refused(fixture: &Fixture, file: &Path, want: &str) {
    let before = bytes(fixture);
    let text = fixture.open().err().expect("refused").to_string();
    let text = text.replace(&file.display().to_string(), "FILE").replace(&fixture.raft().display().to_string(), "RAFT");
    assert_eq!(text, want);
    assert_eq!(bytes(fixture), before, "a file was changed");
}

/// Asserts that the log is refused because of damage in `segment`, at the byte and for the reason in `want`.
#[track_caller]
fn assert_damaged(fixture: &Fixture, segment: &Path, want: &str) {
    refused(fixture, segment, &format!("raft log is damaged: segment FILE, {want}; {ADVICE}"));
}

#[test]
fn what_was_cut_never_comes_back() {
    run(async {
        let fixture = fixture();
        let mut log = fixture.opened();
        append_singly(&mut log, entries(1, 0..=14)).await;
        log.truncate_after(Some(log_id(1, 10))).await.unwrap();
        append_singly(&mut log, entries(2, 11..=11)).await;
        let mut again = fixture.opened();
        assert_eq!(all(&mut again).await, [entries(1, 0..=10), entries(2, 11..=11)].concat());
    });
}

#[test]
fn a_torn_unacknowledged_batch_is_removed() {
    run(async {
        for lost in [5..6, 5..7, 5..8, 6..7, 7..8] {
            let fixture = fixture();
            append_singly(&mut fixture.opened(), entries(1, 0..=4)).await;
            append(&mut fixture.opened(), entries(1, 5..=7)).await;
            fixture.edit(&fixture.segments()[0], |bytes| bytes[offset_of(lost.start)..offset_of(lost.end)].fill(0));
            let mut log = fixture.opened();
            assert_eq!(all(&mut log).await, entries(1, 0..=lost.start as u64 - 1));
            append(&mut log, entries(2, lost.start as u64..=9)).await;
            let mut again = fixture.opened();
            assert_eq!(all(&mut again).await.len(), 10);
        }
    });
}

/// A client's blob may hold a piece of this same log, with records whose `durable_next` lies beyond the log's current
/// end. If those were mistaken for real records, a healthy node would report corruption and refuse to start.
#[test]
fn records_in_a_payload_prove_nothing() {
    run(async {
        let fixture = fixture();
        let mut log = fixture.opened();
        append_singly(&mut log, entries(1, 0..=9)).await;
        let copy = fixture.read(&fixture.segments()[0]);
        log.truncate_after(Some(log_id(1, 4))).await.unwrap();
        let mut blob = entry(1, 5);
        blob.payload = EntryPayload::Normal(Payload(Bytes::from(copy[..1024].to_vec())));
        append(&mut log, vec![blob]).await;
        fixture.edit(&fixture.segments()[0], |bytes| bytes[offset_of(5)] ^= 1);
        assert_eq!(all(&mut fixture.opened()).await, entries(1, 0..=4));
    });
}

/// The stale entry 6 has the right index and term. Only the CRC chain shows that it followed a different entry 5.
#[test]
fn a_stale_record_behind_a_newer_one_is_not_the_next() {
    run(async {
        let fixture = fixture();
        let mut log = fixture.opened();
        append_singly(&mut log, entries(1, 0..=4)).await;
        append(&mut log, entries(1, 5..=7)).await;
        let old = fixture.read(&fixture.segments()[0]);
        log.truncate_after(Some(log_id(1, 4))).await.unwrap();
        let mut other = entry(1, 5);
        other.payload = EntryPayload::Normal(Payload(Bytes::from_static(b"another twenty bytes")));
        append(&mut log, vec![other.clone()]).await;
        fixture.edit(&fixture.segments()[0], |bytes| bytes[offset_of(6)..].copy_from_slice(&old[offset_of(6)..]));
        assert_eq!(all(&mut fixture.opened()).await, [entries(1, 0..=4), vec![other]].concat());
    });
}

#[test]
fn a_bad_record_that_was_durable_is_damage() {
    run(async {
        for bad in 0..=3 {
            let fixture = fixture();
            append_singly(&mut fixture.opened(), entries(1, 0..=4)).await;
            let segment = fixture.segments()[0].clone();
            fixture.edit(&segment, |bytes| bytes[offset_of(bad) + 50] ^= 1);
            let offset = offset_of(bad);
            let proof = format!("when the record at byte {} (index {}) was written", offset_of(bad + 1), bad + 1);
            assert_damaged(
                &fixture,
                &segment,
                &format!("byte {offset}: entry {bad} is damaged, but it was durable {proof}"),
            );
        }
    });
}

#[test]
fn a_saved_commit_index_proves_the_last_entry() {
    run(async {
        let fixture = fixture();
        let mut log = fixture.opened();
        append_singly(&mut log, entries(1, 0..=4)).await;
        log.save_committed(Some(log_id(1, 4))).await.unwrap();
        // This truncates nothing; it only waits for the lane.
        log.truncate_after(Some(log_id(1, 4))).await.unwrap();
        let segment = fixture.segments()[0].clone();
        fixture.edit(&segment, |bytes| bytes[offset_of(4) + 60] ^= 4);
        let want = "byte 352: entry 4 is damaged, but it was durable when the record at byte 424 (index 4) was written";
        assert_damaged(&fixture, &segment, want);
    });
}

#[test]
fn the_vote_file_proves_what_was_durable_at_the_last_start() {
    run(async {
        let fixture = fixture();
        append(&mut fixture.opened(), entries(1, 0..=4)).await;
        drop(fixture.opened());
        let segment = fixture.segments()[0].clone();
        fixture.edit(&segment, |bytes| bytes[offset_of(4)..].fill(0));
        assert_damaged(&fixture, &segment, "byte 352: the log ends here, but entries up to 4 were durable");
        fixture.edit(&segment, |bytes| bytes[offset_of(4)] = 7);
        assert_damaged(&fixture, &segment, "byte 352: entry 4 is damaged, but it was durable");
    });
}

#[test]
fn damage_before_the_last_segment_is_refused() {
    run(async {
        let damaged = |edit: fn(&mut Vec<u8>), want: &'static str| async move {
            let fixture = Fixture::new();
            append(&mut fixture.opened(), entries(1, 0..=20)).await;
            let segments = fixture.segments();
            assert_eq!(segments.len(), 4, "six entries each");
            fixture.edit(&segments[1], edit);
            assert_damaged(&fixture, &segments[1], want);
        };
        damaged(|bytes| bytes[offset_of(2)] ^= 1, "byte 208: entry 8 is damaged, but a later segment exists").await;
        damaged(
            |bytes| bytes[offset_of(2)..].fill(0),
            "byte 208: entry 8 is missing or damaged, but segment 12, created after it, exists",
        )
        .await;
        damaged(|bytes| bytes[20] ^= 1, "byte 0: the header is not valid").await;
    });
}

#[test]
fn a_missing_segment_is_refused() {
    run(async {
        for (missing, want) in [
            (0, "byte 0: the entries before this segment are missing"),
            (1, "byte 496: entry 6 is missing or damaged, but segment 12, created after it, exists"),
            (3, "byte 496: the log ends here, but entries up to 20 were durable"),
        ] {
            let fixture = Fixture::new();
            append(&mut fixture.opened(), entries(1, 0..=20)).await;
            drop(fixture.opened());
            let segments = fixture.segments();
            fixture.world.disk.remove(&segments[missing]).unwrap();
            let named = [1, 0, 0, 2][missing];
            assert_damaged(&fixture, &segments[named], want);
        }
    });
}

/// A segment's header is durable before its first record is written.
#[test]
fn a_segment_without_a_header_is_torn_only_if_it_is_empty() {
    run(async {
        let fixture = Fixture::new();
        append(&mut fixture.opened(), entries(1, 0..=5)).await;
        let torn = fixture.raft().join("log").join(crate::log::segment::name(6));
        replace_small(&*fixture.world.disk, &torn, &[0; 512]).unwrap();
        let mut log = fixture.opened();
        assert_eq!(all(&mut log).await, entries(1, 0..=5));
        append(&mut log, entries(1, 6..=7)).await;
        fixture.edit(&torn, |bytes| bytes[..64].fill(0));
        assert_damaged(&fixture, &torn, "byte 0: the header is not valid");
    });
}

#[test]
fn a_vote_that_is_missing_or_damaged_is_refused() {
    run(async {
        let fixture = Fixture::new();
        append(&mut fixture.opened(), entries(1, 0..=2)).await;
        let vote = fixture.raft().join("vote");
        let segment = fixture.segments()[0].clone();
        let good = fixture.read(&vote);
        fixture.edit(&vote, |bytes| bytes[14] ^= 1);
        refused(&fixture, &vote, &format!("raft vote file FILE is damaged (its checksum is wrong); {ADVICE}"));
        fixture.edit(&vote, Vec::clear);
        refused(&fixture, &vote, &format!("raft vote file FILE is damaged (it has no valid header); {ADVICE}"));
        fixture.world.disk.remove(&vote).unwrap();
        refused(
            &fixture,
            &segment,
            "raft vote file RAFT/vote is missing, but FILE exists; restore the whole data directory, or empty it and \
             let the node join its cluster again",
        );
        replace_small(&*fixture.world.disk, &vote, &good).unwrap();
        assert_eq!(all(&mut fixture.opened()).await.len(), 3);
    });
}

#[test]
fn what_rots_while_it_is_open_stops_the_log() {
    run(async {
        let fixture = fixture();
        let reported = std::sync::Arc::new(parking_lot::Mutex::new(Vec::new()));
        let sink = reported.clone();
        let on_fatal = move |why| sink.lock().push(why);
        let mut log = Log::open(&fixture.world, &fixture.raft(), fixture.options.clone(), on_fatal).unwrap();
        append(&mut log, entries(1, 0..=9)).await;
        let file = fixture.world.disk.open(&fixture.segments()[0], rqlite_base::world::Open::Write).unwrap();
        file.write_at(b"rot", offset_of(3) as u64 + 50).unwrap();
        assert!(log.try_get_log_entries(..).await.is_err());
        assert!(log.read_vote().await.is_err(), "the log hasn't stopped");
        assert_eq!(reported.lock().len(), 1);
    });
}

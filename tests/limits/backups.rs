//! Backups whose clients stop reading, on a small disk.

use std::io::{Read, Write};
use std::thread;
use std::time::{Duration, Instant};

use harness::node::Node;

use harness::small_disk::SmallDisk;

/// After a minute the node may end a backup that nobody reads. The second minute is for a busy machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

#[test]
#[ignore = "slow: `cargo xtask ci limits` runs it"]
fn clients_that_stop_reading_backups_leave_room_for_writes() {
    let Some(disk) = SmallDisk::mount(600) else { return };
    // The recent past would also keep old pages, and give its space back before the backups have to.
    let mut node = Node::new(disk.path(), &["-recent-past=0s"]);
    node.start();
    node.execute("CREATE TABLE t(b)");
    node.execute("WITH n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 79) INSERT INTO t SELECT zeroblob(1000000) FROM n");
    let mut stalled = Vec::new();
    for n in 0..2 {
        let mut client = node.connect();
        write!(client, "GET /db/backup HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        let mut start = [0; 15];
        client.read_exact(&mut start).unwrap();
        assert_eq!(&start, b"HTTP/1.1 200 OK", "backup {n}");
        stalled.push(client);
        // This write changes every page, so the checkpoint has to save all that the client has yet to read.
        node.execute(&format!("UPDATE t SET b = printf('%.1000000c', '{n}')"));
        let checkpoint = node.post("/snapshot", "");
        // 204 means that the large write has already caused a checkpoint.
        assert!(matches!(checkpoint.status, 200 | 204), "{}", checkpoint.text());
    }
    // Other files fill the disk. The node has to remove the pages that it has saved for these clients, or it would
    // refuse writes for ever.
    let _ballast = disk.fill_up_to(20);
    let started = Instant::now();
    let mut rows = 79;
    loop {
        // The pages of a client take more than 70 MB. Until they are removed, a write succeeds only if the node hasn't
        // noticed the full disk yet, so such a success doesn't end the test.
        let is_removed = disk.free() > 60;
        let answer = node.post("/db/execute", r#"["INSERT INTO t VALUES(6)"]"#);
        if answer.is_success() {
            rows += 1;
            if is_removed {
                break;
            }
        } else {
            assert_eq!(answer.status, 507, "{}", answer.text());
        }
        assert!(started.elapsed() < RECOVERY_TIMEOUT, "writes are still refused\n{}", node.log());
        thread::sleep(Duration::from_millis(100));
    }
    assert!(node.log().contains("ended a backup whose client has read nothing"), "{}", node.log());
    assert_eq!(node.query("SELECT count(*) FROM t")[0][0], rows);
}

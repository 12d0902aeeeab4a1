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
    let mut node = Node::new(disk.path(), &[]);
    node.start();
    node.execute("CREATE TABLE t(b)");
    node.execute("WITH n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 79) INSERT INTO t SELECT zeroblob(1000000) FROM n");
    let mut stalled = Vec::new();
    for n in 0..6 {
        let mut client = node.connect();
        write!(client, "GET /db/backup HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        let mut start = [0; 15];
        client.read_exact(&mut start).unwrap();
        assert_eq!(&start, b"HTTP/1.1 200 OK", "backup {n}");
        stalled.push(client);
        // After this write and checkpoint, the next backup has a different state, and so needs its own copy of the
        // database.
        node.execute(&format!("INSERT INTO t VALUES({n})"));
        let checkpoint = node.post("/snapshot", "");
        assert_eq!(checkpoint.status, 200, "{}", checkpoint.text());
    }
    // Other files fill the disk. The node has to remove the copies for these clients, or it would refuse writes for
    // ever.
    let _ballast = disk.fill_up_to(20);
    let started = Instant::now();
    let mut rows = 85;
    loop {
        // A copy has more than 70 MB. Until a copy is removed, a write succeeds only if the node hasn't noticed the
        // full disk yet, so such a success doesn't end the test.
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
    assert_eq!(node.query("SELECT count(*) FROM t")[0][0], rows);
}

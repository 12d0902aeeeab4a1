//! How much of a large database scattered writes change, and how much of it the next base backup uploads.

use std::hash::{DefaultHasher, Hasher};
use std::io::{self, Read};

use harness::node::Node;

use super::store::Store;
use super::{line, scattered_update};
use crate::node::{download, post, write};

const PAGE_BYTES: usize = 4096;

/// One write a second for an hour.
const WRITES: u64 = 3600;

/// Measures a node that backs up `rows` orders to `store`.
pub fn measure(node: &Node, store: &Store, rows: u64) -> anyhow::Result<()> {
    println!("  base backup after 1,000 scattered updates");
    // Naming a recovery point makes a base backup.
    post(node, "/recovery-points?name=unchanged", "")?;
    let ids =
        format!("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000) SELECT i * {rows} / 1000 FROM n");
    write(node, &format!("UPDATE orders SET cents = cents + 1 WHERE id IN ({ids})"))?;
    store.take_traffic();
    post(node, "/recovery-points?name=scattered", "")?;
    line("uploaded, MB", store.take_traffic().uploaded_bytes as f64 / 1e6, Some(3.0));

    println!("  an hour of one write a second: new orders, and updates of old ones");
    let before = page_hashes(node)?;
    for second in (0..WRITES).step_by(2) {
        let customer = second * 7919 % rows / 10;
        write(node, &format!("INSERT INTO orders VALUES(NULL, {customer}, unixepoch(), 1, 'token', 'note')"))?;
        write(node, &scattered_update(second, rows))?;
    }
    let after = page_hashes(node)?;
    let unchanged = before.iter().zip(&after).filter(|(before, after)| before == after).count();
    line("changed pages", (after.len() - unchanged) as f64, None);
    // The recovery that follows isn't meant to replay these writes.
    post(node, "/recovery-points?name=hour", "")?;
    Ok(())
}

/// Returns a hash of each page of the node's database.
fn page_hashes(node: &Node) -> anyhow::Result<Vec<u64>> {
    let mut backup = download(node, "/db/backup")?;
    let mut page = [0; PAGE_BYTES];
    let mut hashes = Vec::new();
    loop {
        match backup.read_exact(&mut page) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(hashes),
            outcome => outcome?,
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(&page);
        hashes.push(hasher.finish());
    }
}

//! Fuzzes the splitter of SQL text that arrives in pieces. The statements that it finds must not depend on where the
//! text is cut.

use rqlite::sql::Splitter;

pub fn run(bytes: &[u8]) {
    let whole = statements(bytes, bytes.len().max(1));
    for size in [1, 3, 64] {
        assert_eq!(statements(bytes, size), whole, "in pieces of {size} bytes");
    }
    assert!(bytes.starts_with(&whole.concat()), "something was lost");
}

fn statements(text: &[u8], size: usize) -> Vec<Vec<u8>> {
    let mut splitter = Splitter::default();
    let mut found = Vec::new();
    for piece in text.chunks(size) {
        splitter.push(piece);
        while let Some(statement) = splitter.next_statement() {
            found.push(statement.to_vec());
        }
    }
    found.extend(splitter.finish().map(<[u8]>::to_vec));
    found
}

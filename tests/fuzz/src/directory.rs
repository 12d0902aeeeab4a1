//! A directory for the files that are parsed. Each thread has its own, which is removed when the thread ends.

use std::path::PathBuf;

use tempfile::TempDir;

thread_local! {
    static DIRECTORY: TempDir = tempfile::tempdir().expect("there is space for a directory");
}

/// Returns the path of the file `name`, after writing `bytes` to it.
pub fn file(name: &str, bytes: &[u8]) -> PathBuf {
    let path = DIRECTORY.with(|directory| directory.path().join(name));
    std::fs::create_dir_all(path.parent().expect("a file has a directory")).expect("there is space for a directory");
    std::fs::write(&path, bytes).expect("there is space for a file");
    path
}

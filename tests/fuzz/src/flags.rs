//! Fuzzes the parser of the command line. Each line of the input is one argument.

use std::path::Path;

use rqlite::config;

pub fn run(bytes: &[u8]) {
    let arguments: Vec<String> = String::from_utf8_lossy(bytes).lines().map(String::from).collect();
    config::parse(&arguments, Path::new("/"));
}

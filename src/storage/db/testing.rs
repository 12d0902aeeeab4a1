//! Set-up that the tests of several modules share.

use std::path::Path;

use super::authorizer::Role;
use super::connection::Connection;
use super::execute::{Executed, Options, Reads};
use super::writer::Writer;
use crate::command::{Execute, Limits, Statement};

pub(super) const VFS: &str = "unix-excl";

pub(super) fn initialize() {
    super::setup::initialize(&std::env::temp_dir());
}

pub(super) fn writer(path: &Path) -> Writer {
    initialize();
    Writer::new(Connection::open(path, VFS, Role::Writer).unwrap())
}

/// Runs a client's request. See [`Writer::execute`].
pub(super) fn execute(writer: &mut Writer, sqls: &[&str], shares: bool) -> Option<Executed> {
    let statements = sqls.iter().map(|sql| Statement { sql: sql.to_string(), parameters: Vec::new() }).collect();
    let options = Options { limits: &Limits::default(), reads: Reads::Counts, wants_rows: true, shares, stream: None };
    writer.execute(&Execute { statements, transaction: false }, &options).unwrap()
}

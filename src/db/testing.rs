//! Set-up that the tests of several modules share.

use std::path::Path;

use super::binding::connection::Connection;
use super::binding::fault::Fault;
use super::semantics::authorizer::Role;
use super::writes::execute::{Executed, Options, Reads};
use super::writes::writer::Writer;
use crate::command::{Execute, Limits, Statement};

pub(crate) const VFS: &str = "unix-excl";

pub(crate) fn initialize() {
    super::binding::setup::initialize(&std::env::temp_dir());
}

pub(crate) fn writer(path: &Path) -> Writer {
    initialize();
    Writer::new(Connection::open(path, VFS, Role::Writer).unwrap())
}

/// Runs a client's request. See [`Writer::execute`].
pub(crate) fn execute(writer: &mut Writer, sqls: &[&str], shares: bool) -> Option<Executed> {
    try_execute(writer, sqls, shares).unwrap()
}

/// Like [`execute`], for a request that may end with a fault.
pub(crate) fn try_execute(writer: &mut Writer, sqls: &[&str], shares: bool) -> Result<Option<Executed>, Fault> {
    let statements = sqls.iter().map(|sql| Statement { sql: sql.to_string(), parameters: Vec::new() }).collect();
    let options = Options { limits: &Limits::default(), reads: Reads::Counts, wants_rows: true, shares, stream: None };
    writer.execute(&Execute { statements, transaction: false }, &options)
}

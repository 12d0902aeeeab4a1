//! The one module that knows SQL's syntax. Other code asks it, and never looks for words in a statement's text.
//!
//! Where a statement is prepared on a connection, SQLite itself says what it does, through its authorizer. This module is for the
//! places before that: a client, a file, or a request that hasn't reached a database. Its tests compare it with SQLite.

mod alter_column;
mod class;
mod cost;
mod quote;
pub mod split;
mod token;
mod virtual_table;

pub use alter_column::{AlterColumn, ColumnDefinition, TableDefinition};
pub use class::{BeginMode, Class, Pragma, TemporaryObjects, Verb, classify, is_plain_control, surplus_word};
pub use cost::{TOKEN_BYTES, bytes_to_prepare, hash_shape};
pub use quote::{identifier, identifier_bytes, literal, write_quoted};
pub use split::{Splitter, statements};
pub use token::{Token, TokenKind, tokens, words};
pub use virtual_table::VirtualTable;

//! The only module that knows SQL's syntax. Other code calls it, and never searches a statement's text for words.
//!
//! Where a statement is prepared on a connection, SQLite's authorizer reports what the statement does. This module is
//! for code that has no connection yet: a client, the reader of a file, or a request that hasn't reached a database.
//! Its tests compare its results with SQLite's.

mod alter_column;
mod class;
mod cost;
pub mod dump;
pub mod flag;
mod quote;
pub mod split;
mod token;
mod values;
mod virtual_table;

pub use alter_column::{AlterColumn, ColumnDefinition, TableDefinition};
pub use class::{BeginMode, Class, Pragma, TemporaryObjects, Verb, classify, is_plain_control, surplus_word};
pub use cost::{TOKEN_BYTES, bytes_to_prepare, hash_shape};
pub use quote::{identifier, identifier_bytes, literal, write_quoted};
pub use split::{Splitter, statements};
pub use token::{Token, TokenKind, has_statement, tokens, words};
pub use values::{Lines, inserted_rows, line_breaks};
pub use virtual_table::VirtualTable;

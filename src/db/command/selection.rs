//! Selects writes by their SQL and their author, for the list of writes and for the undo of a part of a range.

use std::net::IpAddr;

use super::Author;
use super::writes::{self, Write};

/// A write is selected if it meets all conditions that are set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// A part of one of its statements, in lower case.
    pub text: Option<String>,
    pub user: Option<String>,
    pub address: Option<IpAddr>,
}

/// Queued requests share an entry, which doesn't say who has sent which.
#[derive(Debug, PartialEq, Eq)]
pub struct UnknownAuthors;

impl Selection {
    pub fn has_author(&self, author: &Author) -> bool {
        self.user.as_ref().is_none_or(|user| *user == author.user)
            && self.address.is_none_or(|address| Some(address) == author.ip())
    }

    pub fn has_text(&self, sql: &str) -> bool {
        self.text.as_ref().is_none_or(|text| sql.to_lowercase().contains(text))
    }

    /// Says for each request in an encoded `command` whether it is selected. A command that is no write has none.
    pub fn requests(&self, command: &[u8]) -> Result<Vec<bool>, UnknownAuthors> {
        let Some(write) = Write::of(command) else { return Ok(Vec::new()) };
        let borders = write.borders();
        let mut selected = vec![self.text.is_none(); borders.len() + 1];
        for (number, statement) in (0..).zip(write.statements()) {
            selected[borders.partition_point(|before| *before <= number)] |= self.has_text(&statement.sql);
        }
        let author = writes::author(command);
        if self.has_author(&author) || !selected.contains(&true) {
            return Ok(selected);
        }
        let may_be_user = author.user.is_empty() || self.user.as_ref().is_none_or(|user| *user == author.user);
        let may_be_address = author.ip().zip(self.address).is_none_or(|(found, wanted)| found == wanted);
        if !borders.is_empty() && may_be_user && may_be_address {
            Err(UnknownAuthors)
        } else {
            Ok(vec![false; selected.len()])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Execute, Kind, Statement, Statements};

    #[test]
    fn queued_requests_are_told_apart_by_their_text_but_not_by_their_address() {
        let mut statements = Statements::default();
        for sql in ["INSERT", "DELETE", "INSERT"] {
            statements.append([Statement { sql: sql.into(), parameters: Vec::new() }].into());
        }
        let kind = Some(Kind::Execute(Execute { statements, transaction: false }));
        let command = Command { kind, author: Some(Author::new(Some("job"), None)), ..Command::default() }.to_bytes();
        let mut selection = Selection { text: Some("delete".into()), user: Some("job".into()), address: None };
        assert_eq!(selection.requests(&command), Ok(vec![false, true, false]));
        selection.address = Some([127, 0, 0, 1].into());
        assert_eq!(selection.requests(&command), Err(UnknownAuthors));
        selection.user = Some("shop".into());
        assert_eq!(selection.requests(&command), Ok(vec![false; 3]));
    }
}

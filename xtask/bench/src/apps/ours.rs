//! rqlited as a database of the benchmark. Transactions use Hrana, and everything else uses rqlite's endpoints.
//!
//! The client formats its JSON by hand, and searches the responses for strings instead of parsing them. It has to be
//! cheap, because it shares the machine's cores with the server, and because it runs while its transaction holds the
//! write lock.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use harness::cluster::Cluster;
use harness::node::Node;

use super::workloads::{self, Form, Statement};
use super::{Client, Conflict, Database, ROUND_TRIP};
use crate::distance;

/// A cluster of one node or more, with the tables of the benchmark.
pub struct Ours {
    cluster: Cluster,
    leader: usize,
}

impl Ours {
    /// Starts the nodes with their default flags. `program` replaces the usual server.
    pub fn start(directory: &Path, nodes: usize, program: Option<&Path>) -> anyhow::Result<Self> {
        fs::create_dir_all(directory)?;
        let cluster = distance::form(tempfile::tempdir_in(directory)?, nodes, ROUND_TRIP, |node: &mut Node| {
            program.into_iter().for_each(|program| node.program = program.into());
        })?;
        let leader = cluster.leader(0);
        cluster.nodes[leader].execute(&workloads::schema("INTEGER"));
        Ok(Self { cluster, leader })
    }

    /// Panics unless the database has exactly `committed` transfers, and the balances show that each was applied
    /// completely.
    pub fn check_transfers(&self, committed: usize) {
        let sums = ["branch", "teller", "account"]
            .map(|table| format!("(SELECT total(balance) FROM {table}) = total(amount)"));
        let found = self.leader().query(&format!("SELECT count(*), {} FROM history", sums.join(" AND ")));
        assert_eq!(found, [serde_json::json!([committed, 1])], "each transfer counts once");
    }

    /// Shuts the nodes down cleanly.
    pub fn stop(mut self) {
        self.cluster.nodes.iter_mut().for_each(Node::stop);
    }

    fn leader(&self) -> &Node {
        &self.cluster.nodes[self.leader]
    }
}

impl Database for Ours {
    fn connect(&self) -> Box<dyn Client + Send> {
        Box::new(Stream::open(self.leader()))
    }

    fn processor_time(&self) -> Duration {
        self.leader().processor_time()
    }
}

/// An HTTP connection, and the Hrana stream on it.
pub struct Stream {
    connection: BufReader<TcpStream>,
    /// The baton for the next request, as JSON.
    baton: String,
}

impl Stream {
    pub fn open(node: &Node) -> Self {
        let connection = node.connect();
        connection.set_nodelay(true).unwrap();
        Self { connection: BufReader::new(connection), baton: "null".into() }
    }

    /// Runs a statement in the stream.
    pub fn execute(&mut self, sql: &str, arguments: &[i64]) -> Result<(), Conflict> {
        let response = self.pipeline(&format!(r#"{{"type":"execute","stmt":{}}}"#, hrana_statement(sql, arguments)));
        if response.contains(r#""code":"SQLITE_BUSY"#) {
            return Err(Conflict);
        }
        assert!(!response.contains(r#""type":"error""#), "{sql}: {response}");
        Ok(())
    }

    fn step_by_step(&mut self, begin: &str, statements: &[Statement]) -> Result<(), Conflict> {
        self.execute(begin, &[])?;
        if let Err(conflict) = statements.iter().try_for_each(|one| self.execute(one.sql, &one.arguments)) {
            self.execute("ROLLBACK", &[])?;
            return Err(conflict);
        }
        self.execute("COMMIT", &[])
    }

    /// Sends a transaction as `batch()` of libSQL's libraries does.
    fn batch(&mut self, statements: &[Statement]) {
        let after = |step: usize| format!(r#"{{"type":"ok","step":{step}}}"#);
        let step = |condition: &str, sql: &str, arguments: &[i64]| {
            format!(r#"{{"condition":{condition},"stmt":{}}}"#, hrana_statement(sql, arguments))
        };
        let mut steps = vec![step("null", "BEGIN IMMEDIATE", &[])];
        steps.extend(statements.iter().enumerate().map(|(n, one)| step(&after(n), one.sql, &one.arguments)));
        steps.push(step(&after(statements.len()), "COMMIT", &[]));
        steps.push(step(&format!(r#"{{"type":"not","cond":{}}}"#, after(statements.len() + 1)), "ROLLBACK", &[]));
        self.baton = "null".into();
        let response = self.pipeline(&format!(r#"{{"type":"batch","batch":{{"steps":[{}]}}}}"#, steps.join(",")));
        assert!(!response.contains(r#""message""#), "{response}");
    }

    fn pipeline(&mut self, request: &str) -> String {
        let response = self.post("/v3/pipeline", &format!(r#"{{"baton":{},"requests":[{request}]}}"#, self.baton));
        let baton = response.strip_prefix(r#"{"baton":""#).and_then(|rest| rest.split_once('"'));
        self.baton = format!("\"{}\"", baton.unwrap_or_else(|| panic!("no baton in {response}")).0);
        response
    }

    /// Sends statements to one of rqlite's endpoints.
    fn request(&mut self, path: &str, statements: &[Statement]) {
        let encode = |Statement { sql, arguments }: &Statement| {
            format!("[\"{sql}\"{}]", arguments.iter().map(|value| format!(",{value}")).collect::<String>())
        };
        let response = self.post(path, &format!("[{}]", statements.iter().map(encode).collect::<Vec<_>>().join(",")));
        assert!(!response.contains(r#""error""#), "{response}");
    }

    /// Sends a POST request, and returns the body of the response. The response must be short enough to have a
    /// `Content-Length`; chunked encoding isn't supported.
    fn post(&mut self, path: &str, body: &str) -> String {
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: bench\r\ncontent-type: application/json\r\ncontent-length: {}",
            body.len()
        );
        self.connection.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(self.connection.read_line(&mut head).unwrap() > 0, "the server has closed the connection");
        }
        head.make_ascii_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or_else(|| panic!("no length in {head}"))];
        self.connection.read_exact(&mut body).unwrap();
        let body = String::from_utf8(body).unwrap();
        assert!(head.starts_with("http/1.1 200"), "{head}{body}");
        body
    }
}

impl Client for Stream {
    fn run(&mut self, form: Form, statements: &[Statement]) -> Result<(), Conflict> {
        match form {
            Form::Locking => return self.step_by_step("BEGIN IMMEDIATE", statements),
            Form::Concurrent => return self.step_by_step("BEGIN CONCURRENT", statements),
            Form::Batch => self.batch(statements),
            Form::Queries => self.request("/db/query", statements),
            Form::Writes => self.request("/db/execute", statements),
        }
        Ok(())
    }
}

/// Formats a statement as Hrana's JSON. Nothing is escaped, because the benchmark's statements contain no character
/// that needs it.
fn hrana_statement(sql: &str, arguments: &[i64]) -> String {
    let arguments: Vec<_> =
        arguments.iter().map(|value| format!(r#"{{"type":"integer","value":"{value}"}}"#)).collect();
    format!(r#"{{"sql":"{sql}","args":[{}]}}"#, arguments.join(","))
}

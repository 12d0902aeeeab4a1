//! PostgreSQL as a database of the benchmark, with prepared statements and its default isolation level.
//!
//! The client implements the few protocol messages that it needs, instead of using a driver. A driver would switch on
//! features in crates that the server also uses, and cargo would then build the server a second time for the
//! benchmarks.
//!
//! Source: <https://www.postgresql.org/docs/current/protocol-message-formats.html>.

use std::collections::HashSet;
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use super::workloads::{self, Form, Statement};
use super::{Client, Conflict, Database, ROUND_TRIP};
use crate::distance;
use crate::postgres::Postgres;

/// Version 3.0 of the protocol.
const PROTOCOL: u32 = 3 << 16;

/// A primary server with the tables of the benchmark. If it has standbys, a commit waits for one of them, just as a
/// commit in rqlited waits for a quorum.
pub struct PostgresCluster {
    _standbys: Vec<Postgres>,
    primary: Postgres,
}

impl PostgresCluster {
    pub fn start(directory: &Path, nodes: usize) -> anyhow::Result<Self> {
        let primary = Postgres::start(&directory.join("primary"));
        let primary = primary.context("PostgreSQL isn't installed (`apt install postgresql`)")?;
        primary.execute(&workloads::schema("BIGSERIAL"));
        let standby = |number: usize| {
            let relay = distance::relay_to(primary.address(), ROUND_TRIP)?;
            Ok(primary.start_standby(&directory.join(format!("standby{number}")), &relay))
        };
        let standbys = (1..nodes).map(standby).collect::<anyhow::Result<Vec<_>>>()?;
        if !standbys.is_empty() {
            primary.execute("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'");
            primary.execute("SELECT pg_reload_conf()");
        }
        Ok(Self { _standbys: standbys, primary })
    }
}

impl Database for PostgresCluster {
    fn connect(&self) -> Box<dyn Client + Send> {
        let socket = TcpStream::connect(self.primary.address()).unwrap();
        socket.set_nodelay(true).unwrap();
        let mut connection =
            Connection { socket: BufReader::new(socket), unsent: Vec::new(), prepared: HashSet::new() };
        connection.add(b"", &[&PROTOCOL.to_be_bytes(), b"user\0postgres\0\0"]);
        connection.exchange();
        Box::new(connection)
    }

    fn processor_time(&self) -> Duration {
        self.primary.processor_time()
    }
}

struct Connection {
    socket: BufReader<TcpStream>,
    unsent: Vec<u8>,
    /// The memory addresses of the SQL strings that the server has prepared. The address also serves as the name of the
    /// prepared statement.
    prepared: HashSet<usize>,
}

impl Connection {
    /// Adds a message of this `kind` to those that are sent next.
    fn add(&mut self, kind: &[u8], parts: &[&[u8]]) {
        let length = 4 + parts.iter().map(|part| part.len()).sum::<usize>() as u32;
        self.unsent.extend(kind.iter().chain(&length.to_be_bytes()));
        parts.iter().for_each(|part| self.unsent.extend_from_slice(part));
    }

    /// Adds the messages that run a statement: Parse at its first use, Bind and Execute.
    fn add_statement(&mut self, sql: &'static str, arguments: &[i64]) {
        let address = sql.as_ptr().addr();
        let name = format!("{address:x}\0");
        if self.prepared.insert(address) {
            let numbered = (1..=arguments.len()).fold(sql.to_owned(), |sql, n| sql.replacen('?', &format!("${n}"), 1));
            self.add(b"P", &[name.as_bytes(), numbered.as_bytes(), b"\0\0\0"]);
        }
        let mut values = (arguments.len() as u16).to_be_bytes().to_vec();
        for text in arguments.iter().map(i64::to_string) {
            values.extend((text.len() as u32).to_be_bytes().iter().chain(text.as_bytes()));
        }
        self.add(b"B", &[b"\0", name.as_bytes(), b"\0\0", &values, b"\0\0"]);
        self.add(b"E", &[b"\0\0\0\0\0"]);
    }

    /// Ends a request with Sync, and waits for its response. Outside of BEGIN and COMMIT, a request is one transaction.
    fn request(&mut self) {
        self.add(b"S", &[]);
        self.exchange();
    }

    /// Sends the messages, and reads the responses up to ReadyForQuery.
    fn exchange(&mut self) {
        self.socket.get_mut().write_all(&self.unsent).unwrap();
        self.unsent.clear();
        let mut head = [0; 5];
        let mut body = Vec::new();
        while head[0] != b'Z' {
            self.socket.read_exact(&mut head).unwrap();
            let [kind, length @ ..] = head;
            body.resize(u32::from_be_bytes(length) as usize - 4, 0);
            self.socket.read_exact(&mut body).unwrap();
            assert_ne!(kind, b'E', "{}", String::from_utf8_lossy(&body));
        }
    }
}

impl Client for Connection {
    fn run(&mut self, form: Form, statements: &[Statement]) -> Result<(), Conflict> {
        let statements = statements.iter().map(|one| (one.sql, &one.arguments[..]));
        if matches!(form, Form::Locking | Form::Concurrent) {
            for (sql, arguments) in [("BEGIN", &[][..])].into_iter().chain(statements).chain([("COMMIT", &[][..])]) {
                self.add_statement(sql, arguments);
                self.request();
            }
        } else {
            statements.for_each(|(sql, arguments)| self.add_statement(sql, arguments));
            self.request();
        }
        Ok(())
    }
}

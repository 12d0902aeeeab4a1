//! Fuzzes the parsers of everything that arrives on the port for other nodes.

use std::collections::BTreeMap;
use std::io::{self, Cursor, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use prost::Message;
use rqlite::db::command::{Command, Execute};
use rqlite::format_version::LATEST;
use rqlite::peer::server::{Server, Service, serve};
use rqlite::peer::{Client, Connection, Error, Hello, Identity, Purpose};
use rqlite::raft::applied::Applied;
use rqlite::raft::types::proto::{self, request::Kind};
use rqlite::raft::types::{TypeConfig, Vote};
use rqlite::world::net::{BoxFuture, Listener, Net, Stream};
use rqlite::world::runtime;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_all().build().expect("a runtime"));

pub fn run(bytes: &[u8]) {
    decode(Bytes::copy_from_slice(bytes));
    RUNTIME.block_on(runtime::scope(1, async {
        let (done, is_done) = oneshot::channel();
        let caller = Caller { sent: Cursor::new(bytes.to_vec()), _done: done };
        let hello = Hello { node_id: "n1".into(), format_version: LATEST, ..Hello::default() };
        let identity = Identity::new(hello, Arc::default());
        let client = Client::new(Arc::new(Nowhere), Arc::new(identity), Arc::default(), Default::default());
        let decoder: Arc<dyn Service> = Arc::new(Decoder);
        let services = BTreeMap::from([(Purpose::Raft, decoder.clone()), (Purpose::Cluster, decoder)]);
        tokio::select! {
            () = serve(Box::new(Port(Some(caller))), Server { client, services }, 4) => {}
            _ = is_done => {}
        }
    }));
}

/// Decodes `message` as each of the types that it can be.
fn decode(message: Bytes) {
    match proto::Request::decode(message.clone()).ok().and_then(|request| request.kind) {
        Some(Kind::Append(request)) => drop(AppendEntriesRequest::<TypeConfig>::try_from(request)),
        Some(Kind::Vote(request) | Kind::PreVote(request)) => drop(request.convert(&Vote::new(1, "a".into()))),
        Some(Kind::Transfer(request)) => drop(TransferLeaderRequest::<TypeConfig>::try_from(request)),
        Some(Kind::Snapshot(request)) => drop(Applied::try_from(*request.applied.unwrap_or_default())),
        Some(Kind::Stage(_) | Kind::Recovered(_) | Kind::Read(_)) | None => {}
    }
    let _ = rqlite::cluster::proto::Request::decode(message.clone());
    let _ = Command::decode(message.clone());
    if let Ok(execute) = Execute::decode(message) {
        assert!(execute.statements.iter().count() <= execute.statements.size());
    }
}

/// Reads all requests on a connection.
struct Decoder;

impl Service for Decoder {
    fn serve(self: Arc<Self>, mut connection: Connection) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            while let Some(request) = connection.next_request().await? {
                decode(request);
                connection.next_part().await?;
            }
            Ok(())
        })
    }
}

/// Sends some bytes, and ignores the answers.
struct Caller {
    sent: Cursor<Vec<u8>>,
    /// Dropped with the connection. This ends the test.
    _done: oneshot::Sender<()>,
}

impl AsyncRead for Caller {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.sent).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Caller {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// A port that one caller connects to.
struct Port(Option<Caller>);

impl Listener for Port {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async {
            match self.0.take() {
                Some(caller) => Ok((Box::new(caller) as Box<dyn Stream>, SocketAddr::from(([127, 0, 0, 1], 1)))),
                None => std::future::pending().await,
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Err(ErrorKind::Unsupported.into())
    }
}

/// A network without any other node.
struct Nowhere;

impl Net for Nowhere {
    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async { Err(ErrorKind::Unsupported.into()) })
    }

    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async { Err(ErrorKind::ConnectionRefused.into()) })
    }

    fn resolve<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn services<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

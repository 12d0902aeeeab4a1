//! The first bytes on a connection. Any address that a node is given may belong to a running rqlite, so these bytes
//! must not harm rqlite.
//!
//! rqlite accepts 1 and 2 as the first byte, and closes the connection after any other byte. After a 2, rqlite reads a
//! length of eight bytes, and allocates that much memory before it checks a password. It would misread a hello as a huge
//! length. A node therefore sends only the following greetings. The table shows how each kind of server reacts:
//!
//! | | rqlite | this server up to 0.2.0 | this server |
//! |---|---|---|---|
//! | `a1` or `a2`, and a hello | closes | closes | answers |
//! | `02` and an empty hello, which has four bytes | waits | answers | answers |
//! | [`RQLITE_PROBE`] | answers | closes | closes |
//!
//! A node begins with the first greeting. If the connection is closed, the second and third greetings identify the
//! server, so that the operator learns what runs there.
//!
//! Source: `docs/reference/server.md`.

use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::FuturesUnordered;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::connection::Handshake;
use super::{Error, Hello, Purpose, identity};
use rqlite_base::world::{Listener, Net, Stream};

/// Added to the number of a [`Purpose`] to get a first byte that rqlite rejects.
const SAFE: u8 = 0xa0;

/// A request that asks rqlite's cluster service about its node. The request needs no password.
pub const RQLITE_PROBE: [u8; 11] = [2, 2, 0, 0, 0, 0, 0, 0, 0, 0x08, 0x01];

/// Maximum length of rqlite's answer, which contains only a URL and a version. If an answer of this server is misread
/// as such a length, the value is far larger.
const RQLITE_ANSWER_MAX: u64 = 4 << 10;

/// Limits for [`refuse_all`].
const CALLERS_MAX: usize = 64;
const CALLER_TIMEOUT: Duration = Duration::from_secs(5);

/// What answers at an address.
#[derive(Clone, Debug, PartialEq)]
pub enum Found {
    Node(Box<Hello>),
    Rqlite,
}

/// The part of rqlite's answer that identifies the server as rqlite.
#[derive(Message)]
struct RqliteNode {
    #[prost(string, tag = "1")]
    url: String,
}

/// Returns the purpose that the first byte of a connection stands for.
pub(crate) fn purpose_of(byte: u8) -> Option<Purpose> {
    [Purpose::Raft, Purpose::Cluster]
        .into_iter()
        .find(|purpose| [*purpose as u8, *purpose as u8 + SAFE].contains(&byte))
}

/// Connects to `address`, and exchanges hellos. Has no timeout of its own.
///
/// Errors: [`Error::Rqlite`] if rqlite runs at `address`; [`Error::Refused`] if the node is too old for the greeting.
pub(crate) async fn greet(
    net: &dyn Net,
    address: &str,
    purpose: Purpose,
    ours: &Hello,
) -> Result<(Handshake, Hello), Error> {
    let stream = net.connect(address).await?;
    match exchange(stream, purpose as u8 + SAFE, ours).await {
        Err(Error::Broken(closed)) => match identify(net, address).await {
            Some(Found::Rqlite) => Err(Error::Rqlite { address: address.into() }),
            Some(Found::Node(theirs)) if !theirs.greets_safely => match identity::check_format_version(ours, &theirs) {
                Err(reason) => Err(Error::Refused { address: address.into(), reason }),
                Ok(()) => Err(Error::Broken(closed)),
            },
            _ => Err(Error::Broken(closed)),
        },
        exchanged => exchanged,
    }
}

/// Finds out which kind of server runs at `address`. A node of this release also receives the hello `ours`. Has no
/// timeout of its own.
pub async fn meet(net: &dyn Net, address: &str, ours: &Hello) -> Option<Found> {
    let stream = net.connect(address).await.ok()?;
    match exchange(stream, Purpose::Cluster as u8 + SAFE, ours).await {
        Ok((_, theirs)) => Some(Found::Node(theirs.into())),
        Err(_) => identify(net, address).await,
    }
}

/// Returns the hello of the node at `address`, whatever its release. This node sends an empty hello, so that the other
/// node doesn't check the caller in turn. Has no timeout of its own.
pub(crate) async fn probe(net: &dyn Net, address: &str) -> Option<Hello> {
    let stream = net.connect(address).await.ok()?;
    Some(exchange(stream, Purpose::Cluster as u8, &Hello::default()).await.ok()?.1)
}

/// Answers each caller with the hello that `answer` computes from the caller's hello, and closes the connection.
pub async fn refuse_all<T>(listener: &mut dyn Listener, answer: &(dyn Fn(&Hello) -> Hello + Sync)) -> T {
    let refuse = async |mut stream: Box<dyn Stream>| {
        purpose_of(stream.read_u8().await.ok()?)?;
        let mut handshake = Handshake::new(stream);
        let theirs = handshake.receive().await.ok()?;
        handshake.send(&Hello { greets_safely: true, ..answer(&theirs) }).await.ok()
    };
    let mut callers = FuturesUnordered::new();
    loop {
        // The accept future is kept until it completes. With TLS, dropping it could abort a connection that is being
        // accepted.
        let mut accepting = listener.accept();
        let accepted = loop {
            tokio::select! {
                biased;
                Some(_) = callers.next() => {}
                accepted = &mut accepting, if callers.len() < CALLERS_MAX => break accepted,
            }
        };
        match accepted {
            Ok((stream, _)) => callers.push(timeout(CALLER_TIMEOUT, refuse(stream))),
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn exchange(mut stream: Box<dyn Stream>, first: u8, ours: &Hello) -> Result<(Handshake, Hello), Error> {
    stream.write_all(&[first]).await?;
    let mut handshake = Handshake::new(stream);
    handshake.send(ours).await?;
    let theirs = handshake.receive().await?;
    Ok((handshake, theirs))
}

/// Sends both probes in parallel, to find out whether a node of this server or rqlite runs at `address`.
async fn identify(net: &dyn Net, address: &str) -> Option<Found> {
    let as_rqlite = pin!(async { is_rqlite(net, address).await.map(|()| Found::Rqlite) });
    let as_node = pin!(async { probe(net, address).await.map(|theirs| Found::Node(theirs.into())) });
    match select(as_rqlite, as_node).await {
        Either::Left((None, as_node)) => as_node.await,
        Either::Right((None, as_rqlite)) => as_rqlite.await,
        Either::Left((found, _)) | Either::Right((found, _)) => found,
    }
}

async fn is_rqlite(net: &dyn Net, address: &str) -> Option<()> {
    let mut stream = net.connect(address).await.ok()?;
    stream.write_all(&RQLITE_PROBE).await.ok()?;
    stream.flush().await.ok()?;
    let length = stream.read_u64_le().await.ok().filter(|length| *length <= RQLITE_ANSWER_MAX)?;
    let mut answer = vec![0; length as usize];
    stream.read_exact(&mut answer).await.ok()?;
    RqliteNode::decode(&answer[..]).ok()?.url.starts_with("http").then_some(())
}

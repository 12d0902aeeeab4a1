//! An object store whose connections go silent in the middle of each answer. Reads from it must fail instead of
//! hanging.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use rqlite::objects::s3::S3;
use rqlite::objects::{Bucket, Error, Http};
use rqlite::world::host::{Facts, Host};
use rqlite::world::net::{BoxFuture, Listener};
use rqlite::world::runtime::scope;
use rqlite::world::{Net, Stream, World, os};
use sim::cluster::object_store::{PORT, location};
use sim::world::disk::SimDisk;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::time::timeout;

/// The head of an answer, and the beginning of its body.
const ANSWER: &str = "HTTP/1.1 200 OK\r\ncontent-length: 1000\r\netag: \"1\"\r\n\
    last-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\r\n<ListBucketResult>";

/// Long enough for all attempts.
const HANG_TIMEOUT: Duration = Duration::from_secs(1800);

#[tokio::test(start_paused = true)]
async fn an_answer_that_stalls_is_given_up() {
    let world = World { net: Arc::new(Stalling), host: Arc::new(Bare), disk: Arc::new(SimDisk::new(1)), ..os::world() };
    let settings = serde_json::from_value(location(PORT, "db")).unwrap();
    let store = S3::open(&Http::new(&world).unwrap(), &settings).unwrap();
    scope(1, async {
        let listed = timeout(HANG_TIMEOUT, store.names("db")).await.expect("the list hangs");
        assert!(matches!(&listed, Err(Error::Unavailable(why)) if why.contains("does not answer")), "{listed:?}");

        let (_, content) = store.read("db").await.unwrap();
        let read = timeout(HANG_TIMEOUT, content.try_collect::<Vec<_>>()).await.expect("the download hangs");
        assert!(matches!(read, Err(Error::Failed(_))), "{read:?}");
    })
    .await;
}

/// A network in memory. Each connection returns [`ANSWER`], and then stays open without sending more.
struct Stalling;

impl Net for Stalling {
    fn connect<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        let (client, mut server) = duplex(1 << 16);
        tokio::spawn(async move {
            server.read_u8().await.unwrap();
            server.write_all(ANSWER.as_bytes()).await.unwrap();
            pending::<()>().await;
        });
        Box::pin(async { Ok(Box::new(client) as Box<dyn Stream>) })
    }

    fn listen<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        unreachable!("a client only connects")
    }

    fn resolve<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        unreachable!("a client only connects")
    }

    fn services<'a>(&'a self, _name: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        unreachable!("a client only connects")
    }
}

/// A machine without environment variables, so that the settings of the real one don't matter.
struct Bare;

impl Host for Bare {
    fn facts(&self) -> Facts {
        Facts::default()
    }

    fn descriptors(&self) -> usize {
        256
    }

    fn env(&self, _name: &str) -> Option<String> {
        None
    }

    fn print(&self, _text: &[u8]) -> io::Result<()> {
        Ok(())
    }
}

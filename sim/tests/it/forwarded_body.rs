//! The body of a forwarded request is checked against its checksum before the leader acts on it.

use std::path::Path;
use std::sync::Arc;

use http_body_util::BodyExt;
use prost::Message;
use rqlite::auth::Auth;
use rqlite::cluster::forward::{Api, NotLeader};
use rqlite::cluster::service::{BATCH_PERMITS, ClusterService};
use rqlite::cluster::{Client, WaitingNodes, proto};
use rqlite::peer::Purpose;
use sim::world::disk::SimDisk;
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::{Semaphore, watch};

use crate::single_port::{CALL_TIMEOUT, SinglePort};
use crate::single_store::{DATA, PLENTY, SingleStore, process};

const BODY: &[u8] = br#"["DELETE FROM t WHERE id = 1"]"#;

/// The same body with one flipped bit. It is still valid, so nothing but the checksum can reveal the damage.
const DAMAGED: &[u8] = br#"["DELETE FROM t WHERE id < 1"]"#;

#[test]
fn a_body_that_was_damaged_on_its_way_does_not_reach_the_api() {
    process(async {
        let served = SingleStore::start(SimDisk::new(1), PLENTY).await;
        let (sender, mut bodies) = unbounded_channel();
        let api: Api = Arc::new(move |request| {
            let sender = sender.clone();
            Box::pin(async move {
                sender.send(request.into_body().collect().await.unwrap().to_bytes()).unwrap();
                Err(NotLeader(String::new()))
            })
        });
        let client = Client::new(served.store.members().client().clone(), None);
        let service = ClusterService {
            store: served.store.clone(),
            waiting: Arc::new(WaitingNodes::new(&served.world, Path::new(DATA), 0, client)),
            api,
            auth: Auth::open(&served.world, None, Arc::default()).unwrap(),
            metrics: Arc::default(),
            batch_permits: Semaphore::new(BATCH_PERMITS),
            closing: watch::Sender::new(false),
        };
        let port = SinglePort::open(&served.store, Purpose::Cluster, Arc::new(service));

        for (arrives, want) in [(BODY, Some(BODY)), (DAMAGED, None)] {
            let forward =
                proto::Forward { method: "POST".into(), path_and_query: "/db/execute".into(), ..Default::default() };
            let request = proto::Request { credentials: None, kind: Some(proto::request::Kind::Forward(forward)) };
            let mut connection = port.connect("2").await;
            connection.begin(request.encode_to_vec().into()).await.unwrap();
            connection.chunk(arrives.into()).await.unwrap();
            connection.end(crc32c::crc32c(BODY)).await.unwrap();
            assert_eq!(connection.answer(CALL_TIMEOUT).await.is_ok(), want.is_some());
            assert_eq!(bodies.try_recv().ok().as_deref(), want);
        }
    });
}

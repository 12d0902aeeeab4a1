//! TCP connections with `TCP_NODELAY`, and name lookup.
//!
//! A connection may be idle forever. But if the other end has vanished, keep-alive probes close it after two and a half
//! minutes, as in Go.
//!
//! Host names are resolved by the system. It has no call for SRV records, so a library looks those up. While the lookup
//! of a name fails, connections go to that name's last known address.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_resolver::TokioResolver;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::RData;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::time::{Instant, timeout};

use rqlite_base::world::net::{BoxFuture, Listener, Net, Stream};

/// Go's defaults (`net/tcpsock.go`): the first probe after 15 s without data, then one every 15 s. After 9 probes
/// without an answer the connection ends.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(15)).with_interval(Duration::from_secs(15)).with_retries(9);

/// How long a lookup may take if the name has a last known address to fall back on. It is short, because a node's
/// timeout for connecting isn't much longer.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// After a lookup has failed, the last known address is used for this long without a new lookup. This limits the number
/// of hanging lookups, each of which blocks a thread for up to half a minute.
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Tcp {
    /// The last address of each name.
    known: Mutex<BTreeMap<String, LastAddress>>,
}

/// The last connection to a name (`host:port`).
#[derive(Clone, Copy, Debug)]
struct LastAddress {
    address: SocketAddr,
    /// When a lookup of the name last failed, if none has succeeded since.
    failed: Option<Instant>,
}

struct Port(TcpListener);

impl Net for Tcp {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = match address.strip_prefix(':').and_then(|port| port.parse().ok()) {
                // Without a host, listen on every address of this machine, as Go does.
                Some(port) => {
                    let all: [SocketAddr; 2] =
                        [(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()];
                    TcpListener::bind(&all[..]).await?
                }
                None => TcpListener::bind(address).await?,
            };
            Ok(Box::new(Port(listener)) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let name = with_host(address);
            let known = self.known.lock().get(&*name).copied();
            let (addresses, failed) = addresses(known, async { Ok(lookup_host(&*name).await?.collect()) }).await?;
            if let Some(known) = self.known.lock().get_mut(&*name) {
                known.failed = failed;
            }
            let stream = prepared(TcpStream::connect(&addresses[..]).await?)?;
            let known = LastAddress { address: stream.peer_addr()?, failed };
            self.known.lock().insert(name.into_owned(), known);
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { Ok(lookup_host(&*with_host(address)).await?.collect()) })
    }

    fn services<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move {
            // Read the system's settings each time, because they may change.
            let resolver = TokioResolver::builder_tokio().and_then(|builder| builder.build());
            services(&resolver.map_err(io::Error::other)?, name).await.map_err(io::Error::other)
        })
    }
}

impl Listener for Port {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.0.accept().await?;
            Ok((Box::new(prepared(stream)?) as Box<dyn Stream>, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// Returns the addresses that `lookup` finds. If the lookup fails or hangs, returns the last known address and the time
/// of the failure instead.
async fn addresses(
    known: Option<LastAddress>,
    lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
) -> io::Result<(Vec<SocketAddr>, Option<Instant>)> {
    let Some(LastAddress { address, failed }) = known else { return Ok((lookup.await?, None)) };
    if failed.is_some_and(|failed| failed.elapsed() < LOOKUP_RETRY_INTERVAL) {
        return Ok((vec![address], failed));
    }
    match timeout(LOOKUP_TIMEOUT, lookup).await {
        Ok(Ok(found)) => Ok((found, None)),
        _ => Ok((vec![address], Some(Instant::now()))),
    }
}

/// Without a host, an address means this machine, as in Go.
fn with_host(address: &str) -> Cow<'_, str> {
    if address.starts_with(':') { format!("localhost{address}").into() } else { address.into() }
}

fn prepared(stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
    Ok(stream)
}

async fn services(resolver: &TokioResolver, name: &str) -> Result<Vec<String>, NetError> {
    let found = resolver.srv_lookup(name).await?;
    let service = |data: &RData| match data {
        RData::SRV(srv) => Some(format!("{}:{}", srv.target.to_utf8().trim_end_matches('.'), srv.port)),
        // An alias (CNAME) that leads to the SRV records.
        _ => None,
    };
    Ok(found.answers().iter().filter_map(|record| service(&record.data)).collect())
}

#[cfg(test)]
mod tests {
    use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig};
    use hickory_resolver::net::runtime::TokioRuntimeProvider;
    use hickory_resolver::proto::op::{Message, ResponseCode};
    use hickory_resolver::proto::rr::rdata::SRV;
    use hickory_resolver::proto::rr::{Name, Record};
    use tokio::net::UdpSocket;

    use super::*;

    #[tokio::test]
    async fn idle_connections_are_probed() {
        let port = Port(TcpListener::bind("127.0.0.1:0").await.unwrap());
        let address = port.local_addr().unwrap().to_string();
        let (connected, accepted) = tokio::join!(TcpStream::connect(&address), port.0.accept());
        for stream in [prepared(connected.unwrap()).unwrap(), prepared(accepted.unwrap().0).unwrap()] {
            let socket = SockRef::from(&stream);
            assert!(socket.keepalive().unwrap() && socket.tcp_nodelay().unwrap());
            assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(15));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_keeps_its_last_address_while_lookups_fail() {
        let (old, new): (SocketAddr, SocketAddr) = ("10.0.0.1:1".parse().unwrap(), "10.0.0.2:1".parse().unwrap());
        let fails = || async { Err(io::ErrorKind::NotFound.into()) };
        let hangs = std::future::pending;
        assert!(addresses(None, fails()).await.is_err());
        let known = |failed| Some(LastAddress { address: old, failed });
        assert_eq!(addresses(known(None), async { Ok(vec![new]) }).await.unwrap(), (vec![new], None));
        let (found, failed) = addresses(known(None), fails()).await.unwrap();
        assert!(found == [old] && failed.is_some());
        let (found, failed) = addresses(known(None), hangs()).await.unwrap();
        assert!(found == [old] && failed.is_some());
        // The next lookup is some seconds later.
        assert_eq!(addresses(known(failed), async { Ok(vec![new]) }).await.unwrap().0, [old]);
        tokio::time::advance(LOOKUP_RETRY_INTERVAL).await;
        assert_eq!(addresses(known(failed), async { Ok(vec![new]) }).await.unwrap(), (vec![new], None));
    }

    #[tokio::test]
    async fn a_service_is_found_by_its_records() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let server = tokio::spawn(async move {
            let mut bytes = [0; 1500];
            loop {
                let (length, from) = socket.recv_from(&mut bytes).await.unwrap();
                let asked = Message::from_vec(&bytes[..length]).unwrap();
                let query = asked.queries[0].clone();
                let mut answer = asked.into_response();
                match query.name().to_string().as_str() {
                    "_rqlite._tcp.there.test." => {
                        for (port, target) in [(4002, "one.test."), (5002, "two.test.")] {
                            let srv = SRV::new(0, 0, port, Name::from_ascii(target).unwrap());
                            answer.add_answer(Record::from_rdata(query.name().clone(), 60, RData::SRV(srv)));
                        }
                    }
                    _ => answer.metadata.response_code = ResponseCode::NXDomain,
                }
                socket.send_to(&answer.to_vec().unwrap(), from).await.unwrap();
            }
        });
        let mut connection = ConnectionConfig::udp();
        connection.port = address.port();
        let server_config = NameServerConfig::new(address.ip(), true, vec![connection]);
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![server_config]);
        let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        let resolver = builder.build().unwrap();

        let mut found = services(&resolver, "_rqlite._tcp.there.test.").await.unwrap();
        found.sort();
        assert_eq!(found, ["one.test:4002", "two.test:5002"]);
        assert!(services(&resolver, "_rqlite._tcp.nowhere.test.").await.unwrap_err().is_no_records_found());
        server.abort();
    }
}

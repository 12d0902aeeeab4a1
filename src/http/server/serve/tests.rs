//! Checks that the same requests get the same responses with and without [`small`].

use std::convert::Infallible;

use bytes::Bytes;
use futures::{FutureExt, stream};
use hyper::StatusCode;
use hyper::header::{CONTENT_LENGTH, EXPECT, HeaderName, HeaderValue};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::Value;
use tokio::io::{AsyncReadExt, DuplexStream};
use tokio::time::{Instant, sleep};

use super::*;
use crate::api::Body;
use crate::responses::response;
use rqlite_base::world::runtime::scope;

/// A time that is longer than every timeout of the server.
const LONG: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug)]
enum Mode {
    SmallFirst,
    HyperOnly,
}

/// A client's connection, and the sender that tells the server to stop.
struct Client {
    stream: DuplexStream,
    stopping: watch::Sender<()>,
}

impl Client {
    async fn connect<F: Future<Output = Response> + Send + 'static>(
        mode: Mode,
        answer: impl Fn(Request, Idle) -> F + Send + Sync + 'static,
    ) -> Self {
        let (ours, stream) = tokio::io::duplex(1 << 20);
        let connection = Connections::new(1).admit().await;
        let watched = connection.watch(Box::new(ours));
        let server = server(false);
        let (stopping, stop) = watch::channel(());
        match mode {
            Mode::SmallFirst => spawn(serve_connection(watched, connection, server, answer, stop)),
            Mode::HyperOnly => spawn(with_hyper(watched, connection, server, answer, stop, None)),
        };
        Self { stream, stopping }
    }

    /// Sends `pieces` one after the other, with a pause after each, so that the server reads each piece separately.
    async fn send(&mut self, pieces: &[&[u8]]) {
        for piece in pieces {
            // The server may have closed the connection.
            let _ = self.stream.write_all(piece).await;
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns all that the server sends until it closes the connection, or does nothing more.
    async fn receive(&mut self) -> String {
        let mut received = Vec::new();
        while let Ok(Ok(1..)) = timeout(LONG, self.stream.read_buf(&mut received)).await {}
        String::from_utf8_lossy(&received).into_owned()
    }
}

/// Sends `bytes`, split at `cuts`, and returns the responses. Both modes must agree, except for the date that hyper
/// adds.
#[track_caller]
fn check<F: Future<Output = Response> + Send + 'static>(
    bytes: &[u8],
    mut cuts: Vec<usize>,
    answer: impl Fn(Request, Idle) -> F + Clone + Send + Sync + 'static,
) -> String {
    cuts.extend([0, bytes.len()]);
    cuts.sort();
    let pieces: Vec<_> = cuts.windows(2).map(|ends| &bytes[ends[0]..ends[1]]).collect();
    let [small, hyper] = [Mode::SmallFirst, Mode::HyperOnly].map(|mode| {
        run(async {
            let mut client = Client::connect(mode, answer.clone()).await;
            client.send(&pieces).await;
            client.receive().await
        })
    });
    let without_date = |text: &str| -> Vec<_> {
        text.split("\r\n").filter(|line| !line.starts_with("Date: ")).map(String::from).collect()
    };
    assert_eq!(without_date(&small), without_date(&hyper), "{:?} cut at {cuts:?}", String::from_utf8_lossy(bytes));
    small
}

fn run<F: Future>(test: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(scope(1, test))
}

/// Returns everything that an endpoint can see of a request.
async fn show(request: Request) -> String {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes()).map_err(|error| error.to_string());
    format!("{} {} {:?} {:?} {body:?}", head.method, head.uri, head.version, head.headers)
}

#[test]
fn recorded_requests() {
    let mut by_hyper = 0;
    for (number, line) in include_str!("../../../../fixtures/http/http-cases.jsonl").lines().enumerate() {
        let case: Value = serde_json::from_str(line).unwrap();
        let request = &case["request"];
        let recorded = case["response"].clone();
        let method = request["method"].as_str().unwrap();
        let path = request["path"].as_str().unwrap();
        let body = request["body"].as_str().unwrap_or_default();
        let mut bytes = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n", body.len());
        for (name, value) in request["headers"].as_object().unwrap() {
            bytes += &format!("{name}: {}\r\n", value.as_str().unwrap());
        }
        bytes += &format!("\r\n{body}");
        let answer = move |request, _| {
            let recorded = recorded.clone();
            async move {
                let mut response = Response::new(format!("{}{}", recorded["body"], show(request).await).into());
                *response.status_mut() = StatusCode::from_u16(recorded["status"].as_u64().unwrap() as u16).unwrap();
                for (name, value) in recorded["headers"].as_object().unwrap() {
                    let name = HeaderName::try_from(name).unwrap();
                    response.headers_mut().insert(name, value.as_str().unwrap_or_default().parse().unwrap());
                }
                response
            }
        };
        let received = check(bytes.as_bytes(), vec![number * 37 % bytes.len()], answer);
        assert!(received.starts_with("HTTP/1.1 "), "{line}");
        by_hyper += usize::from(received.contains("\r\nDate: "));
    }
    assert_eq!(by_hyper, 8, "only HEAD, OPTIONS and PUT need hyper");
}

proptest! {
    #[test]
    fn random_requests(requests in vec(request(), 1..4), cuts in vec(any::<Index>(), 0..4)) {
        let bytes = requests.concat();
        check(&bytes, cuts.iter().map(|cut| cut.index(bytes.len())).collect(), answer_by_path);
    }
}

/// The fast path hands this request to hyper with all but its last byte.
#[test]
fn a_request_that_is_one_byte_too_long_for_the_fast_path() {
    let request =
        format!("GET /broken HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 8125\r\n\r\n{}", "x".repeat(8125));
    assert_eq!(check(request.as_bytes(), Vec::new(), answer_by_path), "HTTP/1.1 100 Continue\r\n\r\n");
}

/// A handler that returns a different kind of response for each path.
async fn answer_by_path(request: Request, _: Idle) -> Response {
    let path = request.uri().path().to_string();
    let expects_continue = request.headers().contains_key(EXPECT);
    let seen = Bytes::from(show(request).await);
    if expects_continue {
        // Let hyper send its `100 Continue`. If the client hasn't waited for it, it may still be in hyper's buffer,
        // depending on how the reads have split the body. A response that breaks at once would discard it.
        tokio::task::yield_now().await;
    }
    let pieces = |last| Body::from_stream(stream::iter([Ok(seen.clone()), last]));
    match path.as_str() {
        "/bare" => response::empty(StatusCode::UNAUTHORIZED),
        "/nothing" => response::empty(StatusCode::NO_CONTENT),
        "/pieces" => Response::new(pieces(Ok::<_, Infallible>(Bytes::from_static(b"the end")))),
        "/broken" => Response::new(Body::from_stream(stream::iter([Ok(seen), Err("broken")]))),
        "/empty" => with_length(Bytes::new()),
        _ => with_length(seen),
    }
}

fn with_length(body: Bytes) -> Response {
    let length = body.len().into();
    let mut response = response::ok(response::TEXT, body);
    response.headers_mut().insert(CONTENT_LENGTH, length);
    response.headers_mut().append("x-other", HeaderValue::from_static("1"));
    response.headers_mut().append("x-other", HeaderValue::from_static("2"));
    response
}

/// Returns the bytes of a request, which may be wrong in many ways.
fn request() -> impl Strategy<Value = Vec<u8>> {
    let line = (
        select(vec!["GET", "POST", "POST", "POST", "HEAD", "PUT", "OPTIONS", "get", "", "\r\nPOST"]),
        select(vec![
            "/",
            "/a?b=%20",
            "/bare",
            "/nothing",
            "/empty",
            "/pieces",
            "/broken",
            "http://a:1/b",
            "*",
            "a",
            "/\u{e9}",
            "/ /",
        ]),
        select(vec!["HTTP/1.1", "HTTP/1.1", "HTTP/1.1", "HTTP/1.1", "HTTP/1.0", "HTTP/2.0", ""]),
    );
    let field = select(vec![
        "Host: a",
        "Accept: */*",
        "accept:  a \t",
        "X-Odd: \u{e9}\u{7f}",
        "X-Other: \u{e9}",
        "X-Empty:",
        "X-Space : a",
        " folded",
        "nothing",
        "Connection: keep-alive",
        "Connection: close",
        "Connection: Upgrade, keep-alive",
        "Upgrade: h2c",
        "TE: trailers",
        "Expect: 100-continue",
        "Transfer-Encoding: chunked",
        "Content-Length: 3",
        "Content-Length: +3",
        "Content-Length: 3, 3",
    ]);
    let body = select(vec!["", "abc", "3\r\nabc\r\n0\r\n\r\n"]).prop_map(String::from);
    let body = prop_oneof![4 => body, 1 => (8000..8300_usize).prop_map(|length| "x".repeat(length))];
    // The difference between the announced Content-Length and the real length. With `None`, no length is announced.
    let wrong = prop_oneof![9 => Just(Some(0)), 1 => Just(None), 1 => (-2..3_isize).prop_map(Some)];
    (line, vec(field, 0..4), body, wrong).prop_map(|((method, path, version), fields, body, wrong)| {
        let length = wrong.map(|wrong| format!("Content-Length: {}\r\n", body.len() as isize + wrong));
        let fields = fields.iter().map(|field| format!("{field}\r\n")).collect::<String>();
        format!("{method} {path} {version}\r\n{fields}{}\r\n{body}", length.unwrap_or_default()).into_bytes()
    })
}

const REQUEST: &[u8] = b"POST / HTTP/1.1\r\nContent-Length: 1\r\n\r\n1";

#[test]
fn a_stop_waits_only_for_running_requests() {
    for mode in [Mode::SmallFirst, Mode::HyperOnly] {
        run(async {
            let began = Instant::now();
            let answer = |_, _| sleep(Duration::from_secs(2)).map(|()| response::empty(StatusCode::OK));
            let mut idle = Client::connect(mode, answer).await;
            let mut busy = Client::connect(mode, answer).await;
            busy.send(&[REQUEST, REQUEST]).await;
            idle.stopping.send(()).unwrap();
            busy.stopping.send(()).unwrap();
            assert_eq!(idle.receive().await, "", "{mode:?}");
            assert!(began.elapsed() < Duration::from_secs(1), "{mode:?}");
            let received = busy.receive().await;
            assert!(received.contains("\r\nConnection: close\r\n"), "{mode:?}: {received}");
            assert_eq!(received.matches("HTTP/1.1 200 OK").count(), 1, "{mode:?}: {received}");
            assert!(began.elapsed() < Duration::from_secs(3), "{mode:?}");
        });
    }
}

#[test]
fn a_request_ends_when_its_client_leaves() {
    for mode in [Mode::SmallFirst, Mode::HyperOnly] {
        run(async {
            let running = Arc::new(());
            let held = running.clone();
            let answer = move |_, _| {
                let held = held.clone();
                async move {
                    sleep(LONG).await;
                    drop(held);
                    response::empty(StatusCode::OK)
                }
            };
            let mut client = Client::connect(mode, answer).await;
            client.send(&[REQUEST]).await;
            assert_eq!(Arc::strong_count(&running), 3, "{mode:?}");
            drop(client.stream);
            sleep(Duration::from_millis(1)).await;
            assert_eq!(Arc::strong_count(&running), 1, "{mode:?}");
        });
    }
}

//! A node as a process. Tests start it on a directory, send it HTTP requests, and kill it.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use ureq::Agent;
use ureq::http::{Request, Response};

pub use crate::ports::free_address;
use crate::programs;
use crate::wait::{WAIT_TIMEOUT, in_time};

/// How often a waiting test checks the node.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Flags that make nodes elect a leader in half of the default time. These timeouts must not be shorter than the lease,
/// which keeps its default of 500 ms: with a shorter lease, leaders on a busy machine would step down in the middle of
/// a test.
const SHORT_TIMEOUTS: [&str; 2] = ["-raft-heartbeat-timeout=500ms", "-raft-election-timeout=500ms"];

/// A node that can be started again and again. It is killed when it goes out of scope.
pub struct Node {
    /// The server that the next start runs.
    pub program: PathBuf,
    pub data_dir: PathBuf,
    /// The file that collects the standard error of all the node's runs.
    log: PathBuf,
    http: String,
    raft: String,
    /// Flags for Raft's timeouts. They come before `flags` on the command line, so that `flags` can override them.
    timeouts: &'static [&'static str],
    flags: Vec<String>,
    environment: Vec<(String, String)>,
    /// Arguments of `ulimit`.
    limits: Vec<String>,
    /// A command that runs the program, with its arguments.
    wrapper: Vec<String>,
    process: Option<Child>,
    /// The directory of a [`Node::temporary`], which is removed after the process has ended.
    directory: Option<TempDir>,
}

/// The status and the whole body of an answer.
pub struct Answer {
    pub status: u16,
    pub body: Vec<u8>,
}

impl Node {
    /// A node that isn't started yet.
    pub fn new(directory: &Path, flags: &[&str]) -> Node {
        Node {
            program: programs::rqlited(),
            data_dir: directory.join("data"),
            log: directory.join("log"),
            http: free_address(),
            raft: free_address(),
            timeouts: &SHORT_TIMEOUTS,
            flags: flags.iter().map(|flag| flag.to_string()).collect(),
            environment: Vec::new(),
            limits: Vec::new(),
            wrapper: Vec::new(),
            process: None,
            directory: None,
        }
    }

    /// A node that isn't started yet, in a temporary directory of its own.
    pub fn temporary(flags: &[&str]) -> Node {
        let directory = tempfile::tempdir().unwrap();
        let mut node = Node::new(directory.path(), flags);
        node.directory = Some(directory);
        node
    }

    /// A node that is ready, in a temporary directory of its own.
    #[track_caller]
    pub fn started(flags: &[&str]) -> Node {
        let mut node = Node::temporary(flags);
        node.start();
        node
    }

    /// The address for clients.
    pub fn http(&self) -> &str {
        &self.http
    }

    /// The address for other nodes.
    pub fn raft(&self) -> String {
        self.raft.clone()
    }

    /// Gives the node other addresses, for clients and for nodes, from its next start on.
    pub fn relocate(&mut self) {
        self.http = free_address();
        self.raft = free_address();
    }

    /// Sets an environment variable, from the next start on.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.environment.push((name.into(), value.into()));
    }

    /// Limits the node's resources from the next start on. Each limit is a list of arguments for `ulimit`, such as `-n
    /// 1024`.
    pub fn set_limits(&mut self, limits: &[&str]) {
        self.limits = limits.iter().map(|limit| limit.to_string()).collect();
    }

    /// Lets a command such as `valgrind` run the program, from the next start on. The command must not fork.
    pub fn set_wrapper(&mut self, command: &[&str]) {
        self.wrapper = command.iter().map(|word| word.to_string()).collect();
    }

    /// Gives the node Raft's default timeouts instead of short ones, from the next start on.
    pub fn use_default_timeouts(&mut self) {
        self.timeouts = &[];
    }

    /// Replaces all flags, from the next start on.
    pub fn set_flags(&mut self, flags: &[&str]) {
        self.flags = flags.iter().map(|flag| flag.to_string()).collect();
    }

    /// Adds flags, from the next start on. If a flag comes twice, the last one counts.
    pub fn add_flags(&mut self, flags: &[&str]) {
        self.flags.extend(flags.iter().map(|flag| flag.to_string()));
    }

    /// Starts the node and waits until it is ready.
    #[track_caller]
    pub fn start(&mut self) {
        self.spawn();
        self.wait_until_ready();
    }

    #[track_caller]
    pub fn spawn(&mut self) {
        assert!(self.process.is_none(), "the node runs already");
        let log = File::options().create(true).append(true).open(&self.log).unwrap();
        self.process = Some(self.command().stdout(Stdio::null()).stderr(log).spawn().unwrap());
    }

    /// Starts the node with its log going to a pipe, and returns the reading end. The harness doesn't read from the
    /// pipe.
    pub fn spawn_with_pipe(&mut self) -> ChildStderr {
        let mut process = self.command().stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let log = process.stderr.take().expect("it is a pipe");
        self.process = Some(process);
        log
    }

    /// The command that starts the node.
    pub fn command(&self) -> Command {
        // The shell sets the limits and then `exec`s the server, which therefore keeps the shell's process id.
        let limits: String = self.limits.iter().map(|limit| format!("ulimit {limit} && ")).collect();
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{limits}exec \"$0\" \"$@\"")]).args(&self.wrapper).arg(&self.program);
        command.args(["-node-id", "1", "-http-addr", &self.http, "-raft-addr", &self.raft]);
        command.args(self.timeouts).args(&self.flags).arg(&self.data_dir).envs(self.environment.iter().cloned());
        command
    }

    /// Waits until `holds` returns true, but no longer than [`WAIT_TIMEOUT`].
    #[track_caller]
    pub fn wait_until(&self, holds: impl Fn(&Node) -> bool) {
        assert!(in_time(POLL_INTERVAL, || holds(self)), "waited too long for a condition\n{}", self.log());
    }

    /// Waits until the log contains `text`. A node writes its log from a separate thread, so a line can reach the file
    /// after the response to the request that caused it.
    #[track_caller]
    pub fn expect_log(&self, text: &str) {
        assert!(in_time(POLL_INTERVAL, || self.log().contains(text)), "the log lacks {text:?}\n{}", self.log());
    }

    #[track_caller]
    pub fn wait_until_ready(&mut self) {
        let agent = self.agent();
        let url = self.url("/readyz");
        let mut ended = None;
        let is_settled = in_time(POLL_INTERVAL, || {
            if try_get(&agent, &url).is_ok_and(|answer| answer.status == 200) {
                return true;
            }
            ended = self.process.as_mut().expect("the node runs").try_wait().unwrap();
            ended.is_some()
        });
        if let Some(status) = ended {
            panic!("the node ended: {status}\n{}", self.log());
        }
        assert!(is_settled, "the node isn't ready\n{}", self.log());
    }

    /// Stops the node with SIGTERM, and fails the test unless it ends with success.
    #[track_caller]
    pub fn stop(&mut self) {
        self.signal(libc::SIGTERM);
        let status = self.wait();
        assert!(status.success(), "the node ended: {status}\n{}", self.log());
    }

    /// Kills the node with SIGKILL.
    pub fn kill(&mut self) {
        self.signal(libc::SIGKILL);
        self.wait();
    }

    /// Sends a signal. Other threads may be using the node at the same time.
    pub fn signal(&self, signal: libc::c_int) {
        // SAFETY: the child wasn't waited for yet, so the id is still its own.
        let sent = unsafe { libc::kill(self.process_id() as libc::pid_t, signal) };
        assert_eq!(sent, 0, "no process to signal");
    }

    /// Waits until the node ends, but no longer than [`WAIT_TIMEOUT`].
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        let mut process = self.process.take().expect("the node runs");
        if !in_time(POLL_INTERVAL, || process.try_wait().unwrap().is_some()) {
            let _ = process.kill();
            let _ = process.wait();
            panic!("the node doesn't end\n{}", self.log());
        }
        process.wait().unwrap()
    }

    pub fn process_id(&self) -> u32 {
        self.process.as_ref().expect("the node runs").id()
    }

    /// Opens a connection, for tests that behave like a bad client.
    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(&self.http).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        stream
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The port of the HTTP API.
    pub fn port(&self) -> &str {
        self.http.rsplit(':').next().expect("an address has a port")
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.http)
    }

    /// An HTTP client. It keeps its connections open.
    pub fn agent(&self) -> Agent {
        Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_global(Some(WAIT_TIMEOUT))
            .build()
            .into()
    }

    #[track_caller]
    pub fn post(&self, path: &str, body: impl AsRef<[u8]>) -> Answer {
        try_post(&self.agent(), &self.url(path), body.as_ref())
            .unwrap_or_else(|error| panic!("POST {path}: {error}\n{}", self.log()))
    }

    /// Sends any request. GET, HEAD and OPTIONS go without a body.
    #[track_caller]
    pub fn request(&self, method: &str, path: &str, headers: &[(&str, &str)], body: Vec<u8>) -> Response<Vec<u8>> {
        let mut request = Request::builder().method(method).uri(self.url(path));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = match method {
            "GET" | "HEAD" | "OPTIONS" => self.agent().run(request.body(()).unwrap()),
            _ => self.agent().run(request.body(body).unwrap()),
        };
        let response = response.and_then(|response| {
            let (parts, mut body) = response.into_parts();
            Ok(Response::from_parts(parts, body.with_config().limit(u64::MAX).read_to_vec()?))
        });
        response.unwrap_or_else(|error| panic!("{method} {path}: {error}\n{}", self.log()))
    }

    /// Replaces the node's addresses, which vary, with placeholders.
    pub fn hide_addresses(&self, text: &str) -> String {
        text.replace(&self.http, "${HTTP}").replace(&self.raft, "${RAFT}")
    }

    /// Returns a value of `/status`, such as `store.leader.addr`, or null if it is missing.
    #[track_caller]
    pub fn status(&self, key: &str) -> Value {
        let status = get(self, "/status").json();
        key.split('.').fold(&status, |value, key| &value[key]).clone()
    }

    /// Runs one write, and fails the test if it fails.
    #[track_caller]
    pub fn execute(&self, sql: &str) {
        let answer = self.post("/db/execute", serde_json::json!([sql]).to_string());
        assert!(answer.is_success(), "{sql}: {}", answer.text());
    }

    /// The rows of a query, as JSON arrays.
    #[track_caller]
    pub fn query(&self, sql: &str) -> Vec<Value> {
        let answer = self.post("/db/query?level=strong", serde_json::json!([sql]).to_string());
        assert!(answer.is_success(), "{sql}: {}", answer.text());
        answer.json()["results"][0]["values"].as_array().cloned().unwrap_or_default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            // It may have ended by itself.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Answer {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }

    /// Whether the request and all its statements succeeded.
    pub fn is_success(&self) -> bool {
        let Ok(body) = serde_json::from_slice::<Value>(&self.body) else { return false };
        let results = body["results"].as_array().map_or(&[][..], Vec::as_slice);
        self.status == 200 && body["error"].is_null() && results.iter().all(|result| result["error"].is_null())
    }
}

/// Sends a GET request to the node, and fails the test if no complete answer comes.
#[track_caller]
pub fn get(node: &Node, path: &str) -> Answer {
    try_get(&node.agent(), &node.url(path)).unwrap_or_else(|error| panic!("GET {path}: {error}\n{}", node.log()))
}

/// Sends a GET request. It is an error if no complete answer comes.
pub fn try_get(agent: &Agent, url: &str) -> Result<Answer, ureq::Error> {
    answer(agent.get(url).call()?)
}

/// Sends a POST request, like [`try_get`].
pub fn try_post(agent: &Agent, url: &str, body: &[u8]) -> Result<Answer, ureq::Error> {
    answer(agent.post(url).content_type("application/json").send(body)?)
}

fn answer(mut response: Response<ureq::Body>) -> Result<Answer, ureq::Error> {
    let body = response.body_mut().with_config().limit(u64::MAX).read_to_vec()?;
    Ok(Answer { status: response.status().as_u16(), body })
}

/// Writes a configuration file. Returns its path.
pub fn write_config(directory: &Path, name: &str, config: &Value) -> String {
    let path = directory.join(name);
    fs::write(&path, config.to_string()).unwrap();
    path.display().to_string()
}

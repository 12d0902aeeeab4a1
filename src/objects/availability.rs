//! Finds out that an object store is [unavailable](Error::Unavailable) although no call has failed. A call to a file
//! server can block forever, and can't be cancelled.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::{Instant, timeout, timeout_at};

use super::Error;
use rqlite_base::world::disk::read_small;
use rqlite_base::world::{Disk, Lane};

/// How long a client, or a start, waits for the first answer of an object store.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a call to a file system may take. A request over HTTP gets as long.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits for a small `request`, which somebody can do without.
pub async fn answered<T, E: From<Error>>(request: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    timeout(ANSWER_TIMEOUT, request).await.unwrap_or_else(|_| Err(silent(ANSWER_TIMEOUT).into()))
}

/// Reads a file with keys, which may be on a file server too. A worker of tokio first hands its other tasks over.
#[expect(clippy::disallowed_methods, reason = "the callers can't wait for a lane; the simulation has no workers")]
pub(crate) fn read_keys(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let has_workers = Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if has_workers { tokio::task::block_in_place(|| read_small(disk, path)) } else { read_small(disk, path) }
}

fn silent(time: Duration) -> Error {
    Error::Unavailable(format!("no answer within {time:?}"))
}

/// Whether an object store has stopped answering over HTTP. The retries of a request take minutes, and health shouldn't
/// wait for them. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Silence(Arc<Mutex<Heard>>);

#[derive(Default)]
struct Heard {
    last: Option<Instant>,
    is_silent: bool,
}

impl Silence {
    pub(crate) fn note_response(&self) {
        *self.0.lock() = Heard { last: Some(Instant::now()), is_silent: false };
    }

    /// Notes that a request which `began` then has got no response in time. That says nothing if others have got one.
    pub(crate) fn note_timeout(&self, began: Instant) {
        let mut heard = self.0.lock();
        if heard.last.is_none_or(|last| last <= began) && !std::mem::replace(&mut heard.is_silent, true) {
            tracing::warn!("{}", silent(CALL_TIMEOUT));
        }
    }

    pub(crate) fn error(&self) -> Option<Error> {
        self.0.lock().is_silent.then(|| silent(CALL_TIMEOUT))
    }
}

/// The calls to a file system that haven't returned. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Calls(Arc<Mutex<Open>>);

#[derive(Default)]
struct Open {
    /// When each call is due, by its number.
    due: BTreeMap<u64, Instant>,
    count: u64,
}

/// Ends the call with this number when it is dropped.
struct Call(Calls, u64);

impl Drop for Call {
    fn drop(&mut self) {
        self.0.0.lock().due.remove(&self.1);
    }
}

impl Calls {
    /// Runs `job` on `lane`. Fails at once while earlier calls hang, because each of them keeps a thread.
    pub(crate) async fn run<S: Send + 'static, R: Send + 'static>(
        &self,
        lane: &Lane<S>,
        job: impl FnOnce(&mut S) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let due = Instant::now() + CALL_TIMEOUT;
        let call = self.begin(due).ok_or_else(|| silent(CALL_TIMEOUT))?;
        let running = lane.call(move |state| {
            let _call = call;
            job(state)
        });
        let result = timeout_at(due, running).await.map_err(|_| silent(CALL_TIMEOUT))?;
        // The file system answers again, even if the old calls never return, as after a new mount.
        self.0.lock().due.retain(|_, due| *due > Instant::now());
        Ok(result)
    }

    fn begin(&self, due: Instant) -> Option<Call> {
        let mut open = self.0.lock();
        let now = Instant::now();
        if let Some((&first, &last)) = open.due.values().next().zip(open.due.values().next_back()) {
            // One call at a time tries again, ever more rarely.
            if first <= now && now < last + (last - first) / 4 {
                return None;
            }
        }
        open.count += 1;
        let number = open.count;
        open.due.insert(number, due);
        Some(Call(self.clone(), number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opening a named pipe blocks until it has a writer, who is here a task of the same, single worker.
    #[test]
    #[allow(clippy::disallowed_methods)]
    fn a_file_of_keys_that_hangs_holds_up_no_other_task() {
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let disk = rqlite_os::world().disk;
        let reading = runtime.spawn(async move {
            let (other, path) = (disk.clone(), pipe.clone());
            let writing = tokio::spawn(async move { other.open(&path, rqlite_base::world::Open::Write) });
            drop(read_keys(&*disk, &pipe));
            writing.await.unwrap().is_ok()
        });
        assert!(runtime.block_on(reading).unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn a_week_without_an_answer_costs_few_threads() {
        let calls = Calls::default();
        let mut hanging = Vec::new();
        for _ in 0..7 * 24 * 60 {
            hanging.extend(calls.begin(Instant::now() + CALL_TIMEOUT));
            tokio::time::advance(Duration::from_secs(60)).await;
        }
        assert!((2..50).contains(&hanging.len()), "{}", hanging.len());
        drop(hanging);
        assert!(calls.begin(Instant::now() + CALL_TIMEOUT).is_some());
    }
}

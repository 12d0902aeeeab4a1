//! Finds out that an object store is [unavailable](Error::Unavailable) although no call has failed. A call to a file
//! server can block forever, and can't be cancelled.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::Error;
use rqlite_base::world::Lane;

/// How long a client, or a start, waits for the first answer of an object store.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a call to a file system may take. A request over HTTP gets as long.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits for a small `request`, which somebody can do without.
pub async fn answered<T, E: From<Error>>(request: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    timeout(ANSWER_TIMEOUT, request).await.unwrap_or_else(|_| Err(silent(ANSWER_TIMEOUT).into()))
}

fn silent(time: Duration) -> Error {
    Error::Unavailable(format!("no answer within {time:?}"))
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

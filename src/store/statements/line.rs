//! A *line* is a queue in which requests wait for their turn. Its order adapts, so that a node stays useful when more
//! requests arrive than it can serve.
//!
//! Normally the oldest request is next. Under overload that order fails. The line grows until each request reaches the
//! head just before its client times out. The node then works only for clients that leave before they have an answer.
//! Their retries keep the line that long, even after the overload has ended.
//!
//! When a client gives up, the line therefore records how long it had waited. While the oldest request has waited more
//! than half of that time, the *newest* request is next, because it has nearly all its time left. Every fourth turn
//! still goes to the oldest request, so a client with a long timeout isn't starved. As long as no client gives up, the
//! order is first in, first out.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A client that leaves sooner than this is ignored. It didn't want to wait at all, so it says nothing about the
/// timeouts of other clients.
const PATIENCE_MIN: Duration = Duration::from_millis(100);

/// A client that has given up affects the order for as long as it had waited, plus this time.
const REMEMBERED: Duration = Duration::from_secs(1);

/// One in this many turns goes to the oldest request in any case.
const OLDEST_EVERY: u64 = 4;

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Line(Mutex<State>);

#[derive(Default)]
struct State {
    /// Whether a request has the turn.
    is_taken: bool,
    /// The waiting requests by ticket number, which is their order of arrival.
    waiting: BTreeMap<u64, Waiter>,
    tickets: u64,
    turns: u64,
    last_departure: Option<Departure>,
}

struct Waiter {
    since: Instant,
    call: oneshot::Sender<()>,
}

/// A client that has given up.
#[derive(Clone, Copy)]
struct Departure {
    at: Instant,
    patience: Duration,
}

/// A request in a line. If it is dropped before [`Place::finish`], its client counts as having given up.
pub(crate) struct Place<'a> {
    line: &'a Line,
    since: Instant,
    /// `None` once the request has passed the turn on.
    ticket: Option<u64>,
    is_finished: bool,
}

impl Line {
    /// Whether no request waits or has the turn.
    pub(crate) fn is_empty(&self) -> bool {
        !self.0.lock().is_taken
    }

    /// Waits for the turn. One request has it at a time.
    pub(crate) async fn enter(&self) -> Place<'_> {
        let since = Instant::now();
        let (ticket, called) = {
            let mut state = self.0.lock();
            state.tickets += 1;
            let ticket = state.tickets;
            let called = std::mem::replace(&mut state.is_taken, true).then(|| {
                let (call, called) = oneshot::channel();
                state.waiting.insert(ticket, Waiter { since, call });
                called
            });
            (ticket, called)
        };
        let place = Place { line: self, since, ticket: Some(ticket), is_finished: false };
        if let Some(called) = called {
            called.await.expect("a waiter is removed only by its call, or by its own place");
        }
        place
    }
}

impl State {
    fn call_next(&mut self) {
        self.turns += 1;
        let takes_newest = !self.turns.is_multiple_of(OLDEST_EVERY) && self.is_overloaded();
        match if takes_newest { self.waiting.pop_last() } else { self.waiting.pop_first() } {
            // The send fails if the request is being dropped just now. Dropping its `Place` then passes the turn on.
            Some((_, waiter)) => _ = waiter.call.send(()),
            None => self.is_taken = false,
        }
    }

    fn is_overloaded(&self) -> bool {
        let (Some(Departure { at, patience }), Some(oldest)) = (self.last_departure, self.waiting.values().next())
        else {
            return false;
        };
        at.elapsed() < patience + REMEMBERED && oldest.since.elapsed() > patience / 2
    }
}

impl Place<'_> {
    /// Gives the turn to the next request, while this one goes on.
    pub(crate) fn pass_on(&mut self) {
        let Some(ticket) = self.ticket.take() else { return };
        let mut state = self.line.0.lock();
        if state.waiting.remove(&ticket).is_none() {
            state.call_next();
        }
    }

    /// Records that the request was served, so that it doesn't count as having given up.
    pub(crate) fn finish(mut self) {
        self.is_finished = true;
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if !self.is_finished && self.since.elapsed() >= PATIENCE_MIN {
            self.line.0.lock().last_departure = Some(Departure { at: Instant::now(), patience: self.since.elapsed() });
        }
        self.pass_on();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;
    use tokio::time::{sleep, timeout};

    use super::*;

    const SERVICE: Duration = Duration::from_millis(100);

    async fn serve(line: &Line) {
        let place = line.enter().await;
        sleep(SERVICE).await;
        place.finish();
    }

    #[tokio::test(start_paused = true)]
    async fn patient_clients_are_served_in_the_order_of_their_arrival() {
        let line = Line::default();
        let order = Mutex::new(Vec::new());
        let client = async |number: u64| {
            sleep(Duration::from_millis(number)).await;
            serve(&line).await;
            order.lock().push(number);
        };
        join_all((0..50).rev().map(client)).await;
        assert_eq!(*order.lock(), Vec::from_iter(0..50));
        assert!(line.is_empty());
    }

    /// The line can serve 600 requests in a minute. With first in, first out, it would serve none of these clients in
    /// time.
    #[tokio::test(start_paused = true)]
    async fn clients_that_give_up_and_retry_leave_most_of_the_capacity() {
        let line = Line::default();
        let served = Cell::new(0);
        let began = Instant::now();
        let impatient = async |number: u64| {
            sleep(Duration::from_millis(19 * number)).await;
            while began.elapsed() < Duration::from_secs(70) {
                let is_served = timeout(Duration::from_secs(2), serve(&line)).await.is_ok();
                served.set(served.get() + u32::from(is_served && began.elapsed() > Duration::from_secs(10)));
            }
        };
        let patient = async {
            sleep(Duration::from_secs(20)).await;
            timeout(Duration::from_secs(5), serve(&line)).await
        };
        let (_, patient) = tokio::join!(join_all((0..100).map(impatient)), patient);
        assert!(served.get() > 450, "{} were served", served.get());
        assert!(patient.is_ok() && line.is_empty());
    }
}

//! Handles signals on a thread of its own, so that the node can be stopped whatever its other threads are doing.
//!
//! | signal | effect |
//! |---|---|
//! | SIGTERM, SIGINT | stop the node. After [`STOP_MAX`] the process ends in any case |
//! | SIGHUP | only logged. It means that a terminal was closed, or asks for a reload, which is automatic |
//! | [`UNUSED`] | ignored, as in rqlite |

use std::io;
use std::thread;
use std::time::Duration;

use rqlite::world::os;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::LOG_FLUSH_TIMEOUT;
use crate::log_writer::LogWriter;

/// How long a stop may take. The steps of an ordinary stop have limits of their own, which are shorter. The packaged
/// service waits for a minute before it kills the process.
const STOP_MAX: Duration = Duration::from_secs(50);

/// Signals that would end the process if it didn't handle them. SIGXFSZ comes with a write error, which the node
/// handles.
const UNUSED: [libc::c_int; 7] =
    [libc::SIGXFSZ, libc::SIGXCPU, libc::SIGUSR1, libc::SIGUSR2, libc::SIGALRM, libc::SIGVTALRM, libc::SIGIO];

struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

/// Starts to listen. `stop` becomes true when the node has to stop.
pub fn listen(stop: watch::Sender<bool>, log_writer: LogWriter) -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let entered = runtime.enter();
    for number in UNUSED {
        // Registering a handler replaces the signal's default action for as long as the process runs, even after the
        // stream is dropped.
        drop(signal(SignalKind::from_raw(number))?);
    }
    let signals = Signals {
        interrupt: signal(SignalKind::interrupt())?,
        terminate: signal(SignalKind::terminate())?,
        hangup: signal(SignalKind::hangup())?,
    };
    drop(entered);
    thread::Builder::new().name("signals".into()).spawn(move || runtime.block_on(signals.handle(stop, log_writer)))?;
    Ok(())
}

impl Signals {
    async fn handle(mut self, stop: watch::Sender<bool>, log_writer: LogWriter) {
        let mut end = None;
        loop {
            let name = tokio::select! {
                biased;
                () = until(end) => break,
                _ = self.interrupt.recv() => "SIGINT",
                _ = self.terminate.recv() => "SIGTERM",
                _ = self.hangup.recv() => {
                    tracing::info!("received SIGHUP; the node goes on, and reads changed files without a signal");
                    continue;
                }
            };
            tracing::info!("received {name}, stopping the node");
            end.get_or_insert_with(|| Instant::now() + STOP_MAX);
            stop.send_replace(true);
        }
        tracing::error!(
            "the node has not stopped within {STOP_MAX:?}, so the process ends now; no acknowledged write is lost, but \
             the next start may take longer"
        );
        log_writer.flush(LOG_FLUSH_TIMEOUT);
        os::end_now(1);
    }
}

/// Waits until `end`; forever if there is no end yet.
async fn until(end: Option<Instant>) {
    match end {
        Some(end) => sleep_until(end).await,
        None => std::future::pending().await,
    }
}

//! Handles signals, so that a command can clean up before it ends.
//!
//! At a terminal, Ctrl-C ends only the command that is running; at the prompt, the line editor reads it as a key.
//! Without a terminal, a signal ends the shell.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

use crate::error::Error;

#[derive(Default)]
pub(crate) struct Interrupts {
    /// The exit code for the last signal; 0 if there was none.
    code: AtomicU8,
    arrived: Notify,
}

impl Interrupts {
    /// Whether there was a signal since [`Interrupts::clear`].
    pub(crate) fn is_set(&self) -> bool {
        self.code.load(Ordering::SeqCst) != 0
    }

    pub(crate) fn clear(&self) {
        self.code.store(0, Ordering::SeqCst);
    }

    /// Waits for a signal, and returns the exit code for it.
    pub(crate) async fn wait(&self) -> u8 {
        loop {
            let arrived = self.arrived.notified();
            match self.code.load(Ordering::SeqCst) {
                0 => arrived.await,
                code => return code,
            }
        }
    }
}

/// A guard that prints its message when it is dropped without being dismissed. If a signal cancels the wait for a
/// write, the user thus learns what is known about the write's outcome.
pub(crate) struct InterruptNotice(pub(crate) Option<&'static str>);

impl InterruptNotice {
    pub(crate) fn dismiss(mut self) {
        self.0 = None;
    }
}

impl Drop for InterruptNotice {
    fn drop(&mut self) {
        if let Some(outcome) = self.0 {
            notice!("interrupted; {outcome}");
        }
    }
}

/// Catches signals. The default is to end the process at once, which would leave temporary files behind.
pub(crate) fn listen(interrupts: &Arc<Interrupts>, is_interactive: bool) -> Result<(), Error> {
    let kinds: &[SignalKind] = if is_interactive {
        &[SignalKind::interrupt()]
    } else {
        &[SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()]
    };
    for &kind in kinds {
        let mut signals = signal(kind)?;
        let interrupts = interrupts.clone();
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                interrupts.code.store(128 + kind.as_raw_value() as u8, Ordering::SeqCst);
                interrupts.arrived.notify_waiters();
            }
        });
    }
    Ok(())
}

//! Keeps repeated failures from flooding the log.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

/// Maximum number of different messages in one window. Some servers put a different text into each response, so
/// deduplication alone wouldn't limit the messages.
const MESSAGES_MAX: usize = 8;

/// Lets each message through once per window, by default an hour.
#[derive(Debug)]
pub struct LogLimiter {
    window: Duration,
    window_start: Option<Instant>,
    logged: BTreeSet<String>,
}

impl Default for LogLimiter {
    fn default() -> Self {
        Self::new(Duration::from_secs(3600))
    }
}

impl LogLimiter {
    pub(crate) fn new(window: Duration) -> Self {
        Self { window, window_start: None, logged: BTreeSet::new() }
    }

    /// Whether to log `message` now.
    pub fn should_log(&mut self, message: &str) -> bool {
        if self.window_start.is_none_or(|start| start.elapsed() > self.window) {
            self.window_start = Some(Instant::now());
            self.logged.clear();
        }
        self.logged.len() < MESSAGES_MAX && self.logged.insert(message.into())
    }

    /// Records a success. Returns whether this success ends a series of failures.
    pub fn reset(&mut self) -> bool {
        self.window_start.take().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_message_is_logged_once_an_hour() {
        let mut limiter = LogLimiter::default();
        assert_eq!(["a", "b", "a", "b"].map(|message| limiter.should_log(message)), [true, true, false, false]);
        assert_eq!((0..100).filter(|number| limiter.should_log(&number.to_string())).count(), MESSAGES_MAX - 2);
        tokio::time::advance(Duration::from_secs(3601)).await;
        assert!(limiter.should_log("a") && !limiter.should_log("a"));
        assert!(limiter.reset() && !limiter.reset() && limiter.should_log("a"));
    }
}

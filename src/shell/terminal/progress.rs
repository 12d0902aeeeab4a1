//! Shows the progress of a transfer in one line on the terminal, if standard error is one. The line disappears at the
//! end.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// How often the line is updated while nothing else does it.
const PERIOD: Duration = Duration::from_millis(200);

const BAR: &str = "{wide_bar} {decimal_bytes} of {decimal_total_bytes}, {decimal_bytes_per_sec}, {eta} left{msg}";
const COUNT: &str = "{spinner} {decimal_bytes}, {decimal_bytes_per_sec}";

pub(crate) struct Progress(ProgressBar);

impl Progress {
    /// `total` is the size of the transfer in bytes, if it is known. It may be an estimate.
    pub(crate) fn new(total: Option<u64>) -> Progress {
        let template = if total.is_some() { BAR } else { COUNT };
        let style = ProgressStyle::with_template(template).expect("the template is valid");
        let bar = ProgressBar::new(total.unwrap_or(0)).with_style(style).with_finish(ProgressFinish::AndClear);
        Progress(bar)
    }

    /// Updates the line. `done` is a number of bytes.
    pub(crate) fn at(&self, done: u64) {
        match self.0.length() {
            Some(total) if done > total => self.0.set_length(done),
            Some(total) if done == total && total > 0 => self.0.set_message(", waiting for the node"),
            _ => {}
        }
        self.0.set_position(done);
    }

    /// Runs `work`, and shows the progress that `work` counts in `done`.
    pub(crate) async fn during<T>(self, done: &AtomicU64, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            // The order of the branches makes no visible difference.
            tokio::select! {
                biased;
                result = &mut work => return result,
                () = tokio::time::sleep(PERIOD) => self.at(done.load(Ordering::Relaxed)),
            }
        }
    }
}

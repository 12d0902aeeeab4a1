//! `.web`: opens the node's console in a browser.

use std::process::{Command, Stdio};
use std::{env, thread};

use crate::error::Error;
use crate::session::Session;

/// Prints the URL first, so that it is of use on a machine without a browser.
pub(crate) fn web(session: &mut Session, _argument: Option<&str>) -> Result<(), Error> {
    let url = session.client.console_url();
    session.print(&format!("{url}\n"))?;
    let browser = env::var("BROWSER").unwrap_or_default();
    let mut words = browser.split_whitespace();
    let program = words.next().unwrap_or("xdg-open");
    match Command::new(program).args(words).arg(&url).stdin(Stdio::null()).stdout(Stdio::null()).spawn() {
        // A browser may run for hours, so the shell doesn't wait for it.
        Ok(mut child) => drop(thread::spawn(move || child.wait())),
        Err(error) => notice!("cannot start {program}: {error}; open the URL yourself, or set BROWSER"),
    }
    Ok(())
}

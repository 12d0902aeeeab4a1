//! Sends a file to the node, and reads the response to a load.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use hyper::StatusCode;

use crate::connection::client::{Pause, Request, RequestBody, Response, ResponseTimeout, status_line};
use crate::connection::results::Writes;
use crate::error::Error;
use crate::files::source_file;
use crate::session::Session;
use crate::terminal::progress::Progress;

/// A file to send.
pub(crate) struct Upload {
    file: File,
    pub(crate) length: u64,
    pub(crate) is_database: bool,
}

impl Upload {
    /// Opens a file, or a copy if it is compressed or a database.
    pub(crate) async fn open(path: &Path) -> Result<Upload, Error> {
        let path = path.to_path_buf();
        let open = move || {
            let mut file = source_file::open(&path)?;
            let is_database = source_file::is_database(&mut file, &path)?;
            // Only an uncompressed database can be in use by another process.
            if is_database
                && source_file::is_database(&mut File::open(&path).map_err(Error::file("open", &path))?, &path)?
            {
                file = source_file::copy_database(&path)?;
            }
            Upload::new(file, is_database)
        };
        tokio::task::spawn_blocking(open).await.map_err(std::io::Error::other)?
    }

    pub(crate) fn new(file: File, is_database: bool) -> Result<Upload, Error> {
        let length = file.metadata().map_err(Error::Input)?.len();
        Ok(Upload { file, length, is_database })
    }

    pub(crate) async fn send(
        self,
        session: &mut Session,
        path: &str,
        content_type: Option<&'static str>,
    ) -> Result<Response, Error> {
        let sent = Arc::new(AtomicU64::new(0));
        let body = RequestBody::File {
            file: Arc::new(self.file),
            length: self.length,
            position: 0,
            sent: sent.clone(),
            pause: Pause::default(),
        };
        let request = Request { content_type, body, timeout: ResponseTimeout::Unlimited, ..Request::post(path) };
        let progress = Progress::new(Some(self.length));
        progress.during(&sent, session.client.send(request)).await
    }
}

/// Returns the results of a load, or the node's reason for refusing it.
pub(crate) async fn loaded(mut response: Response) -> Result<Writes, Error> {
    match response.status {
        StatusCode::OK => {
            let lines = response.error_lines.take();
            Ok(Writes { lines, ..response.json().await? })
        }
        StatusCode::UNAUTHORIZED => Err(Error::Unauthorized),
        status => {
            let text = response.error_text().await;
            let bare = || format!("server responded with: {}", status_line(status));
            // The node's message names a parameter of the HTTP API. In the shell, the user needs the option instead.
            let text = text.replace("add ?encoding=", "use --encoding ");
            Err(Error::Response(if text.is_empty() { bare() } else { text }))
        }
    }
}

/// Returns where in the file `name` an error is, as `name:7`, or only the name if the `lines` aren't known.
pub(crate) fn place(name: &str, lines: Option<&str>) -> String {
    lines.map_or(name.into(), |lines| format!("{name}:{lines}"))
}

/// Prints the node's warnings about a file, such as which indexes it has rebuilt.
pub(crate) fn warn(warnings: &[String]) {
    for warning in warnings {
        notice!("Warning: {}", rqlite_base::escape::line(warning));
    }
}

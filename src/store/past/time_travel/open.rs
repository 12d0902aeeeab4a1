//! Opens a file read-only instead of loading it. It can then be queried, compared and restored like a recovery point.

use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use tokio::sync::OwnedSemaphorePermit;

use super::{DatabaseCopy, FILE, RestoredPoint, TimeTravel};
use crate::Error;
use crate::transfers::upload::Copies;
use rqlite_base::world::{Lane, UnixTime};
use rqlite_db::check;
use rqlite_db::command::LoadContent;
use rqlite_db::temporary::TemporaryFile;
use rqlite_db::value::StatementResult;

/// An opened file is identified by a random number below this limit. The number is kept short, because people may have
/// to type it.
const NUMBERS: u64 = 1_000_000_000;

impl TimeTravel {
    /// Opens the file in `body`. SQL text is run against an empty database, and the result is opened. The arguments are
    /// those of [`crate::transfers::load::Loads::load_encoded`].
    pub async fn open_upload<S, E>(
        self: &Arc<Self>,
        body: S,
        announced: Option<u64>,
        encoding: Option<String>,
        permit: OwnedSemaphorePermit,
    ) -> Result<(DatabaseCopy, Vec<String>), Error>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin + Send,
    {
        let permit = Arc::new(permit);
        let file = self.core.temporaries.file("upload");
        let received = self.uploads.receive(body, announced, Copies::One, file.path().into()).await?;
        let received = received.ok_or_else(|| Error::InvalidData("the file is empty".into()))?;
        let (file, received) = self.uploads.convert(file, received, encoding, permit.clone()).await?;
        if received.content == LoadContent::Database {
            return self.open_file(file, None, permit).await;
        }
        let (built, _, executed) = self.uploads.build(file.path(), &received).await?;
        if let Some(StatementResult::Error(error)) = executed.results.into_iter().next() {
            return Err(Error::InvalidData(error.message));
        }
        let (copy, mut warnings) = self.open_file(built, None, permit).await?;
        warnings.extend(received.warning);
        Ok((copy, warnings))
    }

    /// Opens a copy of the database as it is now. Only the leader can do this.
    pub async fn open_present(&self) -> Result<DatabaseCopy, Error> {
        let time = self.core.world.clock.now();
        let present = self.present().await?;
        self.open_copy(present.directory, &present.file, self.name_file(Some(time)))
    }

    /// Checks and opens a database file. `time` is the time of the state in the file, if known. `permit` is held until
    /// the work has ended. Also returns the warnings of the check.
    pub async fn open_file(
        &self,
        file: TemporaryFile,
        time: Option<UnixTime>,
        permit: impl Clone + Send + 'static,
    ) -> Result<(DatabaseCopy, Vec<String>), Error> {
        let warnings = self.uploads.check_and_rebuild(file.path(), permit.clone()).await?.warnings;
        let disk = self.core.world.disk.clone();
        let prepare = move |(): &mut ()| {
            let _permit = permit;
            check::prepare(&*disk, file.path()).map(|()| file)
        };
        let prepared = Lane::background(&*self.core.world.lanes, "check", ()).call(prepare).await;
        let file = prepared.map_err(Error::database("preparing the file to open"))?;
        let copy =
            self.open_copy(self.core.temporaries.directory(), &file.path().to_path_buf().into(), self.name_file(time))?;
        Ok((copy, warnings))
    }

    fn name_file(&self, time: Option<UnixTime>) -> RestoredPoint {
        RestoredPoint { timeline: FILE.into(), index: self.core.world.entropy.next_u64() % NUMBERS, time }
    }
}

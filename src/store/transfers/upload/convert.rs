//! Converts an uploaded file to one of the two forms that a load accepts: a database file, or SQL text in UTF-8.
//!
//! Only the node that received the file converts it. The other nodes get the result, so they agree even if they run
//! another version.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::{Received, SPACE_CHECK_BYTES, UploadWriter, Uploads};
use crate::Error;
use crate::statements::execute::check_pragma;
use crate::upkeep::free_space::FreeSpace;
use rqlite_base::encoding::{BOM, DetectedEncoding, UTF_8, Utf8};
use rqlite_base::world::lanes::check_cancelled;
use rqlite_base::world::{Disk, File, Lane, Open};
use rqlite_db::check;
use rqlite_db::command::LoadContent;
use rqlite_db::temporary::TemporaryFile;
use rqlite_import::compression::{self, CompressionFormat};
use rqlite_import::dump::{self, Options, TextSummary};
use rqlite_import::{Error as ImportError, own_dump};

/// Number of bytes that are read to find out the type of a file. They are also checked for a pragma that rqlite refuses
/// at the beginning of a text.
const HEAD: usize = 256;

/// Maximum number of compression layers. A zip archive with a .gz file has two.
pub(super) const LAYERS_MAX: usize = 2;

/// How many times its length a statement of a SQL text may take of what `ulimit` leaves to the process. That limit also
/// counts the unused half of a buffer that has doubled, and the old buffer beside it.
const STATEMENT_COPIES: u64 = 8;

impl Uploads {
    /// Unpacks and converts the uploaded `file`. `encoding` is the text encoding that the client has specified, if any.
    /// `permit` is held until the work has ended, even if the caller gives up before that.
    pub(crate) async fn convert(
        &self,
        file: TemporaryFile,
        received: Received,
        encoding: Option<String>,
        permit: impl Send + 'static,
    ) -> Result<(TemporaryFile, Received), Error> {
        let length_max = match self.proposer.statement_bytes() {
            0 => dump::LENGTH_MAX,
            // To run a statement, a node needs twice its length in memory (`src/db/writes/load_text.rs`).
            bytes => dump::LENGTH_MAX.min(bytes as usize / 2),
        };
        let length_max = length_max.min((self.core.world.host.memory_left() / STATEMENT_COPIES) as usize);
        let has_foreign_keys = self.core.observed.get().applied.foreign_keys;
        let options = Options {
            length_max,
            preparing_max: self.proposer.preparing_bytes(),
            has_foreign_keys,
            ..Options::default()
        };
        let lane = Lane::background(&*self.core.world.lanes, "receive", ());
        let converter = self.converter(LAYERS_MAX + 1);
        let taken = lane.call_cancellable(move |()| {
            let _permit = permit;
            let found = encoding.as_deref().map(DetectedEncoding::named).transpose().map_err(ImportError::from)?;
            converter.convert(file, received, found, options)
        });
        taken.await.map_err(|failure| self.refused(failure))
    }

    /// Refuses a SQL text whose values would change in this database, because it has another encoding.
    pub(crate) async fn check_encoding(&self, text: &Received) -> Result<(), Error> {
        if !text.depends_on_encoding {
            return Ok(());
        }
        let here = self
            .core
            .raft
            .machine
            .call(|machine| machine.text_encoding())
            .await
            .map_err(|fault| self.core.fatal.stop(fault))?;
        if here == text.text_encoding {
            return Ok(());
        }
        Err(Error::InvalidData(format!(
            "the SQL text has values that are meant for a {} database, and would change in this one, which is {}; load the text \
             into a new database, or add {} if it was written for this one",
            text.text_encoding.name(),
            here.name(),
            here.pragma().trim_end(),
        )))
    }

    /// Returns a converter that may create this many temporary files.
    pub(crate) fn converter(&self, files: usize) -> Converter {
        let paths = (0..files).map(|_| self.core.temporaries.path("upload")).collect();
        Converter { disk: self.core.world.disk.clone(), space: self.core.free_space.clone(), paths }
    }

    /// Returns the error for the client.
    pub(crate) fn refused(&self, failure: Failure) -> Error {
        match failure {
            Failure::Import(ImportError::Unusable(why) | ImportError::Foreign(why) | ImportError::NoTable(why)) => {
                Error::InvalidData(why)
            }
            Failure::Import(ImportError::Read(error)) => Error::io("reading the file to load")(error),
            Failure::Import(ImportError::Write(error)) => self.spool_error(error, 0, None),
            Failure::Other(error) => error,
        }
    }
}

/// Why a file was not converted.
pub(crate) enum Failure {
    Import(ImportError),
    Other(Error),
}

impl From<ImportError> for Failure {
    fn from(error: ImportError) -> Self {
        Failure::Import(error)
    }
}

/// Unpacks and converts files, on a lane.
pub(crate) struct Converter {
    disk: Arc<dyn Disk>,
    space: Arc<FreeSpace>,
    /// Names for temporary files.
    paths: Vec<PathBuf>,
}

impl Converter {
    fn convert(
        mut self,
        file: TemporaryFile,
        received: Received,
        found: Option<DetectedEncoding>,
        options: Options,
    ) -> Result<(TemporaryFile, Received), Failure> {
        let (file, mut received) = self.unpack(file, received, |_| false)?;
        let head = self.head(file.path())?;
        if head.starts_with(check::MAGIC) {
            return Ok((file, Received { content: LoadContent::Database, ..received }));
        }
        received.content = LoadContent::Sql;
        if own_dump::is_cut_header(&head) {
            return Err(ImportError::Unusable("the SQL text is only the beginning of a dump".into()).into());
        }
        let text = self.open(file.path())?;
        let found = match found {
            Some(found) => found,
            None => dump::detect_encoding(FileReader::new(&*text)?)?,
        };
        let warning = check_guess(found)?;
        let content = dump::clean(Utf8::new(FileReader::new(&*text)?, found.encoding), options, None)?;
        if content.statements == 0 && !content.has_only_returns {
            // Every statement was skipped. If the text begins with a pragma that rqlite refuses, the client gets
            // rqlite's error for it.
            check_pragma(&String::from_utf8_lossy(&head)).map_err(Failure::Other)?;
            let why = "the SQL text has only what a load skips: VACUUM, or settings that have no effect here";
            return Err(ImportError::Unusable(why.into()).into());
        }
        let TextSummary { has_only_returns, has_late_pragma, text_encoding, depends_on_encoding, .. } = content;
        let text_encoding = text_encoding.unwrap_or_default();
        if found.encoding == UTF_8 && !head.starts_with(BOM) && content.is_clean() {
            return Ok((file, Received { text_encoding, depends_on_encoding, warning, ..received }));
        }
        let has_dumped_virtual_tables = content.has_dumped_virtual_tables;
        let options = Options { has_only_returns, has_late_pragma, has_dumped_virtual_tables, ..options };
        let (file, received) = self.write(|to| {
            let text = Utf8::new(FileReader::new(&*text)?, found.encoding);
            dump::clean(text, options, Some(to)).map(drop)
        })?;
        Ok((file, Received { text_encoding, depends_on_encoding, warning, ..received }))
    }

    /// Unpacks a file. A zip archive is left as it is if `is_whole` returns true for it, as for a workbook.
    pub(super) fn unpack(
        &mut self,
        mut file: TemporaryFile,
        mut received: Received,
        is_whole: impl Fn(&mut FileReader) -> bool,
    ) -> Result<(TemporaryFile, Received), Failure> {
        for _ in 0..LAYERS_MAX {
            let Some(packing) = CompressionFormat::of(&self.head(file.path())?) else { break };
            let packed = self.open(file.path())?;
            if packing == CompressionFormat::Zip && is_whole(&mut FileReader::new(&*packed)?) {
                break;
            }
            (file, received) = self.write(|to| compression::unpack(FileReader::new(&*packed)?, packing, to))?;
        }
        Ok((file, received))
    }

    pub(super) fn open(&self, path: &Path) -> Result<Box<dyn File>, ImportError> {
        self.disk.open(path, Open::Read).map_err(ImportError::Read)
    }

    /// Returns the first bytes of a file.
    fn head(&self, path: &Path) -> Result<Vec<u8>, ImportError> {
        let mut head = vec![0; HEAD];
        let length = self.open(path)?.read_at(&mut head, 0).map_err(ImportError::Read)?;
        head.truncate(length);
        Ok(head)
    }

    /// Creates a file with what `write` writes.
    pub(crate) fn write(
        &mut self,
        write: impl FnOnce(&mut dyn Write) -> Result<(), ImportError>,
    ) -> Result<(TemporaryFile, Received), Failure> {
        let file = TemporaryFile::new(self.disk.clone(), self.paths.pop().expect("there is a name for each step"));
        let opened = self.disk.open(file.path(), Open::CreateNew).map_err(ImportError::Write)?;
        let receiver = UploadWriter { file: opened, length: 0, crc32c: 0, sha256: Sha256::new() };
        let mut writing = CheckedWriter { receiver, space: &self.space, checked_length: 0, refusal: None };
        let written = write(&mut writing);
        if let Some(refusal) = writing.refusal {
            return Err(Failure::Other(refusal));
        }
        written?;
        Ok((file, writing.receiver.finish(LoadContent::Sql)))
    }
}

/// Refuses a text whose code page is only a guess. A node's dump keeps its bytes instead, and a warning is returned.
fn check_guess(found: DetectedEncoding) -> Result<Option<String>, ImportError> {
    let Some(line) = found.guessed_from else { return Ok(None) };
    if found.encoding == UTF_8 {
        return Ok(Some(format!("line {line} of the dump isn't UTF-8, and its bytes are kept as they are")));
    }
    let name = found.encoding.name().to_lowercase();
    Err(ImportError::Unusable(format!(
        "line {line} of the SQL text isn't UTF-8. If the text is in {name}, add ?encoding={name}; to keep all bytes as they \
         are, add ?encoding=utf-8"
    )))
}

/// Reads a file from its beginning.
pub(super) struct FileReader<'a> {
    file: &'a dyn File,
    length: u64,
    offset: u64,
}

impl<'a> FileReader<'a> {
    pub(super) fn new(file: &'a dyn File) -> Result<Self, ImportError> {
        Ok(FileReader { file, length: file.len().map_err(ImportError::Read)?, offset: 0 })
    }
}

impl Read for FileReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check_cancelled()?;
        let length = self.file.read_at(buffer, self.offset)?;
        self.offset += length as u64;
        Ok(length)
    }
}

impl Seek for FileReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let offset = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(change) => self.length.checked_add_signed(change),
            SeekFrom::Current(change) => self.offset.checked_add_signed(change),
        };
        self.offset = offset.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}

/// Writes a file, and stops before the disk is full. A small file may unpack to a very large one.
struct CheckedWriter<'a> {
    receiver: UploadWriter,
    space: &'a FreeSpace,
    /// The file length up to which the free space has been checked.
    checked_length: u64,
    refusal: Option<Error>,
}

impl Write for CheckedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.receiver.length >= self.checked_length {
            // The same data will also be written to the log, so there must be space for a second copy.
            if let Err(refusal) = self.space.ensure_free(self.receiver.length + SPACE_CHECK_BYTES) {
                self.refusal = Some(refusal);
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.checked_length = self.receiver.length + SPACE_CHECK_BYTES;
        }
        self.receiver.write(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

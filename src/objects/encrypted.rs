//! Encryption with age. What is written to an object store is encrypted, and what is read from there is decrypted
//! again, so the rest of the program doesn't notice it. Objects that aren't encrypted are read as they are.

mod part;

use std::any::Any;
use std::io::{self, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use age::stream::StreamWriter;
use age::x25519::{Identity, Recipient};
use age::{DecryptError, Decryptor, Encryptor};
use async_trait::async_trait;
use bytes::Bytes;
use futures::{AsyncReadExt, StreamExt, TryStreamExt, stream};
use hashlink::LruCache;
use parking_lot::Mutex;

use super::availability::read_keys;
use super::rules::Rules;
use super::{Bucket, Condition, Content, Error, Labels, Listing, ObjectInfo, Upload};
use rqlite_base::encoding;
use rqlite_base::world::{Disk, UnixTime};

/// First bytes of an encrypted object.
const MAGIC: &[u8] = b"age-encryption.org/";

/// The error for an encrypted object if no key is configured.
pub const NO_KEY: &str = "it is encrypted, and decrypt_with isn't set";

const CHUNK_BYTES: usize = 64 << 10;

/// Upper limit for the number of bytes that each key adds to the header.
const HEADER_BYTES_PER_KEY: u64 = 1 << 10;

/// Number of objects whose headers are remembered, for [`Bucket::read_part`].
const HEADERS_CACHED: usize = 1024;

/// Whether an object that begins with these three or more bytes is encrypted.
pub fn is_encrypted(head: &[u8]) -> bool {
    head.starts_with(&MAGIC[..3])
}

/// The keys, as a configuration file names them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    /// Public keys. The owner of any one of them can read what is written.
    pub encrypt_to: Vec<String>,
    /// File with the secret key that belongs to one of them.
    pub decrypt_with: PathBuf,
}

/// An object store whose objects are encrypted.
pub struct Encrypted {
    disk: Arc<dyn Disk>,
    bucket: Box<dyn Bucket>,
    keys: Keys,
    /// The cached age headers of objects: their first bytes, up to the first chunk. Empty for an object that isn't
    /// encrypted.
    headers: Mutex<LruCache<String, Bytes>>,
}

struct EncryptedUpload {
    upload: Box<dyn Upload>,
    /// `None` after the upload was finished.
    writer: Option<StreamWriter<Output>>,
    encrypted: Receiver<Bytes>,
}

/// Receives the encrypted bytes from age, and passes them on to the upload.
struct Output(Sender<Bytes>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(Bytes::copy_from_slice(bytes)).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Encrypted {
    pub fn new(disk: Arc<dyn Disk>, bucket: Box<dyn Bucket>, keys: &Keys) -> Self {
        Self { disk, bucket, keys: keys.clone(), headers: Mutex::new(LruCache::new(HEADERS_CACHED)) }
    }

    /// Checks that what is written could be read again.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let recipients = self.recipients()?;
        let identities = self.identities()?;
        if identities.iter().any(|identity| recipients.contains(&identity.to_public())) {
            return Ok(());
        }
        Err(self.keys.failed("encrypt_to lacks the public key of this file, so no backup could be read back"))
    }

    fn identities(&self) -> Result<Vec<Identity>, Error> {
        self.keys.identities(&*self.disk)
    }

    fn recipients(&self) -> Result<Vec<Recipient>, Error> {
        // The error message must not show the key, because it may be a secret key that was put there by mistake.
        let parse = |(at, key): (usize, &String)| {
            let wrong = || format!("encrypt_to: key {} is no public key of age, such as age1…", at + 1);
            key.parse().map_err(|_| Error::Failed(wrong()))
        };
        self.keys.encrypt_to.iter().enumerate().map(parse).collect()
    }
}

impl Keys {
    /// Returns the secret keys. They are read each time, so a node needs them only when it reads something.
    fn identities(&self, disk: &dyn Disk) -> Result<Vec<Identity>, Error> {
        let bytes = read_keys(disk, &self.decrypt_with).map_err(|error| self.failed(&error.to_string()))?;
        let bytes = bytes.ok_or_else(|| self.failed("no such file"))?;
        let text = encoding::decode(&bytes).map_err(|error| self.failed(&error.to_string()))?;
        let secret = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let identities = secret.map(str::parse).collect::<Result<Vec<Identity>, _>>();
        identities.map_err(|_| self.failed("this is no secret key of age, as age-keygen makes it"))
    }

    /// Whether one of the secret keys belongs to one of these `public` ones.
    pub(crate) fn open_one_of(&self, disk: &dyn Disk, public: &[String]) -> bool {
        let identities = self.identities(disk).unwrap_or_default();
        identities.iter().any(|identity| public.contains(&identity.to_public().to_string()))
    }

    fn failed(&self, why: &str) -> Error {
        Error::Failed(format!("decrypt_with, {}: {why}", self.decrypt_with.display()))
    }
}

fn header_error(error: DecryptError) -> io::Error {
    match error {
        DecryptError::Io(error) => error,
        // age's own message has two lines, and misleadingly advises an upgrade.
        DecryptError::UnknownFormat => io::Error::other("its header is damaged"),
        error => io::Error::other(error.to_string()),
    }
}

/// Returns the object store's error if `error` wraps one. Any other error means that the object is damaged.
fn stream_error(name: &str, error: io::Error) -> Error {
    error.downcast().unwrap_or_else(|error| Error::Damaged(format!("{name} can't be decrypted: {error}")))
}

#[async_trait]
impl Bucket for Encrypted {
    async fn head(&self, name: &str) -> Result<Option<ObjectInfo>, Error> {
        self.bucket.head(name).await
    }

    async fn head_all(&self, names: &[String]) -> Result<Vec<Option<ObjectInfo>>, Error> {
        self.bucket.head_all(names).await
    }

    async fn read(&self, name: &str) -> Result<(ObjectInfo, Content), Error> {
        let (found, mut content) = self.bucket.read(name).await?;
        let mut head = Vec::new();
        while head.len() < MAGIC.len()
            && let Some(bytes) = content.next().await
        {
            head.extend_from_slice(&bytes?);
        }
        let is_encrypted = head.starts_with(MAGIC);
        let content = stream::iter([Ok(Bytes::from(head))]).chain(content).boxed();
        if !is_encrypted {
            return Ok((found, content));
        }
        let failed = |error| stream_error(name, header_error(error));
        let encrypted = content.map_err(io::Error::other).into_async_read();
        let decryptor = Decryptor::new_async_buffered(encrypted).await.map_err(failed)?;
        let identities = self.identities()?;
        let identities = identities.iter().map(|identity| identity as &dyn age::Identity);
        let reader = decryptor.decrypt_async(identities).map_err(failed)?;
        let content = stream::try_unfold((reader, name.to_string()), async |(mut reader, name)| {
            let mut bytes = vec![0; CHUNK_BYTES];
            let length = reader.read(&mut bytes).await.map_err(|error| stream_error(&name, error))?;
            bytes.truncate(length);
            Ok((length > 0).then(|| (Bytes::from(bytes), (reader, name))))
        });
        Ok((found, content.boxed()))
    }

    async fn read_part(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        let known = self.headers.lock().get(name).cloned();
        let header = match known {
            Some(header) => header,
            None => part::read_header(&*self.bucket, name).await?,
        };
        self.headers.lock().insert(name.into(), header.clone());
        if header.is_empty() {
            return self.bucket.read_part(name, range).await;
        }
        let stored = part::stored(&header, &range);
        let chunks = self.bucket.read_part(name, stored.clone()).await?;
        part::decrypt(header, (stored.start, chunks), &self.identities()?, range).map_err(|error| {
            // Forget the cached header: somebody may replace the damaged object with a newly encrypted one, which has
            // another header.
            self.headers.lock().remove(name);
            stream_error(name, error)
        })
    }

    fn begin_transfer(&self) -> Box<dyn Any + Send + Sync> {
        self.bucket.begin_transfer()
    }

    async fn rules(&self) -> Option<Rules> {
        self.bucket.rules().await
    }

    async fn confirm_settings(&self, name: &str) -> Result<Vec<String>, Error> {
        self.bucket.confirm_settings(name).await
    }

    async fn write(
        &self,
        name: &str,
        labels: &Labels,
        condition: Condition,
        size: u64,
    ) -> Result<Box<dyn Upload>, Error> {
        let recipients = self.recipients()?;
        let all = recipients.iter().map(|recipient| recipient as &dyn age::Recipient);
        let encryptor = Encryptor::with_recipients(all).map_err(|error| Error::Failed(error.to_string()))?;
        let (output, encrypted) = channel();
        let writer = encryptor.wrap_output(Output(output)).map_err(|error| stream_error(name, error))?;
        // Each chunk gets an authentication tag of 16 bytes.
        let most = size + size / 4096 + HEADER_BYTES_PER_KEY * (1 + recipients.len() as u64);
        let upload = self.bucket.write(name, labels, condition, most).await?;
        Ok(Box::new(EncryptedUpload { upload, writer: Some(writer), encrypted }))
    }

    async fn names(&self, prefix: &str) -> Result<Vec<String>, Error> {
        self.bucket.names(prefix).await
    }

    fn list_under(&self, directory: &str, after: &str) -> Listing {
        self.bucket.list_under(directory, after)
    }

    async fn remove(&self, name: &str) -> Result<(), Error> {
        self.bucket.remove(name).await
    }

    async fn remove_unfinished(&self, name: &str, now: UnixTime) -> Result<(), Error> {
        self.bucket.remove_unfinished(name, now).await
    }
}

impl EncryptedUpload {
    async fn send(&mut self) -> Result<(), Error> {
        while let Ok(bytes) = self.encrypted.try_recv() {
            self.upload.push(bytes).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl Upload for EncryptedUpload {
    async fn push(&mut self, bytes: Bytes) -> Result<(), Error> {
        let writer = self.writer.as_mut().expect("nothing is pushed after the end");
        writer.write_all(&bytes).map_err(|error| Error::Failed(error.to_string()))?;
        self.send().await
    }

    async fn finish(&mut self) -> Result<(), Error> {
        if let Some(writer) = self.writer.take() {
            writer.finish().map_err(|error| Error::Failed(error.to_string()))?;
            self.send().await?;
        }
        self.upload.finish().await
    }

    fn version(&self) -> Option<String> {
        self.upload.version()
    }

    async fn wait_for_retry(&mut self) -> bool {
        self.upload.wait_for_retry().await
    }

    fn compare_before_retries(&mut self) {
        self.upload.compare_before_retries();
    }

    fn force_multipart(&mut self) -> bool {
        self.upload.force_multipart()
    }

    async fn abort(&mut self) {
        self.upload.abort().await;
    }
}

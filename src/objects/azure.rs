//! Azure Blob Storage, through its REST API. The library `object_store` gets the credentials and signs the requests.
//! Its own client isn't used, because it can't write large blobs conditionally, and its listings omit the access tier.

mod client;
mod upload;

use std::any::Any;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use chrono::DateTime;
use futures::future::ready;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use hyper::header::{CONTENT_LENGTH, ETAG};
use hyper::{Method, StatusCode};
use object_store::client::HttpResponse;
use serde::Deserialize;

use super::dialect::unquoted;
use super::download::OpenRange;
use super::http::{encoded, header, read_body, read_xml, stream_of};
use super::retry::AttemptError;
use super::{Bucket, Condition, Content, Error, Http, Labels, ListedObject, Listing, ObjectInfo, Upload, cut};
use client::{Client, LABEL_PREFIX};
use rqlite_base::world::UnixTime;
use upload::BlobUpload;

pub use client::Settings;

/// The blobs of one container.
#[derive(Clone)]
pub struct Azure(Client);

/// A page of the response to List Blobs.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    blobs: Blobs,
    #[serde(default)]
    next_marker: String,
}

/// With a delimiter, blobs and prefixes alternate in the order of their names.
#[derive(Debug, Deserialize)]
struct Blobs {
    #[serde(default, rename = "$value")]
    entries: Vec<Entry>,
}

#[derive(Debug, Deserialize)]
enum Entry {
    Blob(Blob),
    BlobPrefix(serde::de::IgnoredAny),
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Blob {
    name: String,
    properties: Properties,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Properties {
    #[serde(rename = "Last-Modified")]
    last_modified: String,
    #[serde(rename = "Content-Length")]
    size: u64,
    access_tier: String,
    /// In an account with a hierarchical namespace, directories are listed like blobs.
    resource_type: String,
}

impl Page {
    fn objects(self) -> impl Iterator<Item = ListedObject> {
        self.blobs.entries.into_iter().filter_map(|entry| match entry {
            Entry::Blob(Blob { name, properties }) if properties.resource_type != "directory" => {
                let written =
                    DateTime::parse_from_rfc2822(&properties.last_modified).map_or(0, |time| time.timestamp());
                Some(ListedObject {
                    name,
                    size: properties.size,
                    written: UnixTime::from_secs(written.try_into().unwrap_or(0)),
                    is_cold: properties.access_tier == "Archive",
                })
            }
            _ => None,
        })
    }
}

impl Azure {
    pub(crate) fn open(http: &Http, settings: &Settings) -> Result<Self, Error> {
        Client::open(http, settings).map(Self)
    }

    /// Returns a function that reads ranges of one `version` of a blob.
    fn ranges(&self, name: &str, version: &str) -> OpenRange {
        let client = self.0.clone();
        let name = name.to_string();
        let version = unquoted(version).to_string();
        Arc::new(move |range| {
            let client = client.clone();
            let name = name.clone();
            let version = version.clone();
            let reading = async move {
                match client.get_range(&name, &range).await {
                    Ok(response) if unquoted(header(&response, ETAG.as_str())) == version => {
                        if range.start > 0 && response.status() != StatusCode::PARTIAL_CONTENT {
                            let why = "the store can't send a part of an object";
                            return Err(AttemptError::permanent(Error::Failed(why.into())));
                        }
                        Ok(stream_of(response))
                    }
                    Ok(_) | Err(AttemptError { status: Some(404 | 416), .. }) => {
                        Err(AttemptError::permanent(Error::Changed))
                    }
                    Err(failed) => Err(failed),
                }
            };
            reading.boxed()
        })
    }

    /// Returns the blobs whose names begin with `prefix`. `options` are more query parameters for every page, and
    /// `start` those for the first page only.
    fn list(&self, prefix: &str, options: &str, start: String) -> Listing {
        let url = format!("{}?restype=container&comp=list&prefix={}{options}", self.0.container, encoded(prefix));
        let pages = stream::try_unfold((self.0.clone(), Some(start)), move |(client, position)| {
            let url = position.map(|position| format!("{url}{position}"));
            async move {
                let Some(url) = url else { return Ok::<_, Error>(None) };
                let attempt =
                    || async { read_body(client.attempt(Method::GET, &url, &[], None).await?.into_body()).await };
                let body = client.http.retries.run(attempt).await?;
                let page: Page = read_xml(&body, "EnumerationResults").map_err(Error::Failed)?;
                let next = (!page.next_marker.is_empty()).then(|| format!("&marker={}", encoded(&page.next_marker)));
                Ok(Some((stream::iter(page.objects().map(Ok)), (client, next))))
            }
        });
        pages.try_flatten().boxed()
    }
}

/// Reads the properties of a blob from the response to a GET or HEAD request for all of it.
fn found(response: &HttpResponse) -> Result<ObjectInfo, Error> {
    let labels = response.headers().iter().filter_map(|(name, value)| {
        Some((name.as_str().strip_prefix(LABEL_PREFIX)?.replace('_', "-"), value.to_str().ok()?.to_string()))
    });
    let size = header(response, CONTENT_LENGTH.as_str()).parse();
    let size = size.map_err(|_| Error::Failed("the store doesn't tell the size of an object".into()))?;
    Ok(ObjectInfo { size, labels: labels.collect(), version: header(response, ETAG.as_str()).into() })
}

#[async_trait]
impl Bucket for Azure {
    async fn head(&self, name: &str) -> Result<Option<ObjectInfo>, Error> {
        match self.0.request(Method::HEAD, &self.0.blob(name), &[], None).await {
            Ok(response) => found(&response).map(Some),
            Err(AttemptError { status: Some(404), .. }) => Ok(None),
            Err(failed) => Err(failed.error),
        }
    }

    async fn read(&self, name: &str) -> Result<(ObjectInfo, Content), Error> {
        if let Some(read) = self.0.http.read_limited(self, name, |version| self.ranges(name, version)).await? {
            return Ok(read);
        }
        let response = match self.0.request(Method::GET, &self.0.blob(name), &[], None).await {
            Err(AttemptError { error, status: Some(404) }) => return Err(Error::Missing(error.to_string())),
            response => response?,
        };
        let found = found(&response)?;
        let content = self.0.http.download(found.size, stream_of(response), self.ranges(name, &found.version));
        Ok((found, content))
    }

    async fn read_range(&self, name: &str, version: &str, range: Range<u64>) -> Result<Option<Content>, Error> {
        let open = self.ranges(name, version);
        Ok(Some(self.0.http.retries.run(|| open(range.clone())).await?))
    }

    async fn read_part(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        let attempt = || async {
            let response = self.0.get_range(name, &range).await?;
            let wanted = if response.status() == StatusCode::PARTIAL_CONTENT { 0..u64::MAX } else { range.clone() };
            cut(stream_of(response), wanted).await.map_err(|error| AttemptError { error, status: None })
        };
        match self.0.http.retries.run(attempt).await {
            Err(AttemptError { error, status: Some(404) }) => Err(Error::Missing(error.to_string())),
            Err(AttemptError { status: Some(416), .. }) => Ok(Bytes::new()),
            part => Ok(part?),
        }
    }

    fn begin_transfer(&self) -> Box<dyn Any + Send + Sync> {
        Box::new(self.0.http.retries.begin_transfer())
    }

    async fn write(
        &self,
        name: &str,
        labels: &Labels,
        condition: Condition,
        size: u64,
    ) -> Result<Box<dyn Upload>, Error> {
        Ok(Box::new(BlobUpload::new(self.0.clone(), name, labels, condition, size)))
    }

    async fn names(&self, prefix: &str) -> Result<Vec<String>, Error> {
        self.list(prefix, "&delimiter=%2F", String::new()).map_ok(|object| object.name).try_collect().await
    }

    fn list_under(&self, directory: &str, after: &str) -> Listing {
        let start = if after.is_empty() { String::new() } else { format!("&startFrom={}", encoded(after)) };
        let after = after.to_string();
        // `startFrom` is inclusive, and the emulator Azurite ignores it.
        self.list(directory, "", start).try_filter(move |object| ready(object.name > after)).boxed()
    }

    async fn remove(&self, name: &str) -> Result<(), Error> {
        match self.0.request(Method::DELETE, &self.0.blob(name), &[], None).await {
            Err(failed) if failed.status != Some(404) => Err(failed.error),
            _ => Ok(()),
        }
    }

    /// Does nothing, because Azure discards uncommitted blocks after a week.
    async fn remove_unfinished(&self, _name: &str, _now: UnixTime) -> Result<(), Error> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_blobs_but_neither_prefixes_nor_directories() {
        let blob = |name: &str, more: &str| {
            format!(
                "<Blob><Name>{name}</Name><Properties><Last-Modified>Mon, 21 Dec 2026 14:03:00 GMT</Last-Modified>\
                 <Content-Length>3</Content-Length>{more}</Properties></Blob>"
            )
        };
        let entries = [
            blob("a", "<AccessTier>Cool</AccessTier>"),
            "<BlobPrefix><Name>b/</Name></BlobPrefix>".into(),
            blob("c", "<ResourceType>directory</ResourceType>"),
            blob("d", "<AccessTier>Archive</AccessTier>"),
        ];
        let list = |blobs: &str| {
            let text = format!("<EnumerationResults><Prefix/>{blobs}<NextMarker/></EnumerationResults>");
            quick_xml::de::from_str::<Page>(&text).unwrap().objects().collect::<Vec<_>>()
        };
        let written = UnixTime::from_secs(1_797_861_780);
        let listed = |name: &str, is_cold| ListedObject { name: name.into(), size: 3, written, is_cold };
        assert_eq!(list(&format!("<Blobs>{}</Blobs>", entries.concat())), [listed("a", false), listed("d", true)]);
        assert_eq!(list("<Blobs/>"), []);
    }
}

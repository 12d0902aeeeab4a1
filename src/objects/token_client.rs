//! The HTTP client with which the library `object_store` fetches temporary credentials.
//!
//! The library does that in the middle of a request to the object store, and reports a refusal of either service in the
//! same way. A 404 from the service for credentials would then mean that a backup doesn't exist. So this client turns
//! each refusal into an error without a status, which counts like an outage.

use std::io;

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

use super::refusal::Refusal;

#[derive(Clone, Debug)]
pub(crate) struct TokenClient(pub HttpClient);

#[async_trait]
impl HttpService for TokenClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let host = request.uri().host().unwrap_or_default().to_string();
        let response = self.0.execute(request).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let refusal = Refusal::from_xml(status, &String::from_utf8_lossy(&response.into_body().bytes().await?));
        let why = format!("cannot get credentials from {host}: {refusal}");
        Err(HttpError::new(HttpErrorKind::Unknown, io::Error::other(why)))
    }
}

impl HttpConnector for TokenClient {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[derive(Debug)]
    struct NotFound;

    #[async_trait]
    impl HttpService for NotFound {
        async fn call(&self, _request: HttpRequest) -> Result<HttpResponse, HttpError> {
            Ok(hyper::Response::builder().status(404).body(Bytes::new().into()).unwrap())
        }
    }

    #[tokio::test]
    async fn a_refusal_is_not_passed_on_as_a_response() {
        let request = hyper::Request::get("http://tokens/role").body(Bytes::new().into()).unwrap();
        let error = TokenClient(HttpClient::new(NotFound)).call(request).await.unwrap_err();
        assert!(error.to_string().ends_with("cannot get credentials from tokens: 404 Not Found"), "{error}");
    }
}

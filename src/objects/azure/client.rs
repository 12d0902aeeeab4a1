//! Finds the credentials for Azure, and sends signed requests to a container.

use std::ops::Range;
use std::time::Duration;

use hyper::header::{CONTENT_LENGTH, HeaderName};
use hyper::{Method, Uri};
use object_store::azure::{AzureAuthorizer, AzureConfigKey as Key, AzureCredentialProvider, MicrosoftAzureBuilder};
use object_store::client::{HttpRequest, HttpRequestBody, HttpResponse, HttpService};
use object_store::{PutPayload, RetryConfig};
use serde::Deserialize;

use crate::http::{describe, encoded, refusal_in};
use crate::retry::AttemptError;
use crate::{Error, Http};
use rqlite_base::secret::Secret;

/// Prefix of the header that carries a label. Azure allows no hyphen in the rest of the name, so hyphens are sent as
/// underscores.
pub(super) const LABEL_PREFIX: &str = "x-ms-meta-";

/// The environment variables that describe an identity. With a token file it is a workload identity, and otherwise a
/// managed identity.
const IDENTITY: [(&str, Key); 5] = [
    ("AZURE_CLIENT_ID", Key::ClientId),
    ("AZURE_TENANT_ID", Key::AuthorityId),
    ("AZURE_FEDERATED_TOKEN_FILE", Key::FederatedTokenFile),
    ("AZURE_AUTHORITY_HOST", Key::AuthorityHost),
    ("IDENTITY_ENDPOINT", Key::MsiEndpoint),
];

/// The `sub` section of a configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// URL of the account's blob service. Empty for Azure's public cloud.
    pub endpoint: Secret,
    pub account: String,
    pub container: String,
    /// The blob's name.
    pub path: String,
    /// If both of these are empty, the identity of the workload or of the machine is used.
    pub account_key: Secret,
    pub sas_token: Secret,
    /// The `timeout` in the configuration file, if the object store is opened for a restore.
    #[serde(skip)]
    pub restore_timeout: Option<Duration>,
}

impl Settings {
    /// Returns the URL of the blob service.
    pub(crate) fn service(&self) -> Secret {
        if self.endpoint.is_empty() {
            format!("https://{}.blob.core.windows.net", self.account).into()
        } else {
            self.endpoint.clone()
        }
    }
}

#[derive(Clone)]
pub(super) struct Client {
    pub http: Http,
    /// URL of the container.
    pub container: String,
    account: String,
    credentials: AzureCredentialProvider,
}

impl Client {
    pub(super) fn open(http: &Http, settings: &Settings) -> Result<Self, Error> {
        let account = Settings { path: String::new(), restore_timeout: None, ..settings.clone() };
        Ok(Self {
            http: http.for_bucket(settings.restore_timeout),
            container: format!("{}/{}", settings.service().reveal(), settings.container),
            account: settings.account.clone(),
            credentials: http.accounts.get(account, Ok(()), |()| credentials(http, settings))?,
        })
    }

    /// Returns the URL of a blob.
    pub(super) fn blob(&self, name: &str) -> String {
        format!("{}/{}", self.container, name.split('/').map(encoded).collect::<Vec<_>>().join("/"))
    }

    /// Sends a request. Tries again if the object store doesn't answer, or answers that it has a temporary problem.
    pub(super) async fn request(
        &self,
        method: Method,
        url: &str,
        headers: &[(String, String)],
        body: Option<PutPayload>,
    ) -> Result<HttpResponse, AttemptError> {
        self.http.retries.run(|| self.attempt(method.clone(), url, headers, body.clone())).await
    }

    /// Makes one attempt to read a range of a blob.
    pub(super) async fn get_range(&self, name: &str, range: &Range<u64>) -> Result<HttpResponse, AttemptError> {
        let headers = [("x-ms-range".into(), format!("bytes={}-{}", range.start, range.end - 1))];
        self.attempt(Method::GET, &self.blob(name), &headers, None).await
    }

    /// Sends a request once. Fails unless the object store answers with a success.
    pub(super) async fn attempt(
        &self,
        method: Method,
        url: &str,
        headers: &[(String, String)],
        body: Option<PutPayload>,
    ) -> Result<HttpResponse, AttemptError> {
        let invalid = |why: String| AttemptError::permanent(Error::Failed(why));
        // The signature covers the length, so the header can't be left to the HTTP client.
        let length = body.as_ref().map(|body| (CONTENT_LENGTH.to_string(), body.content_length().to_string()));
        let mut request = HttpRequest::new(body.map_or_else(HttpRequestBody::empty, HttpRequestBody::from));
        *request.method_mut() = method;
        *request.uri_mut() = url.parse::<Uri>().map_err(|error| invalid(format!("endpoint: {error}")))?;
        for (name, value) in headers.iter().chain(&length) {
            let parsed = name.parse::<HeaderName>().ok().zip(value.parse().ok());
            let (name, value) = parsed.ok_or_else(|| invalid(format!("the header {name} is invalid")))?;
            request.headers_mut().insert(name, value);
        }
        let credential = self.credentials.get_credential().await.map_err(|error| {
            let why = format!(
                "neither account_key nor sas_token is set, and there is no token for a workload or managed identity: {}",
                describe(&error)
            );
            AttemptError { error: Error::Failed(why), status: AttemptError::from(error).status.filter(|status| *status != 404) }
        })?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;
        let response = self.http.call(request).await.map_err(|error| AttemptError::no_response(describe(&error)))?;
        if response.status().is_success() { Ok(response) } else { Err(refusal_in(response).await) }
    }
}

/// Returns the source of credentials: the key or the SAS token in the `settings`, or else the identity that the
/// environment describes.
fn credentials(http: &Http, settings: &Settings) -> Result<AzureCredentialProvider, Error> {
    let builder = MicrosoftAzureBuilder::new()
        .with_account(&settings.account)
        .with_container_name(&settings.container)
        // The module `retry` does the retries.
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
        .with_http_connector(http.for_tokens());
    // The library's error is replaced, because its message could show the secret.
    let build = |builder: MicrosoftAzureBuilder, why: &str| match builder.build() {
        Ok(store) => Ok(store.credentials().clone()),
        Err(_) => Err(Error::Failed(why.into())),
    };
    if !settings.account_key.is_empty() {
        return build(builder.with_access_key(settings.account_key.reveal()), "account_key isn't in base64");
    }
    if !settings.sas_token.is_empty() {
        let builder = builder.with_config(Key::SasKey, settings.sas_token.reveal());
        return build(builder, "sas_token isn't a query string such as sv=…&sig=…");
    }
    let given = |name: &str| http.world().host.env(name).filter(|value| !value.is_empty());
    // Without these two variables, the library would silently use the machine's identity instead.
    if given("AZURE_FEDERATED_TOKEN_FILE").is_some() && given("AZURE_CLIENT_ID").and(given("AZURE_TENANT_ID")).is_none()
    {
        return Err(Error::Failed("AZURE_FEDERATED_TOKEN_FILE needs AZURE_CLIENT_ID and AZURE_TENANT_ID".into()));
    }
    let values = IDENTITY.into_iter().filter_map(|(name, key)| Some((key, given(name)?)));
    // Kubernetes sets the authority with a slash at its end.
    let builder = values.fold(builder, |builder, (key, value)| builder.with_config(key, value.trim_end_matches('/')));
    build(builder, "account isn't the name of a storage account")
}

//! Serves the object store on a port of its own. Real processes reach it over TCP, with or without TLS.
#![allow(clippy::disallowed_types, reason = "not part of a node")]

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::{Faults, NoFaults, Objects, serve};

pub const ACCESS_KEY: &str = "AKIDEXAMPLE";
pub const SECRET_KEY: &str = "a/secret+key";

/// An S3 server on a port of its own. It stops when it goes out of scope.
pub struct S3 {
    pub objects: Objects,
    pub url: String,
    _runtime: Runtime,
}

impl S3 {
    pub fn start() -> S3 {
        Self::run(Arc::new(NoFaults), None)
    }

    pub fn start_with(faults: Arc<dyn Faults>) -> S3 {
        Self::run(faults, None)
    }

    /// Starts a server with TLS, whose certificate is signed by a new certificate authority (CA). Also returns the file
    /// with the CA's certificate.
    pub fn start_encrypted(directory: &Path) -> (S3, PathBuf) {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let file = directory.join(format!("authority-{}.pem", fs::read_dir(directory).unwrap().count()));
        params.distinguished_name.push(DnType::CommonName, file.display().to_string());
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["localhost".to_string()]).unwrap();
        let certificate = params.signed_by(&key, &authority).unwrap();
        fs::write(&file, authority.pem()).unwrap();

        #[allow(deprecated, reason = "as in the node")]
        let provider = Arc::new(ring::default_provider());
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key)
            .unwrap();
        (Self::run(Arc::new(NoFaults), Some(TlsAcceptor::from(Arc::new(config)))), file)
    }

    fn run(faults: Arc<dyn Faults>, tls: Option<TlsAcceptor>) -> S3 {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let objects = Objects::with(faults);
        let service = objects.service(ACCESS_KEY, SECRET_KEY);
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address: SocketAddr = listener.local_addr().unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let service = service.clone();
                let tls = tls.clone();
                tokio::spawn(async move {
                    match tls {
                        None => serve(service, stream).await,
                        Some(tls) => {
                            if let Ok(stream) = tls.accept(stream).await {
                                serve(service, stream).await;
                            }
                        }
                    }
                });
            }
        });
        S3 { objects, url: format!("{scheme}://localhost:{}", address.port()), _runtime: runtime }
    }

    /// The configuration of automatic backups to this server, with the fields of `more` added.
    pub fn config(&self, name: &str, more: Value) -> Value {
        let sub = json!({
            "endpoint": self.url, "bucket": "backups", "path": name, "region": "us-east-1",
            "access_key_id": ACCESS_KEY, "secret_access_key": SECRET_KEY, "force_path_style": true,
        });
        let mut config = json!({"version": 1, "type": "s3", "interval": "100ms", "sub": sub});
        for (key, value) in more.as_object().unwrap() {
            config[key] = value.clone();
        }
        config
    }
}

//! TLS on the HTTP port and between nodes. The files are read again when they change.
//!
//! ```text
//!  clients, other nodes ═► Port ─► handshake ─► http, peer::server
//!  peer::client ─► Encrypted::connect ─► handshake ═► other nodes
//! ```

mod client_verifier;
mod port;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use client_verifier::ClientVerifier;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoClientAuth, WebPkiClientVerifier};
use tokio_rustls::rustls::{ClientConfig, ServerConfig};

pub use port::{Encrypted, Port};

use rqlite_base::reload::{self, ReadError, Reloaded};
use rqlite_base::trust::{self, CertificatesError, Identity};
use rqlite_base::world::{World, spawn};

/// The protocols offered by ALPN, the preferred one first.
pub const PROTOCOLS: [&str; 2] = ["h2", "http/1.1"];

/// TLS settings of a port, from the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// File with the certificate authorities that this node trusts. Without this file, the node uses the system's
    /// trusted authorities.
    pub authorities: Option<PathBuf>,
    /// Whether clients must present a certificate (mutual TLS).
    pub verify_client: bool,
    /// The common name that a client's certificate must have.
    pub common_name: Option<String>,
    /// Whether this node accepts any certificate when it connects to another node.
    pub no_verify: bool,
    /// The name in the certificates of other nodes, if it isn't their host name.
    pub server_name: Option<String>,
}

/// The configurations for connections to a port, and for connections from this node to others.
pub struct Configs {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    /// The reason why another node with the same TLS settings would refuse this node's certificate. `None` if it would
    /// accept the certificate.
    pub own_refusal: Option<String>,
}

/// Why certificates or keys can't be loaded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Invalid(#[from] CertificatesError),
}

/// Reads the certificates and keys of a port, and reads them again whenever they change.
pub fn read(world: &World, options: &Options) -> Result<Reloaded<Configs>, Error> {
    let files = [Some(&options.certificate), Some(&options.key), options.authorities.as_ref()];
    let files = files.into_iter().flatten().cloned().collect();
    let system = if options.authorities.is_none() { world.host.authorities() } else { Vec::new() };
    if options.verify_client && options.authorities.is_none() && options.common_name.is_none() {
        tracing::warn!(
            "the port with the certificate {} accepts clients with a certificate of any authority that this machine \
             trusts; set -http-ca-cert or -node-ca-cert to your own authority",
            options.certificate.display()
        );
    }
    let options = options.clone();
    let clock = world.clock.clone();
    let parse = move |contents: &[Vec<u8>]| {
        configs(&options, contents, &system, UnixTime::since_unix_epoch(clock.now().since_epoch()))
            .map_err(Error::Invalid)
    };
    let configs = Reloaded::read(&*world.disk, files, parse)?;
    spawn(configs.clone().watch(world.clone()));
    Ok(configs)
}

/// Reads the certificate authorities in a PEM file.
pub fn read_authorities(world: &World, path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    Ok(trust::certificates(&reload::content(&*world.disk, path)?).map_err(|error| error.within(path.display()))?)
}

/// Reads a client certificate and its key from PEM files.
pub fn read_identity(world: &World, certificate: &Path, key: &Path) -> Result<Identity, Error> {
    let read = |path| reload::content(&*world.disk, path);
    Ok(Identity::parse_from(&read(certificate)?, certificate.display(), &read(key)?, key.display())?)
}

/// Builds the TLS configurations. `contents` holds the contents of the certificate file, the key file and, optionally,
/// the file of authorities. If that third file is given, it replaces the `system` authorities.
fn configs(
    options: &Options,
    contents: &[Vec<u8>],
    system: &[CertificateDer<'static>],
    now: UnixTime,
) -> Result<Configs, CertificatesError> {
    let in_authorities = |error: CertificatesError| match &options.authorities {
        Some(path) => error.within(path.display()),
        None => error.within("the authorities that this machine trusts"),
    };
    let trusted = contents.get(2).map_or_else(|| Ok(system.to_vec()), |bundle| trust::certificates(bundle));
    let trusted = trusted.map_err(in_authorities)?;
    let identity =
        Identity::parse_from(&contents[0], options.certificate.display(), &contents[1], options.key.display())?;
    let mut clients: Arc<dyn ClientCertVerifier> = Arc::new(NoClientAuth);
    if options.verify_client {
        let roots = Arc::new(trust::roots(&trusted));
        let signed = WebPkiClientVerifier::builder_with_provider(roots, trust::provider()).build();
        let signed = signed.map_err(|error| in_authorities(error.into()))?;
        clients =
            Arc::new(ClientVerifier { signed, trusted: trusted.clone(), common_name: options.common_name.clone() });
    }
    let resolver = identity.resolver().map_err(|error| {
        CertificatesError::from(error).within(format!("{}, {}", options.certificate.display(), options.key.display()))
    })?;
    let as_server =
        (!options.no_verify).then(|| trust::check_server(trusted.clone(), &identity.chain, now).err()).flatten();
    let as_client = || {
        options
            .verify_client
            .then(|| clients.verify_client_cert(&identity.chain[0], &identity.chain[1..], now).err())?
    };
    let own_refusal = as_server.or_else(as_client).as_ref().map(trust::describe);
    let mut server = ServerConfig::builder_with_provider(trust::provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_client_cert_verifier(clients)
        .with_cert_resolver(resolver);
    server.alpn_protocols = PROTOCOLS.map(|protocol| protocol.as_bytes().to_vec()).to_vec();
    let client = trust::client(trusted, options.no_verify, Some(identity))?;
    Ok(Configs { server: Arc::new(server), client: Arc::new(client), own_refusal })
}

//! How to reach Consul: `-disco-config`, with defaults from the environment as in Consul's own clients.
//!
//! Source: <https://developer.hashicorp.com/consul/commands/logout>, under "API Options".

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{HeaderValue, InvalidHeaderValue};
use serde::Deserialize;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::ConfigError;
use rqlite_base::go::json::{filled, parse};
use rqlite_base::go::split_host_port;
use rqlite_base::reload;
use rqlite_base::secret::Secret;
use rqlite_base::trust::{self, Identity};
use rqlite_base::world::World;

/// Maximum directory depth that [`authorities`] searches. A limit is needed because symbolic links can form a cycle.
const DEPTH_MAX: usize = 4;

#[derive(Debug)]
pub(crate) struct Settings {
    /// Prefix of all URLs, such as `http://127.0.0.1:8500`.
    pub(crate) url: String,
    pub(crate) datacenter: String,
    pub(crate) namespace: String,
    pub(crate) partition: String,
    pub(crate) token: Secret,
    /// The value of the header `Authorization`.
    pub(crate) user: Option<HeaderValue>,
    pub(crate) tls: Tls,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Config {
    address: String,
    scheme: String,
    datacenter: String,
    basic_auth: User,
    token: Secret,
    #[serde(deserialize_with = "filled")]
    token_file: Option<PathBuf>,
    namespace: String,
    partition: String,
    tls_config: Tls,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct User {
    username: String,
    password: Secret,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Tls {
    #[serde(deserialize_with = "filled")]
    address: Option<String>,
    #[serde(deserialize_with = "filled")]
    ca_file: Option<PathBuf>,
    #[serde(deserialize_with = "filled")]
    ca_path: Option<PathBuf>,
    ca_pem: Secret,
    #[serde(deserialize_with = "filled")]
    cert_file: Option<PathBuf>,
    cert_pem: Secret,
    #[serde(deserialize_with = "filled")]
    key_file: Option<PathBuf>,
    key_pem: Secret,
    insecure_skip_verify: bool,
}

impl Settings {
    /// Reads `config`, and takes missing settings from the environment.
    pub(crate) fn read(world: &World, config: &str) -> Result<Self, ConfigError> {
        let env = |name: &str| world.host.env(name).filter(|value| !value.is_empty());
        let or_env = |text: String, name| if text.is_empty() { env(name).unwrap_or_default() } else { text };
        let config: Config = parse(config)?;
        if config.address.starts_with("http") {
            return Err(ConfigError::Invalid("create Consul config: address should not contain HTTP or HTTPS".into()));
        }
        let scheme = match (config.scheme.as_str(), env_bool(&env, "CONSUL_HTTP_SSL")) {
            ("", Some(true)) => "https",
            ("", _) => "http",
            (scheme, _) => scheme,
        };
        let address = or_env(config.address, "CONSUL_HTTP_ADDR");
        let User { username, password } = config.basic_auth;
        let from_env = env("CONSUL_HTTP_AUTH").unwrap_or_default();
        let (username, password) = if username.is_empty() {
            from_env.split_once(':').unwrap_or((&from_env, ""))
        } else {
            (username.as_str(), password.reveal().as_str())
        };
        let user = format!("Basic {}", STANDARD.encode(format!("{username}:{password}")));
        Ok(Self {
            url: url(scheme, if address.is_empty() { "127.0.0.1:8500" } else { &address })?,
            datacenter: config.datacenter,
            namespace: or_env(config.namespace, "CONSUL_NAMESPACE"),
            partition: or_env(config.partition, "CONSUL_PARTITION"),
            token: token(world, config.token_file, config.token, &env)?,
            user: (!username.is_empty()).then(|| header(&user).expect("base64 is ASCII")),
            tls: config.tls_config.with_env(&env),
        })
    }
}

type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Parses a boolean environment variable. An invalid value is ignored with a warning.
fn env_bool(env: Env<'_>, name: &str) -> Option<bool> {
    match env(name)?.as_str() {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        other => {
            tracing::warn!("{name} has no effect, because its value {other} is neither true nor false");
            None
        }
    }
}

/// Returns the URL for an address, which may itself have a scheme and a path.
fn url(scheme: &str, address: &str) -> Result<String, ConfigError> {
    let (scheme, address) = match address.split_once("://") {
        // An address with `http://` doesn't turn TLS off.
        None | Some(("http", _)) => (scheme, address.trim_start_matches("http://")),
        Some(("https", address)) => ("https", address),
        Some(("unix", _)) => {
            let text = format!("cannot reach Consul at {address}: Unix sockets aren't supported, only TCP");
            return Err(ConfigError::Invalid(text));
        }
        Some((other, _)) => return Err(ConfigError::Invalid(format!("unknown protocol scheme for Consul: {other}"))),
    };
    Ok(format!("{scheme}://{}", address.trim_end_matches('/')))
}

/// Returns the token. The configuration overrides the environment, and a file overrides a literal token.
fn token(world: &World, file: Option<PathBuf>, text: Secret, env: Env<'_>) -> Result<Secret, ConfigError> {
    let from_env = || env("CONSUL_HTTP_TOKEN").unwrap_or_default().into();
    let (file, otherwise) = match (file, text.is_empty()) {
        (Some(file), true) => (file, from_env()),
        (Some(file), false) => (file, text),
        (None, false) => return Ok(text),
        (None, true) => match env("CONSUL_HTTP_TOKEN_FILE") {
            Some(file) => (file.into(), from_env()),
            None => return Ok(from_env()),
        },
    };
    let found = Secret::from(reload::text(&*world.disk, &file)?.trim());
    Ok(if found.is_empty() { otherwise } else { found })
}

impl Tls {
    /// Fills in missing settings from the environment. The certificate authorities come either all from the
    /// configuration or all from the environment, and so does the client certificate with its key.
    fn with_env(mut self, env: Env<'_>) -> Self {
        let path = |name: &str| env(name).map(PathBuf::from);
        self.address = self.address.or_else(|| env("CONSUL_TLS_SERVER_NAME"));
        if self.ca_pem.is_empty() && self.ca_file.is_none() && self.ca_path.is_none() {
            self.ca_file = path("CONSUL_CACERT");
            self.ca_path = path("CONSUL_CAPATH");
        }
        if self.cert_pem.is_empty() && self.cert_file.is_none() {
            self.cert_file = path("CONSUL_CLIENT_CERT");
            self.key_file = path("CONSUL_CLIENT_KEY");
        }
        self.insecure_skip_verify |= env_bool(env, "CONSUL_HTTP_SSL_VERIFY") == Some(false);
        self
    }

    /// Returns the name that the server's certificate must have, if the settings override the host name of the address.
    /// A port in that setting is ignored.
    pub(crate) fn server_name(&self) -> Option<String> {
        let address = self.address.as_deref()?;
        let name = split_host_port(address).map_or(address, |(name, _)| name);
        Some(name.trim_matches(['[', ']']).into())
    }

    pub(crate) fn client(&self, world: &World) -> Result<ClientConfig, ConfigError> {
        // Returns the PEM text, and the name of the field or the file that it comes from.
        let pem = |field: &'static str, text: &Secret, file: &Option<PathBuf>| match (text.is_empty(), file) {
            (false, _) => match STANDARD.decode(text.reveal()) {
                Ok(pem) => Ok(Some((pem, field.to_string()))),
                Err(source) => Err(ConfigError::Base64 { field, source }),
            },
            (true, Some(file)) => Ok(Some((reload::content(&*world.disk, file)?, file.display().to_string()))),
            (true, None) => Ok(None),
        };
        let trusted = match (pem("ca_pem", &self.ca_pem, &self.ca_file)?, &self.ca_path) {
            (Some((pem, origin)), _) => trust::certificates(&pem).map_err(|error| error.within(origin))?,
            (None, Some(directory)) => {
                let found = authorities(world, directory, DEPTH_MAX)?;
                if found.is_empty() {
                    let text = format!("{}: no file there has a certificate", directory.display());
                    return Err(ConfigError::Invalid(text));
                }
                found
            }
            (None, None) => world.host.authorities(),
        };
        let identity =
            match (pem("cert_pem", &self.cert_pem, &self.cert_file)?, pem("key_pem", &self.key_pem, &self.key_file)?) {
                (Some((certificate, origin)), Some((key, key_origin))) => {
                    Some(Identity::parse_from(&certificate, origin, &key, key_origin)?)
                }
                (None, None) => None,
                _ => {
                    let text = "a client certificate for Consul needs its key, and a key its certificate";
                    return Err(ConfigError::Invalid(text.into()));
                }
            };
        Ok(trust::client(trusted, self.insecure_skip_verify, identity)?)
    }
}

/// Returns the certificates in all files of a directory and its subdirectories. Files without certificates are ignored.
fn authorities(world: &World, directory: &Path, depth: usize) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let names = world.disk.list(directory);
    let names = names.map_err(|source| ConfigError::Directory { path: directory.into(), source })?;
    let mut found = Vec::new();
    for path in names.iter().map(|name| directory.join(name)) {
        match world.disk.stat(&path) {
            Ok(stat) if stat.is_dir && depth > 0 => found.extend(authorities(world, &path, depth - 1)?),
            Ok(stat) if !stat.is_dir => {
                found.extend(trust::certificates(&reload::content(&*world.disk, &path)?).unwrap_or_default());
            }
            _ => {}
        }
    }
    Ok(found)
}

/// Returns a header value that debug output hides.
pub(crate) fn header(value: &str) -> Result<HeaderValue, InvalidHeaderValue> {
    let mut value = HeaderValue::from_str(value)?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rcgen::{CertificateParams, KeyPair};

    use super::*;
    use rqlite_base::world::disk::replace_small;
    use rqlite_base::world::host::{Facts, Host};
    use rqlite_os as os;

    /// A machine with these environment variables.
    struct Machine(Vec<(&'static str, String)>);

    impl Host for Machine {
        fn facts(&self) -> Facts {
            Facts::default()
        }

        fn descriptors(&self) -> usize {
            0
        }

        fn env(&self, name: &str) -> Option<String> {
            self.0.iter().find(|(known, _)| *known == name).map(|(_, value)| value.clone())
        }

        fn print(&self, _text: &[u8]) -> std::io::Result<()> {
            Ok(())
        }
    }

    fn read(env: &[(&'static str, &str)], config: &str) -> Result<Settings, ConfigError> {
        let env = env.iter().map(|(name, value)| (*name, value.to_string())).collect();
        Settings::read(&World { host: Arc::new(Machine(env)), ..os::world() }, config)
    }

    #[test]
    fn an_address_may_have_a_scheme_and_a_path() {
        check(&[], "{}", "http://127.0.0.1:8500");
        check(&[("CONSUL_HTTP_ADDR", "consul:80")], "{}", "http://consul:80");
        check(&[("CONSUL_HTTP_ADDR", "http://consul:80/")], "{}", "http://consul:80");
        check(&[("CONSUL_HTTP_ADDR", "https://consul/path")], "{}", "https://consul/path");
        check(&[("CONSUL_HTTP_ADDR", "http://consul"), ("CONSUL_HTTP_SSL", "1")], "{}", "https://consul");
        check(&[("CONSUL_HTTP_SSL", "maybe")], "{}", "http://127.0.0.1:8500");
        check(&[("CONSUL_HTTP_ADDR", "a"), ("CONSUL_HTTP_SSL", "1")], r#"{"address":"b","scheme":"http"}"#, "http://b");

        assert!(matches!(read(&[], "{"), Err(ConfigError::Json(_))));
        assert!(matches!(read(&[], r#"{"token_file":"/nowhere"}"#), Err(ConfigError::Read(_))));
        let error = read(&[("CONSUL_HTTP_ADDR", "unix:///run/consul")], "{}").unwrap_err().to_string();
        assert_eq!(error, "cannot reach Consul at unix:///run/consul: Unix sockets aren't supported, only TCP");
        assert_eq!(
            read(&[], r#"{"address":"ftp://a"}"#).unwrap_err().to_string(),
            "unknown protocol scheme for Consul: ftp"
        );

        #[track_caller]
        fn check(env: &[(&'static str, &str)], config: &str, url: &str) {
            assert_eq!(read(env, config).unwrap().url, url);
        }
    }

    #[test]
    fn the_configuration_counts_more_than_the_environment() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, content: &str| {
            let path = directory.path().join(name);
            replace_small(&*os::world().disk, &path, content.as_bytes()).unwrap();
            path.display().to_string()
        };
        let from_env = file("a", "from-file\n");
        let from_config = file("b", "from-config-file");
        let token = |env, config: String| read(env, &config).unwrap().token.reveal().clone();
        let text = [("CONSUL_HTTP_TOKEN", "from-env")];
        let both = [text[0], ("CONSUL_HTTP_TOKEN_FILE", from_env.as_str())];
        assert_eq!(token(&text, "{}".into()), "from-env");
        assert_eq!(token(&both, "{}".into()), "from-file");
        assert_eq!(token(&both, r#"{"token":"from-config"}"#.into()), "from-config");
        assert_eq!(
            token(&both, format!(r#"{{"token":"from-config","token_file":"{from_config}"}}"#)),
            "from-config-file"
        );

        let env = [
            ("CONSUL_HTTP_AUTH", "user:pass:word"),
            ("CONSUL_NAMESPACE", "n1"),
            ("CONSUL_PARTITION", "p1"),
            ("CONSUL_HTTP_SSL_VERIFY", "false"),
            ("CONSUL_TLS_SERVER_NAME", "consul.example:8501"),
        ];
        let settings = read(&env, r#"{"partition":"p2"}"#).unwrap();
        let user = format!("Basic {}", STANDARD.encode("user:pass:word"));
        assert_eq!(settings.user.unwrap().to_str().unwrap(), user);
        assert_eq!((settings.namespace.as_str(), settings.partition.as_str()), ("n1", "p2"));
        assert!(settings.tls.insecure_skip_verify);
        assert_eq!(settings.tls.server_name().as_deref(), Some("consul.example"));
        let settings = read(&env, r#"{"tls_config":{"address":"[::1]:8501"}}"#).unwrap();
        assert_eq!(settings.tls.server_name().as_deref(), Some("::1"));
    }

    #[test]
    fn a_directory_of_authorities_may_have_other_files() {
        let directory = tempfile::tempdir().unwrap();
        let settings = || read(&[("CONSUL_CAPATH", directory.path().to_str().unwrap())], "{}").unwrap();
        let disk = os::world().disk;
        replace_small(&*disk, &directory.path().join("README"), b"no certificate").unwrap();
        assert!(
            settings().tls.client(&os::world()).unwrap_err().to_string().ends_with("no file there has a certificate")
        );
        // Kubernetes mounts files as links into a directory beside them.
        disk.create_dir(&directory.path().join("..data")).unwrap();
        let certificate = CertificateParams::new(vec!["a".into()]).unwrap();
        let certificate = certificate.self_signed(&KeyPair::generate().unwrap()).unwrap().pem();
        replace_small(&*disk, &directory.path().join("..data/ca.pem"), certificate.as_bytes()).unwrap();
        assert!(settings().tls.client(&os::world()).is_ok());
    }
}

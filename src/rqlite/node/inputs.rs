//! What a node needs before it touches its data: the files that its flags name, and its ports.
//!
//! A start and `-check-takeover` share this code, so that nothing can pass the check and then stop the start.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Error, backups, directory, reported, standby};
use crate::auth::Auth;
use crate::backup::Auto;
use crate::backup::config::{is_file, resolve, shown};
use crate::backup::recovery::Target;
use crate::cluster::cdc::Cdc;
use crate::cluster::discovery::Discovery;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::http::health::memory::Health;
use crate::metrics::Metrics;
use crate::net::tls;
use crate::otlp::Reporter;
use crate::reload::{Rejection, Reloaded};
use crate::store::query_log::QueryLog;
use crate::world::{Listener, World};
use crate::{cluster, extensions, peer};

/// The contents of the files that the flags name.
pub(super) struct Inputs {
    pub backups: Option<Reloaded<backups::Settings>>,
    pub cdc: Option<Cdc>,
    pub follow: Option<crate::backup::standby::Settings>,
    pub query_log: Option<QueryLog>,
    pub metrics: Arc<Metrics>,
    pub reporter: Option<Arc<Reporter>>,
    pub https: Option<Reloaded<tls::Configs>>,
    /// The `World` whose network is used between the nodes, which may be encrypted.
    pub nodes: World,
    pub node_rejection: Option<Rejection>,
    pub auth: Auth,
    pub discovery: Option<Discovery>,
    /// The names of the extensions' files.
    pub extensions: Vec<String>,
    pub warnings: Vec<String>,
}

impl Inputs {
    /// Reads the files. Changes nothing, and contacts no other machine.
    pub(super) fn read(world: &World, config: &Config, auto: Option<&Auto>) -> Result<Self, Error> {
        let backups = match (&config.auto_backup, auto) {
            (Some(path), Some(Auto { http, backup: Some(backup), .. })) => {
                Some(backups::reload(world, path, backups::Settings { http: http.clone(), backup: backup.clone() }))
            }
            _ => None,
        };
        let cdc = config
            .cdc
            .as_ref()
            .map(|given| Cdc::read(world, given.reveal()))
            .transpose()
            .map_err(reported(Error::Cdc))?;
        let query_log = config.log.queries.as_deref().map(|given| QueryLog::read(&*world.disk, given));
        let query_log = query_log.transpose().map_err(reported(Error::QueryLog))?;
        let metrics = Arc::<Metrics>::default();
        let reporter = config.otlp.as_ref().map(|options| Reporter::new(world, options, &config.node_id, &metrics));
        let reporter = reporter.transpose().map_err(reported(Error::Otlp))?.map(Arc::new);
        let https = config.http_tls.as_ref().map(|options| tls::read(world, options));
        let https = https.transpose().map_err(reported(Error::HttpTls))?;
        let mut warnings = Vec::new();
        let (nodes, node_rejection) = encrypted(world, config, &metrics, &mut warnings)?;
        let auth = Auth::open(world, config.auth.as_deref(), metrics.clone()).map_err(reported(Error::Auth))?;
        let discovery = cluster::form::discovery(world, &config.cluster).map_err(reported(Error::Clustering))?;
        let extensions = extensions::names(&*world.disk, &config.extensions).map_err(reported(Error::Extensions))?;
        let follow = config.follow.as_ref().map(|path| standby::read_settings(world, config, path)).transpose()?;
        Ok(Self {
            backups,
            follow,
            cdc,
            query_log,
            metrics,
            reporter,
            https,
            nodes,
            node_rejection,
            auth,
            discovery,
            extensions,
            warnings,
        })
    }

    /// Returns the state of the health checks. They report when the new content of one of the files is rejected.
    pub(super) fn health(&self) -> Health {
        let rejections = [
            self.auth.rejection(),
            self.https.as_ref().map(Reloaded::rejection),
            self.node_rejection.clone(),
            self.backups.as_ref().map(Reloaded::rejection),
        ];
        Health::new(rejections.into_iter().flatten().collect())
    }
}

/// Reads the settings for automatic backups and restores. In `config`, the paths of directories become URLs.
///
/// A new node needs its store, so it refuses one that is away. A node with data starts without it.
pub(super) async fn read_auto(world: &World, config: &mut Config) -> Result<Option<Auto>, Error> {
    let has_store = config.auto_backup.is_some() || config.auto_restore.is_some() || config.follow.is_some();
    let has_data = has_store && directory::has_data(world, config);
    let given = config.auto_backup.as_deref().map(shown).unwrap_or_default();
    let refused = |why: &str| Error::Restore(format!("-backup {given}: {why}"));
    resolve_stores(world, config, has_data).await?;
    if let Some(store) = config.auto_backup.as_ref().filter(|_| config.has_backup_flag) {
        check_given(world, store).map_err(refused)?;
    }
    let auto = Auto::read(world, config.auto_backup.as_deref(), config.auto_restore.as_deref())?;
    let Some(mut auto) = auto else { return Ok(None) };
    if let Some(backup) = &auto.backup {
        let is_inside = backup.location.directory().is_some_and(|store| store.starts_with(&config.data_dir));
        if config.has_backup_flag && !backup.creates_directory && is_inside {
            return Err(refused("backups in the data directory would be lost together with it"));
        }
        let is_known = DataDir::has_prepared(&*world.disk, &config.data_dir, &backup.location.to_string());
        if !has_data {
            auto.prepare(world).await?;
        } else if backup.creates_directory && !is_known {
            // The first upload reports a failure.
            drop(auto.prepare(world).await);
        }
    }
    if let Some(restore) = &mut auto.restore {
        restore.if_exists |= config.has_backup_flag;
        if let Some(at) = &config.restore_at {
            restore.at = Target::parse(at, &*world.clock).map_err(|why| Error::Restore(format!("-at: {why}")))?;
        }
    }
    Ok(Some(auto))
}

/// Calls [`resolve`] once for each path that the flags give for a store.
async fn resolve_stores(world: &World, config: &mut Config, has_data: bool) -> Result<(), Error> {
    let mut resolved: BTreeMap<PathBuf, PathBuf> = BTreeMap::new();
    for path in [&mut config.auto_backup, &mut config.auto_restore, &mut config.follow].into_iter().flatten() {
        if !resolved.contains_key(path) {
            let found = resolve(world, path, has_data).await;
            resolved.insert(path.clone(), found.map_err(|why| Error::Restore(format!("{}: {why}", shown(path))))?);
        }
        *path = resolved[path].clone();
    }
    Ok(())
}

/// Refuses two likely mistakes in the value of `-backup`.
fn check_given(world: &World, store: &Path) -> Result<(), &'static str> {
    match is_file(world, store) {
        true if store.to_string_lossy().contains('?') => {
            Err("parameters need a URL, as in file:///DIRECTORY?retention=1d")
        }
        true if matches!(world.disk.exists(store), Ok(false)) => {
            Err("no such directory; mount its volume or create it, or give a URL such as s3://BUCKET/PATH")
        }
        _ => Ok(()),
    }
}

/// Fails as a start would, if a file that the flags name can't be used. Returns the names of the extensions' files, and
/// warnings.
pub async fn check_inputs(world: &World, config: &Config) -> Result<(Vec<String>, Vec<String>), Error> {
    let mut config = config.clone();
    let auto = read_auto(world, &mut config).await?;
    Inputs::read(world, &config, auto.as_ref()).map(|inputs| (inputs.extensions, inputs.warnings))
}

/// Fails as a start would, if a port can't be opened.
pub async fn check_ports(world: &World, config: &Config) -> Result<(), Error> {
    listen(world, world, config).await.map(drop)
}

/// Opens the port for other nodes in the network of `nodes`, and the port for clients.
pub(super) async fn listen(
    world: &World,
    nodes: &World,
    config: &Config,
) -> Result<(Box<dyn Listener>, Box<dyn Listener>), Error> {
    let peers = nodes.net.listen(&config.raft_addr).await;
    let peers = peers.map_err(|error| Error::ListenRaft { address: config.raft_addr.clone(), error })?;
    let clients = world.net.listen(&config.http_addr).await;
    Ok((peers, clients.map_err(|error| Error::Listen { address: config.http_addr.clone(), error })?))
}

/// Returns the `World` whose network the nodes use among themselves, which is encrypted if the flags say so. Also
/// returns a handle that reports when changed certificate files can't be used.
fn encrypted(
    world: &World,
    config: &Config,
    metrics: &Arc<Metrics>,
    warnings: &mut Vec<String>,
) -> Result<(World, Option<Rejection>), Error> {
    let Some(options) = &config.node_tls else { return Ok((world.clone(), None)) };
    let metrics = metrics.clone();
    let net = tls::Encrypted {
        net: world.net.clone(),
        configs: tls::read(world, options).map_err(reported(Error::NodeTls))?,
        server_name: options.server_name.clone(),
        plain_answer: peer::refusal("this node uses TLS; set -node-cert and -node-key"),
        count: Arc::new(move || metrics.mux.num_tls_cert_fetched.increment()),
    };
    if let Some(why) = &net.configs.get().own_refusal {
        warnings
            .push(format!("other nodes with the same flags will refuse this node's certificate (-node-cert): {why}"));
    }
    let rejection = net.configs.rejection();
    Ok((World { net: Arc::new(net), ..world.clone() }, Some(rejection)))
}

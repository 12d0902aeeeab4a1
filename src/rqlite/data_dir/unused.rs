//! A node that has only run alone, and was never written to, is as good as new. That is what a package's first start
//! leaves behind. If such a node gets another id or is told to join or to follow, its files are removed.

use std::io;
use std::path::Path;

use super::{DIRECTORIES, DataDir, Error, NodeFile, is_needed, missing_part};
use crate::config::Config;
use crate::raft::usage::Usage;
use crate::takeover::files::{self, Owner};
use crate::world::disk::remove_all;
use crate::world::{Disk, World};

/// Files by which a node has, or is about to get, ties to other nodes.
const TIES: [&str; 3] = ["forming.json", "raft/peers.json", "raft/peers.info"];

/// Makes the data directory that of a new node, if it is unused and `config` asks for what only a new node can do.
pub fn renew(world: &World, config: &Config) -> Result<(), Error> {
    let (disk, path) = (&*world.disk, &config.data_dir);
    if to_discard(disk, config).is_none() {
        return Ok(());
    }
    let _lock = super::lock(disk, path)?;
    // Another process may have used the directory until now.
    let Some(old) = to_discard(disk, config) else { return Ok(()) };
    tracing::info!("node {} in {} was never written to, so it begins anew", old.node_id, path.display());
    // The key in Consul or etcd may name this instance as the founder of the cluster.
    let instance = if old.node_id == config.node_id { old.instance } else { super::draw_instance(world) };
    let new = NodeFile { node_id: config.node_id.clone(), instance, began_with_instance: true, ..NodeFile::default() };
    // After a crash, this mark tells the remains from a directory that has lost a part.
    NodeFile { is_discarded: true, ..new.clone() }.write(disk, path)?;
    remove_own_files(disk, path).map_err(super::io(path))?;
    new.write(disk, path)
}

/// Returns the node in the data directory, if it has to go. Any doubt keeps it.
fn to_discard(disk: &dyn Disk, config: &Config) -> Option<NodeFile> {
    let path = &config.data_dir;
    let node = NodeFile::read(disk, path).ok()??;
    if node.is_discarded {
        return Some(node);
    }
    let keeps_id =
        config.node_id == node.node_id || config.node_id == config.raft_adv && DataDir::owner(disk, path).is_some();
    let joins = !config.cluster.join.is_empty() || config.cluster.discovery.is_some() || config.follow.is_some();
    let has_ties = || TIES.iter().any(|name| disk.exists(&path.join(name)).unwrap_or(true));
    if keeps_id && !joins || has_ties() || !matches!(files::owner(disk, path), Ok(Owner::Node)) {
        return None;
    }
    let is_unused = match Usage::of(disk, path, &node.node_id) {
        Usage::Nothing => !keeps_id,
        Usage::Alone => true,
        Usage::Member | Usage::Written => false,
    };
    (is_unused && missing_part(disk, path).ok()?.is_none()).then_some(node)
}

fn remove_own_files(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    for directory in [""].iter().chain(DIRECTORIES) {
        let path = if directory.is_empty() { path.into() } else { path.join(directory) };
        disk.create_dir(&path)?;
        for name in disk.list(&path)?.iter().filter(|name| is_needed(directory, name) && *name != "extensions") {
            remove_all(disk, &path.join(name))?;
        }
        disk.sync_dir(&path)?;
    }
    Ok(())
}

//! Checks users, their passwords and their permissions. They are in the `-auth` file.
//!
//! ```text
//!  http: requests of clients, and those that other nodes forward ─┐                    ┌─► users, cache
//!                                                                 ├─► Auth::check_from ┼─► hashing ─► hash
//!  cluster: nodes that join or leave, and queued writes ──────────┘                    └─► throttle
//! ```
//!
//! Source: `docs/reference/permissions.md`.

pub mod hash;
pub mod users;

mod cache;
mod hashing;
mod throttle;

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cache::{PasswordCache, Verdict};
use hashing::HashQueue;
use serde::{Deserialize, Serialize};
use throttle::Throttle;
use users::Users;

use rqlite_base::metrics::Metrics;
use rqlite_base::reload::{Rejection, Reloaded};
use rqlite_base::world::{World, spawn};

/// What a user may do. The names in the file are the same in kebab case, such as `leader-ops`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Permission {
    /// Everything.
    All,
    Execute,
    Query,
    Backup,
    Load,
    Snapshot,
    Status,
    Ready,
    LeaderOps,
    Remove,
    Promote,
    Demote,
    Optimize,
    /// Allows nothing. In rqlite, nodes need it to tell each other which changes are delivered.
    CdcHwmUpdate,
    Join,
    #[serde(alias = "join-read-replica")]
    JoinReadOnly,
    Ui,
    /// Time-travel queries, and listing past writes.
    History,
    /// Undo: reverting the database to an earlier state.
    Restore,
}

/// A name and a password, as a client or another node sends them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Credentials {
    #[prost(string, tag = "1")]
    pub username: String,
    #[prost(string, tag = "2")]
    pub password: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:***", self.username)
    }
}

/// Why access is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denied {
    /// The credentials are missing or wrong, or the user lacks a permission.
    Unauthorized,
    /// The password is wrong, and the client has sent many wrong passwords before. The response must be delayed by this
    /// duration.
    Throttled(Duration),
    /// Too many passwords wait to be checked, or too many were wrong.
    Busy,
}

/// Why the plain password of a user isn't available for `-join-as`.
#[derive(Debug, thiserror::Error)]
pub enum NoPassword {
    #[error("there is no -auth file")]
    NoFile,
    #[error("the -auth file has no such user")]
    NoUser,
    #[error("the -auth file has only a hash of the password")]
    OnlyHash,
}

/// Checks credentials and permissions. Without an `-auth` file, everybody may do everything. Cloning is cheap.
#[derive(Clone)]
pub struct Auth {
    authenticator: Option<Authenticator>,
    metrics: Arc<Metrics>,
}

#[derive(Clone)]
struct Authenticator {
    users: Reloaded<Users>,
    hash_queue: HashQueue,
    throttle: Arc<Throttle>,
}

impl Auth {
    /// Reads the file at `path`, and again whenever it changes.
    pub fn open(world: &World, path: Option<&Path>, metrics: Arc<Metrics>) -> Result<Self, users::Error> {
        let Some(path) = path else { return Ok(Self { authenticator: None, metrics }) };
        let mut key = [0; 32];
        world.entropy.fill(&mut key);
        let cache = Arc::new(PasswordCache::new(key));
        let parse = move |contents: &[Vec<u8>]| Users::parse(&contents[0], &cache);
        let users = Reloaded::read(&*world.disk, vec![path.into()], parse)?;
        spawn(users.clone().watch(world.clone()));
        let authenticator = Authenticator { users, hash_queue: HashQueue::new(world), throttle: Arc::default() };
        Ok(Self { authenticator: Some(authenticator), metrics })
    }

    /// Returns a handle that reports why the current content of the `-auth` file was rejected, if it was. Returns
    /// `None` if there is no `-auth` file.
    pub fn rejection(&self) -> Option<Rejection> {
        self.authenticator.as_ref().map(|authenticator| authenticator.users.rejection())
    }

    /// Returns the names of the permissions that the `-auth` file grants without a password.
    pub fn public_permissions(&self) -> Vec<String> {
        let all = self.authenticator.iter().flat_map(|authenticator| authenticator.users.get().public_permissions());
        all.filter_map(|permission| serde_json::json!(permission).as_str().map(String::from)).collect()
    }

    /// Whether there is an `-auth` file.
    pub fn is_on(&self) -> bool {
        self.authenticator.is_some()
    }

    /// Checks that the credentials have all `permissions`, without throttling. This is for requests that another node
    /// has already checked.
    pub async fn check(&self, given: Option<&Credentials>, permissions: &[Permission]) -> Result<(), Denied> {
        self.check_from(None, given, permissions).await
    }

    /// Like [`Auth::check`], but also throttles wrong passwords from the client's address `from`.
    pub async fn check_from(
        &self,
        from: Option<IpAddr>,
        given: Option<&Credentials>,
        permissions: &[Permission],
    ) -> Result<(), Denied> {
        for permission in permissions {
            let checked = match &self.authenticator {
                Some(authenticator) => authenticator.check(from, given, *permission).await,
                None => Ok(()),
            };
            let counters = &self.metrics.http;
            if checked.is_ok() { &counters.auth_ok } else { &counters.auth_fail }.increment();
            checked?;
        }
        Ok(())
    }

    /// Returns the user name of a request that has passed the check of `permissions`. Returns `None` if the check
    /// needed no password, because the name is unverified then.
    pub fn user<'a>(&self, given: Option<&'a Credentials>, permissions: &[Permission]) -> Option<&'a str> {
        let users = self.authenticator.as_ref()?.users.get();
        let is_checked = !permissions.iter().all(|permission| users.everybody_may(*permission));
        given.filter(|_| is_checked).map(|given| given.username.as_str())
    }

    /// Returns the credentials of a user, for `-join-as`.
    pub fn credentials(&self, username: &str) -> Result<Credentials, NoPassword> {
        let authenticator = self.authenticator.as_ref().ok_or(NoPassword::NoFile)?;
        Ok(Credentials { username: username.into(), password: authenticator.users.get().password(username)? })
    }
}

impl Authenticator {
    async fn check(
        &self,
        from: Option<IpAddr>,
        given: Option<&Credentials>,
        permission: Permission,
    ) -> Result<(), Denied> {
        let users = self.users.get();
        if users.everybody_may(permission) {
            return Ok(());
        }
        let given = given.ok_or(Denied::Unauthorized)?;
        let is_user = users.has(&given.username);
        if is_user && !users.may(&given.username, permission) {
            return Err(Denied::Unauthorized);
        }
        // All unknown user names are throttled under the empty name, so that made-up names can't fill the throttle's
        // table.
        let username = if is_user { &given.username } else { "" };
        let is_known = from.is_none_or(|from| users.has_logged_in_from(username, from));
        if let Some(from) = from.filter(|from| !is_known && !self.throttle.may_try(*from, username)) {
            tracing::debug!("{from} has sent too many wrong passwords for the user {username:?}");
            return Err(Denied::Busy);
        }
        let digest = users.digest(&given.password);
        let is_right = match users.check(username, &digest) {
            Verdict::Right => true,
            Verdict::Wrong => false,
            Verdict::Unknown => self.hash_queue.verify(&users, given, digest, from).await?,
        };
        if !is_right {
            let wait = from.map(|from| self.throttle.record(from, username, digest));
            return Err(wait.filter(|wait| !wait.is_zero()).map_or(Denied::Unauthorized, Denied::Throttled));
        }
        if let Some(from) = from.filter(|_| !is_known) {
            users.record_login(username, from);
        }
        Ok(())
    }
}

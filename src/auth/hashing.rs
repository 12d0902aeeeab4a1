//! Computes the hashes of passwords, one at a time, because by design each hash takes a lot of time and memory.
//!
//! No client can delay the others for long, because only a few passwords may be queued for each user and for each
//! address. Concurrent requests with the same password share one computation.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::SetOnce;

use super::cache::Digest;
use super::users::Users;
use super::{Credentials, Denied};
use rqlite_base::world::{Lane, World};

/// Maximum number of different passwords in the queue: for one user from one address, for one user, and in total.
const PER_ADDRESS_MAX: usize = 4;
const PER_USER_MAX: usize = 16;
const WAITING_MAX: usize = 256;

/// The queue of passwords that wait for their hash to be computed. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct HashQueue {
    lane: Lane<()>,
    waiting: Arc<Mutex<Waiting>>,
}

/// The pending hashes, by user name and digest of the password.
type Waiting = BTreeMap<(String, Digest), PendingHash>;

struct PendingHash {
    from: Option<IpAddr>,
    is_right: Arc<SetOnce<bool>>,
}

impl HashQueue {
    pub(crate) fn new(world: &World) -> Self {
        Self { lane: Lane::start(&*world.lanes, "passwords", ()).vital(), waiting: Arc::default() }
    }

    /// Whether the password is right. `digest` is the password's digest, and `from` the client's address.
    pub(crate) async fn verify(
        &self,
        users: &Arc<Users>,
        given: &Credentials,
        digest: Digest,
        from: Option<IpAddr>,
    ) -> Result<bool, Denied> {
        let is_right = self.begin(users, given, digest, from)?;
        Ok(*is_right.wait().await)
    }

    fn begin(
        &self,
        users: &Arc<Users>,
        given: &Credentials,
        digest: Digest,
        from: Option<IpAddr>,
    ) -> Result<Arc<SetOnce<bool>>, Denied> {
        let mut waiting = self.waiting.lock();
        let key = (given.username.clone(), digest);
        if let Some(same) = waiting.get(&key) {
            return Ok(same.is_right.clone());
        }
        let of_user = || waiting.iter().filter(|((username, _), _)| *username == given.username);
        let same = of_user().filter(|(_, password)| password.from == from).count();
        if waiting.len() >= WAITING_MAX || of_user().count() >= PER_USER_MAX || same >= PER_ADDRESS_MAX {
            return Err(Denied::Busy);
        }
        let is_right = Arc::<SetOnce<bool>>::default();
        waiting.insert(key.clone(), PendingHash { from, is_right: is_right.clone() });
        // The job keeps its place in the queue, and runs, even if the client disconnects. Otherwise a client could get
        // around the limits by disconnecting and sending further passwords.
        let all = self.waiting.clone();
        let users = users.clone();
        let given = given.clone();
        let found = is_right.clone();
        self.lane.submit(move |()| {
            let is_right = users.verify(&given);
            all.lock().remove(&key);
            assert!(found.set(is_right).is_ok(), "a hash is computed once");
        });
        Ok(is_right)
    }
}

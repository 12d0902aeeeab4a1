//! Keeps the checked address and the credentials for each configuration, together called an *account*.
//!
//! A bucket is opened for each use, every few seconds, because each use has its own retries and its own share of the
//! bandwidth. All of them share one account, which caches temporary credentials until shortly before they expire.
//!
//! Keys may also be in files beside the configuration, such as `~/.aws/credentials`, which other programs rotate. An
//! account is built again when those files change. If their new content can't be used, the old account stays.
//!
//! Credentials can be revoked before they expire, and object stores have no single code for that. So an account is also
//! built again, which fetches new ones, when the object store has refused every request for a while.

use std::any::Any;
use std::time::Duration;

use hyper::StatusCode;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Error;

/// How long the object store must refuse all requests before new credentials are fetched.
const REFUSED_MAX: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(crate) struct Accounts {
    /// Each element is a [`Known`], with the types of its kind of object store.
    all: Mutex<Vec<Box<dyn Any + Send>>>,
    /// The first and the last of the refusals since the last other response.
    refused: Mutex<Option<(Instant, Instant)>>,
}

struct Known<S, F, A> {
    settings: S,
    /// The files as they were last read, even if they were refused.
    files: Result<F, Error>,
    account: A,
}

impl Accounts {
    pub(crate) fn note_response(&self, status: StatusCode) {
        let mut refused = self.refused.lock();
        let now = Instant::now();
        *refused = matches!(status.as_u16(), 400 | 401 | 403).then(|| (refused.map_or(now, |(first, _)| first), now));
    }

    /// Returns the account for `settings`. `build` is called only if they are new, the `files` have changed, or the
    /// account is refused.
    pub(crate) fn get<S: PartialEq + Send + 'static, F: PartialEq + Send + 'static, A: Clone + Send + 'static>(
        &self,
        settings: S,
        files: Result<F, Error>,
        build: impl FnOnce(&F) -> Result<A, Error>,
    ) -> Result<A, Error> {
        let build = |files: &Result<F, Error>| build(files.as_ref().map_err(Error::clone)?);
        let mut all = self.all.lock();
        let mut of_this_kind = all.iter_mut().filter_map(|known| known.downcast_mut::<Known<S, F, A>>());
        let Some(known) = of_this_kind.find(|known| known.settings == settings) else {
            let account = build(&files)?;
            all.push(Box::new(Known { settings, files, account: account.clone() }));
            return Ok(account);
        };
        let is_refused = self.refused.lock().take_if(|(first, last)| *last - *first >= REFUSED_MAX).is_some();
        if known.files != files || is_refused {
            match build(&files) {
                Ok(account) => known.account = account,
                Err(error) => {
                    tracing::error!("cannot use the store's new credentials: {error}; the old ones stay in use")
                }
            }
            known.files = files;
        }
        Ok(known.account.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_is_built_once_and_outlives_a_bad_change() {
        let accounts = Accounts::default();
        let get = |settings: &'static str, file: &'static str, built| accounts.get(settings, Ok(file), |_| built);
        assert_eq!(get("a", "old", Err(Error::Changed)), Err(Error::Changed));
        assert_eq!([get("a", "old", Ok(1)), get("a", "old", Ok(2)), get("b", "old", Ok(3))], [Ok(1), Ok(1), Ok(3)]);
        assert_eq!([get("a", "bad", Err(Error::Changed)), get("a", "new", Ok(4))], [Ok(1), Ok(4)]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_account_that_is_always_refused_is_built_again() {
        let accounts = Accounts::default();
        let mut kept = Vec::new();
        for (number, status) in [200, 403, 200, 403, 400, 403].into_iter().enumerate() {
            tokio::time::advance(REFUSED_MAX).await;
            accounts.note_response(status.try_into().unwrap());
            kept.push(accounts.get((), Ok(()), |()| Ok(number)).unwrap());
        }
        assert_eq!(kept, [0, 0, 0, 0, 4, 4]);
    }
}

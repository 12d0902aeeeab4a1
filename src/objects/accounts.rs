//! Keeps the checked address and the credentials for each configuration, together called an *account*.
//!
//! A bucket is opened for each use, every few seconds, because each use has its own retries and its own share of the
//! bandwidth. All of them share one account, which caches temporary credentials until shortly before they expire.
//!
//! Keys may also be in files beside the configuration, such as `~/.aws/credentials`, which other programs rotate. An
//! account is built again when those files change. If their new content can't be used, the old account stays.

use std::any::Any;

use parking_lot::Mutex;

use super::Error;

/// Each element is a [`Known`], with the types of its kind of object store.
#[derive(Default)]
pub(crate) struct Accounts(Mutex<Vec<Box<dyn Any + Send>>>);

struct Known<S, F, A> {
    settings: S,
    /// The files as they were last read, even if they were refused.
    files: Result<F, Error>,
    account: A,
}

impl Accounts {
    /// Returns the account for `settings`. `build` is called only if they are new, or the `files` have changed.
    pub(crate) fn get<S: PartialEq + Send + 'static, F: PartialEq + Send + 'static, A: Clone + Send + 'static>(
        &self,
        settings: S,
        files: Result<F, Error>,
        build: impl FnOnce(&F) -> Result<A, Error>,
    ) -> Result<A, Error> {
        let build = |files: &Result<F, Error>| build(files.as_ref().map_err(Error::clone)?);
        let mut all = self.0.lock();
        let mut of_this_kind = all.iter_mut().filter_map(|known| known.downcast_mut::<Known<S, F, A>>());
        let Some(known) = of_this_kind.find(|known| known.settings == settings) else {
            let account = build(&files)?;
            all.push(Box::new(Known { settings, files, account: account.clone() }));
            return Ok(account);
        };
        if known.files != files {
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
}

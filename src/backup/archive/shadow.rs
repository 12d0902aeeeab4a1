//! Compares each pass of the collector with the one that it replaces. The new one works on the object store, whose
//! answers are recorded. The old one gets the same answers, and changes nothing. Differences go to standard error.
#![allow(clippy::all, clippy::pedantic, clippy::print_stderr)]
use super::garbage;
use super::retention::collector::{Collector, Pass};
use super::retention::policy::{Agent, Policy};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use rqlite_base::world::UnixTime;
use rqlite_objects::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::Instant;

#[derive(Default)]
struct Tape {
    listed: BTreeMap<String, ListedObject>,
    heads: BTreeMap<String, Result<Option<ObjectInfo>, Error>>,
    contents: BTreeMap<String, (ObjectInfo, Bytes)>,
    errors: BTreeMap<String, Error>,
    done: [BTreeSet<String>; 2],
    is_full: bool,
    swept_at: Option<Instant>,
}
#[derive(Default)]
pub(crate) struct Shadow {
    tape: Arc<Mutex<Tape>>,
    old: tokio::sync::Mutex<(garbage::Collector, Option<garbage::Pass>)>,
}
#[derive(Clone)]
struct Taped {
    tape: Arc<Mutex<Tape>>,
    real: Option<Arc<dyn Bucket>>,
    is_plain: bool,
}
struct Put(Taped, String, Bytes);
type Later<'a, T> = BoxFuture<'a, Result<T, Error>>;

impl Shadow {
    pub(crate) fn begin(
        &self,
        bucket: &Arc<dyn Bucket>,
        plain: Box<dyn Bucket>,
        new: &Collector,
        policy: &Policy,
    ) -> (Arc<dyn Bucket>, Arc<dyn Bucket>) {
        let mut tape = self.tape.lock();
        tape.heads.clear();
        tape.errors.clear();
        tape.done = Default::default();
        tape.is_full = policy.is_urgent;
        tape.swept_at = new.swept_at;
        (self.bucket(Some(bucket.clone()), false), self.bucket(Some(plain.into()), true))
    }
    fn bucket(&self, real: Option<Arc<dyn Bucket>>, is_plain: bool) -> Arc<dyn Bucket> {
        Arc::new(Taped { tape: self.tape.clone(), real, is_plain })
    }
    pub(crate) async fn first_half(&self, pass: &Pass<'_>) {
        let buckets = [self.bucket(None, false), self.bucket(None, true)];
        let (old, half) = &mut *self.old.try_lock().unwrap();
        old.watch.at = Some(pass.policy.instant);
        let is_full = self.tape.lock().is_full;
        *half = old.retire(&scope(pass, &buckets), is_full).await.ok();
    }
    pub(crate) async fn second_half(&self, pass: &Pass<'_>, new: &Collector) {
        let buckets = [self.bucket(None, false), self.bucket(None, true)];
        let (old, half) = &mut *self.old.try_lock().unwrap();
        let Some(half) = half.take() else { return eprintln!("PLAN old failed") };
        old.swept_at = (self.tape.lock().swept_at == new.swept_at).then(Instant::now);
        let result = old.remove(&scope(pass, &buckets), &half).await.map(drop);
        let tape = self.tape.lock();
        let [old, ours] = &tape.done;
        if old == ours {
            return eprintln!("PLAN same {}", ours.len());
        }
        eprintln!(
            "PLAN differs {result:?} urgent {} grace {:?} errors {:?}",
            pass.policy.is_urgent,
            pass.policy.grace(),
            tape.errors.keys()
        );
        old.difference(ours).for_each(|it| eprintln!("  OLD {it}"));
        ours.difference(old).for_each(|it| eprintln!("  NEW {it}"));
        for root in new.survey.timelines.iter().flat_map(|it| &it.roots) {
            eprintln!(
                "    {} {} {:?} {:?} {:?}",
                root.name,
                root.exists(),
                root.presence.written(),
                pass.policy.instant - root.seen_at,
                root.attempt
            );
        }
    }
}
fn scope<'a>(pass: &'a Pass<'_>, [bucket, plain]: &'a [Arc<dyn Bucket>; 2]) -> garbage::Scope<'a> {
    let Policy { agent: Agent::Leader { own, tends_others }, keep, tiers, names, now, .. } = &pass.policy else {
        unreachable!()
    };
    let own = pass.manifest.timelines.iter().position(|it| it.directory(pass.archive) == *own).unwrap();
    garbage::Scope {
        bucket,
        plain: &**plain,
        archive: pass.archive,
        manifest: pass.manifest,
        own,
        tends_others: *tends_others,
        names,
        keep: *keep,
        tiers: *tiers,
        now: *now,
    }
}
impl Taped {
    fn note(&self, what: String, result: Result<(), Error>) -> Result<(), Error> {
        let mut tape = self.tape.lock();
        if !what.starts_with("read") {
            tape.done[usize::from(self.real.is_some())].insert(what.clone());
        }
        if self.real.is_none() {
            return tape.errors.get(&what).cloned().map_or(Ok(()), Err);
        }
        result.inspect_err(|error| drop(tape.errors.insert(what, error.clone())))
    }
}
impl Bucket for Taped {
    fn head<'a: 'z, 'b: 'z, 'z>(&'a self, name: &'b str) -> Later<'z, Option<ObjectInfo>> {
        Box::pin(async move {
            if let Some(real) = &self.real {
                let found = real.head(name).await;
                self.tape.lock().heads.insert(name.into(), found);
            }
            self.tape.lock().heads.get(name).cloned().unwrap_or(Ok(None))
        })
    }
    fn read<'a: 'z, 'b: 'z, 'z>(&'a self, name: &'b str) -> Later<'z, (ObjectInfo, Content)> {
        Box::pin(async move {
            let key = format!("{}{}", self.is_plain && self.real.is_some(), garbage::identity_of(name));
            let read = async {
                let Some(real) = &self.real else { return Ok(()) };
                let (info, content) = real.read(name).await?;
                let bytes = content.try_collect::<Vec<_>>().await?.concat();
                self.tape.lock().contents.insert(key.clone(), (info, bytes.into()));
                Ok(())
            };
            self.note(format!("read {} {name}", self.is_plain), read.await)?;
            let tape = self.tape.lock();
            let found =
                tape.contents.get(&key).filter(|_| self.real.is_some() || tape.heads.get(name) != Some(&Ok(None)));
            let (info, bytes) = found.cloned().ok_or(Error::Missing(name.into()))?;
            Ok((info, stream::iter([Ok(bytes)]).boxed()))
        })
    }
    fn write<'a: 'z, 'b: 'z, 'c: 'z, 'z>(
        &'a self,
        name: &'b str,
        _: &'c Labels,
        _: Condition,
        _: u64,
    ) -> Later<'z, Box<dyn Upload>> {
        Box::pin(async move { Ok(Box::new(Put(self.clone(), name.into(), Bytes::new())) as _) })
    }
    fn names<'a: 'z, 'b: 'z, 'z>(&'a self, _: &'b str) -> Later<'z, Vec<String>> {
        unreachable!()
    }
    fn remove_unfinished<'a: 'z, 'b: 'z, 'z>(&'a self, _: &'b str, _: UnixTime) -> Later<'z, ()> {
        unreachable!()
    }
    fn list_under(&self, directory: &str, after: &str) -> Listing {
        let (tape, prefix, mut after) = (self.tape.clone(), directory.to_string(), after.to_string());
        let Some(real) = &self.real else {
            return stream::iter(Vec::from_iter(
                tape.lock()
                    .listed
                    .values()
                    .filter(|it| it.name.starts_with(&prefix) && it.name > after)
                    .cloned()
                    .map(Ok),
            ))
            .boxed();
        };
        let mut listing = real.list_under(directory, &after);
        stream::poll_fn(move |cx| {
            listing.poll_next_unpin(cx).map(|next| {
                if let Ok(found) = next.clone().transpose() {
                    let listed = &mut tape.lock().listed;
                    listed.retain(|name, _| {
                        !name.starts_with(&prefix) || *name <= after || found.as_ref().is_some_and(|it| *name > it.name)
                    });
                    if let Some(found) = found {
                        after = found.name.clone();
                        listed.insert(after.clone(), found);
                    }
                }
                next
            })
        })
        .boxed()
    }
    fn head_all<'a: 'z, 'b: 'z, 'z>(&'a self, names: &'b [String]) -> Later<'z, Vec<Option<ObjectInfo>>> {
        Box::pin(async move {
            let found = self.real.as_ref().unwrap().head_all(names).await;
            for (at, name) in names.iter().enumerate() {
                self.tape.lock().heads.insert(name.clone(), found.clone().map(|all| all[at].clone()));
            }
            found
        })
    }
    fn remove<'a: 'z, 'b: 'z, 'z>(&'a self, name: &'b str) -> Later<'z, ()> {
        Box::pin(async move {
            self.note(
                format!("remove {name}"),
                match &self.real {
                    Some(real) => real.remove(name).await,
                    None => Ok(()),
                },
            )
        })
    }
}
impl Upload for Put {
    fn push<'a: 'z, 'z>(&'a mut self, bytes: Bytes) -> Later<'z, ()> {
        self.2 = bytes;
        Box::pin(async { Ok(()) })
    }
    fn abort<'a: 'z, 'z>(&'a mut self) -> BoxFuture<'z, ()> {
        Box::pin(async {})
    }
    fn finish<'a: 'z, 'z>(&'a mut self) -> Later<'z, ()> {
        Box::pin(async move {
            let result = match &self.0.real {
                Some(real) => put(&**real, &self.1, &Labels::new(), Condition::None, self.2.clone()).await,
                None => Ok(()),
            };
            self.0.note(format!("put {}", self.1), result)
        })
    }
}

//! Makes base backups of a file that changes at random, in a directory, and compares what each of them restores with
//! the file.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use prost::Message;
use tempfile::TempDir;

use super::map::NewPath;
use super::*;
use crate::archive::retention::collector::{Collector, Pass};
use crate::archive::retention::policy::{Agent, Policy};
use crate::archive::retention::tiers::Tiers;
use crate::archive::timelines::{self, Indexed, Timeline};
use crate::manifest::{Manifest, Standing, TimelineRecord};
use rqlite_base::world::{Chaos, Lane, World, runtime};
use rqlite_db::image::Image;
use rqlite_db::page_set::PageSet;
use rqlite_objects::folder::Folder;
use rqlite_objects::{Bucket, Condition, Labels, put};
use rqlite_raft::applied::Applied;
use rqlite_raft::convert::log_id;
use rqlite_raft::types::proto;
use rqlite_store::archive::{BaseBackup, ReadPage};

const TIMELINE: &str = "h/cluster/line/";
const PAGE: usize = 512;
const HOUR: Duration = Duration::from_secs(3600);

struct SmallObjects;

impl Chaos for SmallObjects {
    fn should_inject(&self, _: &'static str) -> bool {
        true
    }
}

/// A file, and an object store with its base backups.
struct Site {
    world: World,
    directory: TempDir,
    bucket: Arc<dyn Bucket>,
    new_path: NewPath,
    random: u64,
    file: Vec<u8>,
    changed: PageSet,
    predecessor: Option<Predecessor>,
    renew_after: Duration,
    keys: Vec<String>,
    /// The names of the roots, each with the content that the file had when the base backup was made.
    bases: Vec<(String, Vec<u8>)>,
}

fn run(test: impl Future<Output = ()>) {
    rqlite_os::runtime().unwrap().block_on(runtime::scope(1, test));
}

impl Site {
    fn new(seed: u64, is_small: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut world = rqlite_os::world();
        if is_small {
            world.chaos = Arc::new(SmallObjects);
        }
        fs::create_dir(directory.path().join("store")).unwrap();
        let bucket = Arc::new(Folder::open(&world, &directory.path().join("store")));
        let path = directory.path().to_path_buf();
        let count = AtomicU64::new(0);
        let new_path = Arc::new(move || Ok(path.join(count.fetch_add(1, Ordering::Relaxed).to_string())));
        Self {
            world,
            directory,
            bucket,
            new_path,
            random: seed,
            file: Default::default(),
            changed: Default::default(),
            predecessor: None,
            renew_after: HOUR,
            keys: Vec::new(),
            bases: Default::default(),
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % bound
    }

    /// Fills a part of a page, so that some pages can be compressed and others can't.
    fn write(&mut self, page: usize) {
        for at in 0..PAGE.min(8 + self.below(2 * PAGE)) {
            self.file[page * PAGE + at] = self.below(256) as u8;
        }
        self.changed.insert(page as u32);
    }

    fn resize(&mut self, pages: usize) {
        let before = self.file.len() / PAGE;
        self.file.resize(pages * PAGE, 0);
        (before..pages).for_each(|page| self.write(page));
    }

    fn scatter(&mut self, writes: usize) {
        for _ in 0..writes {
            let page = self.below(self.file.len() / PAGE);
            self.write(page);
        }
    }

    /// Makes the base backup of the next hour, and a segment after it. Returns the bytes that it has added.
    async fn back_up(&mut self) -> u64 {
        let index = self.bases.len() as u64 * 10 + 10;
        let before = self.stored_bytes();
        let applied = Applied { last_applied: Some(log_id(1, index)), time_ms: index * 360_000, ..Default::default() };
        let base =
            BaseBackup::decode(&proto::Base { applied: Some((&applied).into()), ..Default::default() }.encode_to_vec())
                .unwrap();
        let file = self.file.clone();
        let mut changed = Some(std::mem::take(&mut self.changed));
        if let (None, Some((name, _))) = (&self.predecessor, self.bases.last()) {
            self.predecessor =
                Some(Predecessor::load(&self.world, &self.bucket, name, self.new_path.clone()).await.unwrap());
            changed = None;
        }
        let page_count = (file.len() / PAGE) as u32;
        let read_page: ReadPage = Box::new(move |number, page| {
            page.copy_from_slice(&file[number as usize * PAGE..][..PAGE]);
            Ok(())
        });
        let predecessor = self.predecessor.take();
        let renew_after = self.renew_after;
        let new_path = self.new_path.clone();
        let request = Request {
            directory: TIMELINE,
            index,
            predecessor,
            encrypt_to: &self.keys,
            unsound: BTreeSet::new(),
            renew_after,
            new_path,
        };
        let source = Source { page_size: PAGE as u32, page_count, changed, reads_all: false, read_page, logged: None };
        let mut upload = Upload::begin(&self.world, self.bucket.clone(), request, source).await.unwrap();
        while upload.step().await.unwrap() {}
        let (root, predecessor, _) = upload.finish(&base).await.unwrap();
        let name = timelines::root_name(TIMELINE, &base);
        self.put(&name, root).await;
        self.put(&timelines::segment_name(TIMELINE, index + 1), Vec::new()).await;
        self.predecessor = Some(predecessor);
        self.bases.push((name, self.file.clone()));
        self.stored_bytes() - before
    }

    async fn put(&self, name: &str, content: Vec<u8>) {
        put(&*self.bucket, name, &Labels::new(), Condition::None, content.into()).await.unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("store").join(name)
    }

    fn files(&self, kind: &str) -> Vec<PathBuf> {
        let files =
            fs::read_dir(self.path(TIMELINE).join(kind)).into_iter().flatten().map(|entry| entry.unwrap().path());
        let files = files.filter(|file| file.file_name().unwrap().to_str().unwrap().starts_with('0'));
        files.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn stored_bytes(&self) -> u64 {
        ["base", "pages"].into_iter().flat_map(|kind| self.files(kind)).map(|file| file.metadata().unwrap().len()).sum()
    }

    /// Makes all objects older.
    fn age(&self, time: Duration) {
        for file in ["base", "kept", "log", "pages", "retired"].into_iter().flat_map(|kind| self.files(kind)) {
            let modified = file.metadata().unwrap().modified().unwrap();
            File::open(file).unwrap().set_modified(modified - time).unwrap();
        }
    }

    async fn collect(&self, keep: Duration, tiers: Tiers) -> Result<(), Error> {
        self.pass(&mut Collector::default(), keep, tiers, true).await
    }

    async fn pass(&self, collector: &mut Collector, keep: Duration, tiers: Tiers, removes: bool) -> Result<(), Error> {
        let recorded = TimelineRecord {
            cluster: "cluster".into(),
            timeline: "line".into(),
            standing: Standing::Current,
            ..TimelineRecord::default()
        };
        let manifest = &Manifest { timelines: vec![recorded], ..Manifest::default() };
        let bucket = &self.bucket;
        let now = self.world.clock.now();
        let plain = &**bucket;
        let agent = Agent::Leader { own: TIMELINE.into(), tends_others: false };
        let policy = Policy {
            agent,
            keep,
            tiers,
            names: Default::default(),
            is_urgent: false,
            now,
            instant: tokio::time::Instant::now(),
        };
        let mut pass = Pass { bucket, plain, archive: "h/", manifest, policy, is_dry_run: false };
        let copied = collector.copy_roots(&mut pass).await?;
        if removes { collector.remove(&pass, &copied).await.map(drop) } else { Ok(()) }
    }

    async fn download(&self, name: &str) -> Result<Vec<u8>, String> {
        let target = (self.new_path)().unwrap();
        let downloaded = async {
            PagedBase::open(&self.bucket, name)
                .await?
                .download(&self.world, &target, &mut 0, &mut |_| ())
                .await
                .map(drop)
        };
        downloaded.await.map(|()| fs::read(&target).unwrap()).map_err(|error| error.to_string())
    }

    /// Reads all pages on demand, every `step`th one first. If `is_local` is set, the present file serves as the local
    /// database file.
    async fn read_on_demand(&self, base: PagedBase, step: usize, is_local: bool) -> Result<Vec<u8>, String> {
        let lanes = self.world.lanes.waiting().unwrap();
        let file = self.file.clone();
        let local: LocalPages = Arc::new(move |page, offset| {
            file.get(offset as usize..offset as usize + PAGE).map(|found| page.copy_from_slice(found)).is_some()
        });
        let local = is_local.then_some(local);
        let disk = self.world.disk.clone();
        let spill = (self.new_path)().unwrap();
        let place = Place { lanes: lanes.clone(), local, disk, spill };
        let image = StoredImage::open(base.clone(), place);
        image.expect_replay(Some(&base));
        let lane = Lane::start(&*lanes, "read", ());
        let read = lane.call(move |()| {
            let count = image.page_count() as usize;
            let mut file = vec![0; count * PAGE];
            for page in (0..step).flat_map(|first| (first..count).step_by(step)) {
                image.read(page as u32 + 1, &mut file[page * PAGE..][..PAGE]).map_err(|error| error.to_string())?;
            }
            Ok(file)
        });
        read.await
    }

    async fn open(&self, name: &str) -> PagedBase {
        PagedBase::open(&self.bucket, name).await.unwrap()
    }
}

#[test]
fn every_base_backup_restores_its_file() {
    for seed in 0..12 {
        run(async {
            let mut site = Site::new(seed, seed % 3 != 0);
            site.resize(1);
            for _ in 0..14 {
                // The sizes at which a tree gets another level, and those around them.
                let sizes = [1, 2, 15, 16, 17, 31, 32, 33, 64, 65, 255, 256, 257, 288, 289, 700];
                match site.below(8) {
                    0..3 => {
                        let pages = sizes[site.below(sizes.len())];
                        site.resize(pages);
                    }
                    3 => site.predecessor = None,
                    _ => {}
                }
                let writes = [0, 1, 5, 300][site.below(4)];
                site.scatter(writes);
                site.back_up().await;
            }
            for (number, (name, file)) in site.bases.iter().enumerate() {
                assert!(site.download(name).await.as_ref() == Ok(file), "seed {seed}: {name}");
                let target = (site.new_path)().unwrap();
                let other = &site.bases[number.saturating_sub(1)].1;
                std::fs::write(&target, &other[..other.len() - number * 7]).unwrap();
                let base = PagedBase::open(&site.bucket, name).await.unwrap();
                base.download(&site.world, &target, &mut 0, &mut |_| ()).await.unwrap();
                assert!(std::fs::read(target).unwrap() == *file, "seed {seed}: {name} over another state");
                let read = site.read_on_demand(site.open(name).await, [1, 97][number % 2], number % 3 == 0).await;
                assert!(read.as_ref() == Ok(file), "seed {seed}: {name} on demand: {:?}", read.err());
            }
        });
    }
}

#[test]
fn a_base_backup_sends_what_has_changed() {
    run(async {
        let mut site = Site::new(1, false);
        site.resize(20_000);
        let whole = site.back_up().await;
        for is_new_leader in [false, true] {
            site.predecessor.take_if(|_| is_new_leader);
            site.scatter(20);
            let sent = site.back_up().await;
            assert!(sent < whole / 100, "{sent} of {whole}");
        }
        site.renew_after = Duration::from_nanos(1);
        assert!(site.back_up().await > whole * 9 / 10);
        assert!(site.open(&site.bases[3].0).await.objects().all(|object| object.id.index == 40));
        site.renew_after = HOUR;
        site.keys = vec!["another key".into()];
        site.back_up().await;
        assert!(site.open(&site.bases[4].0).await.objects().all(|object| object.id.index == 50));
    });
}

#[test]
fn a_base_backup_needs_few_objects_and_few_bytes() {
    run(async {
        let mut site = Site::new(2, false);
        site.resize(200);
        for round in 0..300 {
            site.resize(200 + round);
            site.scatter(usize::from(round % 2 == 0));
            site.back_up().await;
        }
        let newest = site.open(&site.bases[299].0).await;
        let bytes: usize = newest.objects().map(|object| object.size as usize).sum();
        assert!(
            newest.objects().count() <= 260 && bytes < 2 * site.file.len(),
            "{} objects, {bytes}",
            newest.objects().count()
        );
    });
}

#[test]
fn damage_is_found_and_a_lost_object_is_replaced() {
    run(async {
        let mut site = Site::new(3, true);
        site.resize(100);
        site.back_up().await;
        let name = site.bases[0].0.clone();
        for file in site.files("pages").into_iter().chain(site.files("base")) {
            let sound = fs::read(&file).unwrap();
            let mut flipped = sound.clone();
            flipped[sound.len() - 20] ^= 4;
            for damaged in [&flipped[..], &sound[..sound.len() - 5], &[]] {
                fs::write(&file, damaged).unwrap();
                let object = file.file_name().unwrap().to_str().unwrap();
                assert!(
                    site.download(&name).await.is_err_and(|why| why.contains(&format!("{object} is damaged"))),
                    "{object}"
                );
                if let Ok(base) = PagedBase::open(&site.bucket, &name).await {
                    assert!(
                        site.read_on_demand(base, 1, false).await.is_err_and(|why| why.contains(object)),
                        "{object}"
                    );
                }
            }
            fs::write(&file, sound).unwrap();
        }
        site.files("pages").iter().step_by(2).for_each(|file| fs::remove_file(file).unwrap());
        site.back_up().await;
        assert!(site.download(&site.bases[1].0).await.as_ref() == Ok(&site.file));
    });
}

#[test]
fn garbage_goes_when_nobody_can_need_it() {
    run(async {
        let mut site = Site::new(4, true);
        let keep = HOUR * 8;
        let tiers = Tiers { daily: 2, ..Tiers::default() };
        site.resize(40);
        let mut reader = None;
        for hour in 0..60 {
            site.age(HOUR);
            site.scatter(10);
            site.back_up().await;
            site.collect(keep, tiers).await.unwrap();
            // Somebody opens the oldest base backup just before it expires, and reads it six hours later.
            let timeline = Timeline::open(&*site.bucket, TIMELINE).await.unwrap();
            if hour % 6 == 0
                && let Some((index, base)) =
                    reader.replace((timeline.bases[0].index, site.open(&timeline.bases[0].object.name).await))
            {
                assert!(
                    site.read_on_demand(base, 1, false).await.as_ref() == Ok(&site.bases[index as usize / 10 - 1].1)
                );
            }
        }
        let timeline = Timeline::open(&*site.bucket, TIMELINE).await.unwrap();
        // The base backup at 470 is the last one of the day before.
        assert_eq!(timeline.kept_points().map(|(base, _)| base.index).collect::<Vec<_>>(), [470]);
        assert!((10..=12).contains(&timeline.bases.len()), "{}", timeline.bases.len());
        let mut needed = BTreeSet::new();
        let retired = timelines::list_kind(&*site.bucket, TIMELINE, "retired").await.unwrap();
        for Indexed { index, object: root } in timeline.kept.iter().chain(&timeline.bases).chain(&retired) {
            assert!(
                site.download(&root.name).await.as_ref() == Ok(&site.bases[*index as usize / 10 - 1].1),
                "{}",
                root.name
            );
            needed.extend(site.open(&root.name).await.objects().map(|object| site.path(&object.id.name(TIMELINE))));
        }
        assert_eq!(site.files("pages"), Vec::from_iter(needed));

        // Settings without any tiers don't remove the base backups that earlier settings have kept.
        site.collect(keep, Tiers::default()).await.unwrap();
        assert_eq!(site.files("kept").len(), 1);
    });
}

#[test]
fn the_grace_period_begins_when_a_root_is_no_longer_offered() {
    // Only this kind of runtime can advance its clock.
    let single = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    single.block_on(runtime::scope(1, async {
        let mut site = Site::new(4, true);
        site.resize(5);
        for _ in 0..12 {
            site.age(HOUR);
            site.scatter(5);
            site.back_up().await;
        }
        let mut collector = Collector::default();
        site.pass(&mut collector, HOUR, Tiers::default(), false).await.unwrap();
        let copies = site.files("retired");
        assert!(!copies.is_empty());
        tokio::time::pause();
        tokio::time::advance(HOUR).await;
        tokio::time::resume();
        site.pass(&mut collector, HOUR, Tiers::default(), true).await.unwrap();
        assert!(copies.iter().all(|copy| copy.exists()));
    }));
}

#[test]
fn objects_without_a_root_stay_while_their_upload_may_run() {
    run(async {
        let mut site = Site::new(5, true);
        site.resize(5);
        site.back_up().await;
        let name = |directory: &str, index, random| ObjectId { index, random }.name(directory);
        // Each object with its age in hours, and whether it stays.
        let objects = [
            (name(TIMELINE, 9, 1), 25, false),
            (name(TIMELINE, 9, 2), 23, true),
            (name(TIMELINE, 11, 3), 99, true),
            (format!("{TIMELINE}pages/notes.txt"), 99, true),
            (name("h/cluster/abandoned/", 5, 4), 25, false),
            (name("h/cluster/running/", 5, 5), 25, true),
            (name("h/cluster/running/", 5, 6), 1, true),
            (timelines::base_name("h/cluster/earlier/", 1), 99, true),
            (name("h/cluster/earlier/", 1, 7), 99, true),
            (name("h/copy/line/", 1, 8), 99, true),
        ];
        for (name, hours, _) in &objects {
            site.put(name, vec![1]).await;
            File::open(site.path(name)).unwrap().set_modified(SystemTime::now() - HOUR * *hours).unwrap();
        }
        let root = site.path(&site.bases[0].0);
        let sound = fs::read(&root).unwrap();
        fs::write(&root, "nonsense").unwrap();
        site.collect(HOUR, Tiers::default()).await.unwrap();
        // The root that can't be read may need any older object of its timeline.
        assert!(objects.iter().all(|(name, ..)| site.path(name).exists() || !name.starts_with(TIMELINE)));
        fs::write(&root, sound).unwrap();
        site.collect(HOUR, Tiers::default()).await.unwrap();
        for (name, _, stays) in objects {
            assert_eq!(site.path(&name).exists(), stays, "{name}");
        }
    });
}

//! The flags `-cpu-profile`, `-mem-profile` and `-trace-profile`, which record profiles of the whole run of the
//! process.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use rqlite::config;
use rqlite::metrics::TRACE;
use rqlite::world::host::{Host, Profile, Recording};
use tracing::field::{Field, Visit};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

/// The profiles that are being recorded, with their files.
pub struct Profiles {
    recordings: Vec<(File, Box<dyn Recording>)>,
    trace: Option<Trace>,
}

impl Profiles {
    /// Begins to record what the flags ask for.
    pub fn begin(host: &dyn Host, files: &config::Profiles) -> Result<Self, String> {
        let mut recordings = Vec::new();
        for (path, profile) in [(&files.cpu, Profile::Cpu), (&files.memory, Profile::Memory)] {
            if let Some(path) = path {
                recordings.push((create(path)?, host.record(profile)?));
            }
        }
        let trace = files.trace.as_deref().map(|path| create(path).map(Trace::new)).transpose()?;
        Ok(Self { recordings, trace })
    }

    /// Returns the layer that writes the trace.
    pub fn trace<S: tracing::Subscriber + for<'a> LookupSpan<'a>>(&self) -> Option<impl Layer<S> + use<S>> {
        let only = Targets::new().with_target(TRACE, LevelFilter::TRACE);
        self.trace.clone().map(|trace| trace.with_filter(only))
    }

    /// Writes the files.
    pub fn finish(self) {
        let recorded = self.recordings.into_iter().map(|(mut file, recording)| {
            recording.finish().and_then(|profile| file.write_all(&profile).map_err(|error| error.to_string()))
        });
        let trace = self.trace.map(|trace| trace.finish().map_err(|error| error.to_string()));
        for error in recorded.chain(trace).filter_map(Result::err) {
            tracing::error!("cannot write a profile: {error}");
        }
    }
}

fn create(path: &Path) -> Result<File, String> {
    File::create(path).map_err(|error| format!("failed to create the profile {}: {error}", path.display()))
}

/// Writes what the node does, and when, in the format of Chrome's trace viewer: a JSON array with a begin and an end
/// event for each activity. The format allows the closing bracket to be missing.
#[derive(Clone)]
struct Trace {
    began: Instant,
    file: Arc<Mutex<(u64, BufWriter<File>)>>,
}

impl Trace {
    fn new(file: File) -> Self {
        Self { began: Instant::now(), file: Arc::new(Mutex::new((0, BufWriter::new(file)))) }
    }

    fn write(&self, activity: &Activity) -> io::Result<()> {
        let now = self.began.elapsed().as_micros() as u64;
        let (count, file) = &mut *self.file.lock();
        for (phase, time) in [("b", now.saturating_sub(activity.micros)), ("e", now)] {
            file.write_all(if *count == 0 && phase == "b" { b"[" } else { b",\n" })?;
            let name = &activity.name;
            let id = *count;
            let event =
                serde_json::json!({"name": name, "cat": name, "ph": phase, "id": id, "pid": 1, "tid": 1, "ts": time});
            serde_json::to_writer(&mut *file, &event)?;
        }
        *count += 1;
        Ok(())
    }

    fn finish(&self) -> io::Result<()> {
        let (count, file) = &mut *self.file.lock();
        file.write_all(if *count == 0 { b"[]\n" } else { b"]\n" })?;
        file.flush()
    }
}

impl<S: tracing::Subscriber> Layer<S> for Trace {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut activity = Activity::default();
        event.record(&mut activity);
        // Ignore the error, because a full disk shouldn't change what the node does. `finish` reports it.
        let _ = self.write(&activity);
    }
}

/// The fields of a trace event.
#[derive(Default)]
struct Activity {
    name: String,
    micros: u64,
}

impl Visit for Activity {
    fn record_str(&mut self, _: &Field, value: &str) {
        self.name = value.into();
    }

    fn record_u64(&mut self, _: &Field, value: u64) {
        self.micros = value;
    }

    fn record_debug(&mut self, _: &Field, _: &dyn std::fmt::Debug) {}
}

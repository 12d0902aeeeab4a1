//! Profiles of this process, in the format of `pprof`: compressed protobuf.

mod cpu;

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;
use rpprof::{ProfilerGuard, ProfilerGuardBuilder};
use rustfs_mimalloc_profiling::{MimallocConfig, Profiler};

use super::allocator::Sampling;
use rqlite_base::world::host::{Profile, Recording};

/// Number of samples per second of CPU time. It isn't a round number, so that the samples don't run in lockstep with
/// timers.
const FREQUENCY: i32 = 99;

/// An allocation is recorded after this many bytes on average, as in Go.
const SAMPLE_BYTES: u64 = 512 << 10;

pub(crate) fn record(profile: Profile) -> Result<Box<dyn Recording>, String> {
    Ok(match profile {
        Profile::Cpu => {
            let guard = ProfilerGuardBuilder::default().frequency(FREQUENCY).build();
            Box::new(Cpu(guard.map_err(|error| error.to_string())?))
        }
        Profile::Memory => {
            let config = MimallocConfig {
                sample_interval_bytes: SAMPLE_BYTES,
                live_heap_tracking: true,
                ..MimallocConfig::default()
            };
            let _sampling = Sampling::begin();
            Box::new(Memory { profiler: Profiler::start(config).map_err(|error| error.to_string())?, _sampling })
        }
    })
}

struct Cpu(ProfilerGuard<'static>);

impl Recording for Cpu {
    fn finish(self: Box<Self>) -> Result<Vec<u8>, String> {
        let report = self.0.report().build().map_err(|error| error.to_string())?;
        Ok(compress(&cpu::to_pprof(&report).encode_to_vec()))
    }
}

struct Memory {
    profiler: Profiler,
    _sampling: Sampling,
}

impl Recording for Memory {
    fn finish(mut self: Box<Self>) -> Result<Vec<u8>, String> {
        Ok(compress(&self.profiler.report().map_err(|error| error.to_string())?))
    }
}

fn compress(profile: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(profile).and_then(|()| encoder.finish()).expect("writing to memory can't fail")
}

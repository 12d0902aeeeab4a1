//! A stub that replaces the crate `base2histogram`, which allocates 25 MiB of tables for its first histogram.
//!
//! openraft always fills histograms, but reads them only with its feature `runtime-stats`, which is off. These
//! histograms therefore record nothing, and can't return a percentile. If an update of openraft calls any other
//! function, it no longer compiles.

use std::marker::PhantomData;

/// A histogram that discards all values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    pub fn new() -> Self {
        Self(PhantomData)
    }

    pub fn record(&mut self, _value: u64) {}

    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    pub fn percentile_stats(&self) -> PercentileStats {
        unreachable!("only openraft's feature `runtime-stats` asks for percentiles")
    }
}

/// The fields that openraft's code for `runtime-stats` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl std::fmt::Display for PercentileStats {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{self:?}")
    }
}

/// Stub of the type with which openraft's code for `runtime-stats` draws histograms.
#[derive(Default)]
pub struct AsciiChart;

impl AsciiChart {
    pub fn new() -> Self {
        Self
    }

    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}

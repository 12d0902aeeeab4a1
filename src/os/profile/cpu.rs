//! Converts the samples of a CPU profile to the messages of `pprof`.
//!
//! `rpprof` can do this itself, but then every build compiles a protobuf compiler for it. The library for memory
//! profiles has the same messages without one.
//!
//! Source: <https://github.com/google/pprof/blob/main/proto/profile.proto>.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use rpprof::{Report, Symbol};
use rustfs_mimalloc_profiling::pprof::{Function, Label, Line, Location, Profile, Sample, ValueType};

/// A profile under construction. Its parts refer to texts and functions by numbers.
#[derive(Default)]
struct Builder {
    profile: Profile,
    /// The position of each text in the profile's table of strings.
    texts: BTreeMap<String, i64>,
    /// The id of each function by its name. A function has one location, with the same id.
    functions: BTreeMap<String, u64>,
}

pub(super) fn to_pprof(report: &Report) -> Profile {
    let mut builder = Builder::default();
    // The format requires the first text to be empty.
    builder.text("");
    let count = ValueType { r#type: builder.text("samples"), unit: builder.text("count") };
    let time = ValueType { r#type: builder.text("cpu"), unit: builder.text("nanoseconds") };
    let period_ns = 1_000_000_000 / i64::from(report.timing.frequency);
    let missed = builder.text(&format!("missed samples due to lock contention: {}", report.missed_samples));

    for (stack, &samples) in &report.data {
        let location_id = stack.frames.iter().flatten().map(|symbol| builder.location(symbol)).collect();
        let thread =
            Label { key: builder.text("thread"), str: builder.text(&stack.thread_name_or_id()), ..Label::default() };
        let value = vec![samples as i64, samples as i64 * period_ns];
        builder.profile.sample.push(Sample { location_id, value, label: vec![thread] });
    }
    Profile {
        sample_type: vec![count, time],
        period_type: Some(time),
        period: period_ns,
        time_nanos: report.timing.start_time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as i64,
        duration_nanos: report.timing.duration.as_nanos() as i64,
        comment: vec![missed],
        ..builder.profile
    }
}

impl Builder {
    /// Returns the number of `text`, which is added if it is new.
    fn text(&mut self, text: &str) -> i64 {
        *self.texts.entry(text.into()).or_insert_with(|| {
            self.profile.string_table.push(text.into());
            self.profile.string_table.len() as i64 - 1
        })
    }

    /// Returns the id of the location of `symbol`'s function, which is added if it is new.
    fn location(&mut self, symbol: &Symbol) -> u64 {
        let name = symbol.name();
        if let Some(&id) = self.functions.get(&name) {
            return id;
        }
        let id = self.functions.len() as u64 + 1;
        let function = Function {
            id,
            name: self.text(&name),
            system_name: self.text(&symbol.sys_name()),
            filename: self.text(&symbol.filename()),
            ..Function::default()
        };
        let line = Line { function_id: id, line: symbol.lineno().into() };
        self.profile.function.push(function);
        self.profile.location.push(Location { id, line: vec![line], ..Location::default() });
        self.functions.insert(name, id);
        id
    }
}

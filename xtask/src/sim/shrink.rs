//! Shrinks a failed run: leaves out clients, nodes and faults, as long as the run fails in the same way.
//!
//! Each run prints its *parts*, which are the things that can be left out. This module tries to leave out half of the
//! parts at once, then a quarter, and so on ("delta debugging").
//!
//! Leaving anything out shifts the timing of the rest of the run, so a bug may not show although all its causes are
//! still there. Each attempt is therefore made several times in parallel, with different values of `--luck`.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use super::child::{self, Ended};
use super::story;

/// Number of `--luck` values with which a smaller run is tried. If none of them fails in the same way, the parts that
/// were left out count as needed.
const LUCKS: u64 = 4;

/// A run that fails.
#[derive(Clone)]
struct Run {
    left_out: Vec<String>,
    luck: u64,
    verdict: String,
    /// The parts that this run still has.
    parts: Vec<String>,
}

/// Searches for the smallest failing run, for at most `time`. Returns a description of that run and the command that
/// repeats it, or `None` if the seed doesn't fail when it is run again. `running` is a copy of `binary`. The run's
/// trace is written to `directory`.
pub fn shrink(
    binary: &Path,
    running: &Path,
    directory: &Path,
    seed: u64,
    extra: &[String],
    time: Duration,
) -> Option<String> {
    let started = Instant::now();
    let run = |left_out: &[String], luck: u64| {
        let ended = child::run(running, &arguments(seed, extra, left_out, luck)).ok()?;
        failed(&ended, left_out, luck)
    };
    let mut smallest = run(&[], 0)?;
    let kind = kind(&smallest.verdict);
    let all = smallest.parts.len();
    println!("seed {seed} is being shrunk, for at most {time:?}; it has {all} parts");
    let cores = thread::available_parallelism().map_or(1, usize::from) as u64;
    // Leaves out `group` too, and returns the first run that still fails in the same way.
    let try_without = |smallest: &Run, group: &[String]| {
        let left_out = [&smallest.left_out, group].concat();
        // Begin with the luck with which the smallest run so far has failed.
        let lucks: Vec<u64> = (smallest.luck..smallest.luck + LUCKS).collect();
        lucks.chunks(cores as usize).find_map(|lucks| {
            thread::scope(|scope| {
                let start = |luck| {
                    scope.spawn({
                        let run = &run;
                        let left_out = &left_out;
                        move || run(left_out, luck)
                    })
                };
                let runs: Vec<_> = lucks.iter().map(|luck| start(*luck)).collect();
                let ended: Vec<_> = runs.into_iter().map(|run| run.join().expect("no run panics")).collect();
                ended.into_iter().flatten().find(|run| self::kind(&run.verdict) == kind)
            })
        })
    };
    let mut size = all.div_ceil(2);
    while size > 0 && started.elapsed() < time {
        let mut at = 0;
        let before = smallest.parts.len();
        while at < smallest.parts.len() && started.elapsed() < time {
            let group = smallest.parts[at..smallest.parts.len().min(at + size)].to_vec();
            match try_without(&smallest, &group).filter(|run| run.parts.len() < smallest.parts.len()) {
                Some(smaller) => smallest = smaller,
                None => at += size,
            }
        }
        // Halve the size of the groups. Once they are single parts, repeat until a whole pass leaves nothing more out.
        size = if size == 1 { usize::from(smallest.parts.len() < before) } else { size.div_ceil(2) };
    }
    let trace = directory.join(format!("seed-{seed}-small.trace"));
    let mut arguments = arguments(seed, extra, &smallest.left_out, smallest.luck);
    arguments.push(format!("--trace={}", trace.display()));
    let story = child::run(running, &arguments).and_then(|_| Ok(story::summarize(BufReader::new(File::open(&trace)?))));
    Some(format!(
        "{} of {all} parts are left: {}\n{}{}\nreplay: {} {}",
        smallest.parts.len(),
        smallest.parts.join(", "),
        story.unwrap_or_else(|error| format!("{error:#}\n")),
        smallest.verdict,
        binary.display(),
        arguments.join(" ")
    ))
}

fn arguments(seed: u64, extra: &[String], left_out: &[String], luck: u64) -> Vec<String> {
    let mut arguments = vec!["--seed".to_string(), seed.to_string(), "--luck".into(), luck.to_string()];
    arguments.extend_from_slice(extra);
    arguments.extend(left_out.iter().map(|part| format!("--without={part}")));
    arguments
}

fn failed(ended: &Ended, left_out: &[String], luck: u64) -> Option<Run> {
    let verdict = ended.verdict().filter(|verdict| verdict.contains(" FAILED: "))?;
    let parts = ended.lines.iter().filter_map(|line| line.strip_prefix("part ")).map(str::to_string).collect();
    Some(Run { left_out: left_out.to_vec(), luck, verdict: verdict.into(), parts })
}

/// Returns a key that is equal for failures of the same kind: the first words of the reason, without the words that
/// contain a digit (node names and numbers).
fn kind(verdict: &str) -> String {
    let reason = verdict.split_once(" FAILED: ").map_or(verdict, |(_, reason)| reason);
    let is_word = |word: &&str| !word.contains(|letter: char| letter.is_ascii_digit());
    reason.split_whitespace().filter(is_word).take(6).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_of_the_same_kind_differ_in_names_and_numbers() {
        let kinds = [
            "seed 7 FAILED: once: operation 12 was applied at 40, and again at 57 (30 s, 5 writes)",
            "seed 7 FAILED: once: operation 9 was applied at 31, and again at 33 (12 s, 2 writes)",
            "seed 7 FAILED: once: operation 9 is missing (12 s, 2 writes)",
        ]
        .map(kind);
        assert_eq!(kinds[0], "once: operation was applied at and");
        assert_eq!(kinds[0], kinds[1]);
        assert_ne!(kinds[0], kinds[2]);
    }
}

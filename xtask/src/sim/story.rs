//! Summarizes a run in words, from its trace (`sim/src/world/trace.rs`).

use std::collections::VecDeque;
use std::io::BufRead;

/// Maximum number of events that are shown. Earlier events are left out.
const EVENTS_MAX: usize = 60;
/// Maximum number of calls and answers that are shown, counted from the end of the run.
const CALLS_MAX: usize = 6;

/// Returns a line for each event that matters: faults, starts and stops, new leaders, and the last calls.
pub fn summarize(trace: impl BufRead) -> String {
    let mut events = VecDeque::new();
    let mut calls = VecDeque::new();
    for (number, line) in trace.lines().map_while(Result::ok).enumerate() {
        let Some((time, event)) = line.split_once(' ') else { continue };
        let time = time.parse::<f64>().unwrap_or_default() / 1e6;
        let (kept, count_max, sentence) = match sentence(event) {
            Some(sentence) => (&mut events, EVENTS_MAX, sentence),
            None if is_call(event) => (&mut calls, CALLS_MAX, event.to_string()),
            None => continue,
        };
        kept.push_back((number, format!("{time:9.3} s  {sentence}\n")));
        if kept.len() > count_max {
            kept.pop_front();
        }
    }
    let mut kept: Vec<_> = events.into_iter().chain(calls).collect();
    kept.sort();
    kept.into_iter().map(|(_, line)| line).collect()
}

fn is_call(event: &str) -> bool {
    matches!(event.split(' ').nth(1), Some("call" | "answer"))
}

/// Describes the event in words. Returns `None` for the many routine events that a summary doesn't need.
fn sentence(event: &str) -> Option<String> {
    let (who, what) = event.split_once(' ')?;
    let (verb, rest) = what.split_once(' ').unwrap_or((what, ""));
    Some(match (who, verb) {
        ("phase", "Chaos") => "the tables are there; clients and faults begin".into(),
        ("phase", "Draining") => "the clients finish their last calls".into(),
        ("phase", "Healed") => "all faults end; the nodes run on".into(),
        ("phase", "Checking") => "the nodes are restarted, and everything is compared".into(),
        ("step" | "operator", _) => event.into(),
        (_, "fault") => match rest.strip_prefix("over: ") {
            Some(fault) => format!("{who}: over: {}", words(fault)),
            None => format!("{who}: {}", words(rest)),
        },
        (_, "start") => format!("{who} starts ({rest})"),
        (_, "stop") => format!("{who} stops: {rest}"),
        (_, "leads") => event.into(),
        (_, "reached") => format!("{who}: {rest}"),
        _ => return None,
    })
}

/// Turns a name at the beginning of `text` into words: `PowerLoss` becomes `power loss`.
fn words(text: &str) -> String {
    let (name, rest) = text.split_at(text.find(' ').unwrap_or(text.len()));
    if !name.chars().all(char::is_alphabetic) {
        return text.into();
    }
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.extend(letter.to_lowercase());
    }
    words + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_story_has_the_faults_and_the_last_calls() {
        let calls: String =
            (1..=9).map(|call| format!("{call}000000 c1 call {call} POST /db/execute 12 00ff\n")).collect();
        let trace = "\
1000 n1 start process 1
2000 n1 disk write /data/raft/log/0.seg 0 264
500000 phase Chaos
600000 n1 leads in term 1
700000 n1 fault PowerLossMidway
700000 network fault Partition [\"n2\", \"n1\"]
900000 n1 fault over: PowerLossMidway
";
        let expected = "    0.001 s  n1 starts (process 1)
    0.500 s  the tables are there; clients and faults begin
    0.600 s  n1 leads in term 1
    0.700 s  n1: power loss midway
    0.700 s  network: partition [\"n2\", \"n1\"]
    0.900 s  n1: over: power loss midway
    4.000 s  c1 call 4 POST /db/execute 12 00ff
";
        let kept = summarize(format!("{trace}{calls}").as_bytes());
        assert_eq!(kept.lines().count(), 6 + CALLS_MAX);
        assert!(kept.starts_with(expected), "{kept}");
    }
}

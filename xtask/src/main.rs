//! `cargo xtask VERB`: tasks that developers and CI run in the workspace.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod audit;
mod bench;
mod cache;
mod check;
mod ci;
mod clients;
mod console;
mod dist;
#[cfg(test)]
mod documents;
mod fix;
mod fuzz;
mod install;
#[cfg(test)]
mod layers;
mod licenses;
mod mutants;
mod old_data;
mod older;
mod packages;
#[cfg(test)]
mod promises;
mod protobuf;
mod record;
mod report;
mod sbom;
mod servers;
mod sim;
mod step;
mod test;
mod tool;
mod upgrade;

use std::process::ExitCode;

/// Name, description and function of a verb. The function gets the arguments after the verb.
type Verb = (&'static str, &'static str, fn(&[String]) -> anyhow::Result<()>);

const VERBS: &[Verb] = &[
    ("check", "format, lints, tests, a short simulation sweep; writes nothing", check::run),
    (
        "test",
        "[--all | --measure | ARGUMENTS]: runs the fast tests and a share of the slow ones; or all tests; or `cargo test --workspace ARGUMENTS`",
        test::run,
    ),
    (
        "slow-tests",
        "SECONDS SHARES: lists the tests that took this long in `test --measure` as slow, and divides them into shares",
        test::share::record,
    ),
    ("prepare", "only installs what `test` needs", |_| test::install_all()),
    ("ci", "[SLICE... | --oldest | --all] [--minutes N]: runs the long checks, or lists them", ci::run),
    (
        "clients",
        "[python | go | js | java | frameworks]...: installs other people's clients, for the slice `clients`",
        clients::run,
    ),
    ("frameworks", "the same as `clients frameworks`", |_| clients::install_frameworks()),
    (
        "servers",
        "[emulators | etcd | prometheus | proxies | ceph | seaweedfs]...: puts other people's servers into target, for the slice `stores`",
        servers::run,
    ),
    ("console", "[--check | --test [--pictures]]: builds the console, checks it, or tests it", console::run),
    ("licenses", "updates the list that /licenses shows; run it after a change of dependencies", licenses::run),
    ("protobuf", "generates the code of the protobuf messages; run it after a change of a .proto file", protobuf::run),
    ("fix", "formats the code, and applies clippy's automatic fixes", fix::run),
    (
        "sim",
        "[--count N | --seed N | --seeds A..B] [--minutes M] [--twice] [--report FILE] [--record]; or --promises, or --every-operation N: runs the simulation, by default with 500 new seeds",
        |arguments| {
            anyhow::ensure!(sim::run(arguments)?, "a seed or the check of the coverage failed");
            Ok(())
        },
    ),
    (
        "bench",
        "[--size 256m|1g] [--rounds 5] [--only PART] [--against SERVER] [NAME...] | counts [--record]: measures speed, or counts instructions",
        bench::run,
    ),
    ("fuzz", "[--minutes 10] [TARGET...]: gives random input to all parsers, or to some", fuzz::run),
    ("dist", "[--no-test]: makes the packages of a release in target/dist, and tests the Debian package", dist::run),
    ("install", "installs the last commit as users do, and compares it with a build in the checkout", install::run),
    ("audit", "[CHECK...]: checks the licenses and sources of all dependencies", audit::run),
    ("sbom", "lists everything that the programs contain, in CycloneDX's format", sbom::run),
    (
        "upgrade",
        "COMMIT: tests a rolling upgrade from the previous release, and the rollback, while clients write",
        upgrade::run,
    ),
    ("old-data", "COMMIT: makes fixtures with the data of an older version, which tests open", old_data::run),
    (
        "mutants",
        "[--seeds] [NUMBER | WORD]...: plants known bugs, which random seeds of the simulation must find",
        mutants::run,
    ),
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((verb, rest)) = arguments.split_first() else { return usage(VERBS, ExitCode::from(2)) };
    let is_help = |argument: &String| matches!(argument.as_str(), "-h" | "--help" | "help");
    if is_help(verb) {
        return usage(VERBS, ExitCode::SUCCESS);
    }
    let Some(known @ (_, _, run)) = VERBS.iter().find(|(name, _, _)| name == verb) else {
        eprintln!("there is no verb {verb}");
        return usage(VERBS, ExitCode::from(2));
    };
    if rest.first().is_some_and(|first| first.starts_with('-') && is_help(first)) {
        return usage(&[*known], ExitCode::SUCCESS);
    }
    match run(rest) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask {verb}: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn usage(verbs: &[Verb], code: ExitCode) -> ExitCode {
    eprintln!("usage: cargo xtask VERB [ARGUMENTS]\n");
    for (name, what, _) in verbs {
        eprintln!("  {name:<10} {what}");
    }
    code
}

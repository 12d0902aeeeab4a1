//! The table of slices. Each slice should take at most 25 minutes on two cores, not counting the development build and
//! the release build, which all slices share.

use Length::{Fixed, Samples, Seconds, Seeds};
use Server::{Both, Development, Release};

pub struct Slice {
    pub name: &'static str,
    pub about: &'static str,
    pub steps: &'static [Step],
}

pub struct Step {
    pub name: &'static str,
    /// How long a random step runs without `--minutes`. 0 for other steps.
    pub minutes: u32,
    pub work: Work,
}

pub enum Work {
    /// `cargo xtask` with these arguments. A random step also gets `--minutes`.
    Xtask(&'static [&'static str]),
    /// Runs the tests whose `PACKAGE::PROGRAM::TEST` contains one of these filters, including tests marked `#[ignore]`.
    Tests(&'static [&'static str], Server, Length),
    /// All fuzz targets, which share the time.
    Fuzz,
    /// Checks the size of the code that the executables' own crates generate (`xtask/src/ci/own_code.rs`).
    OwnCode,
    /// Runs `cargo xtask bench counts` on the release build, even if `RQLITED` names another server.
    Counts,
}

/// Which build of `rqlited` and `rqlite` the tests start. The tests themselves always come from the development build.
#[derive(Clone, Copy)]
pub enum Server {
    Development,
    Release,
    /// One node of a cluster is a release build, and the others are development builds.
    Both,
}

/// How tests are told how long to run.
#[derive(Clone, Copy)]
pub enum Length {
    Fixed,
    /// The environment variable with this name is set to the number of seconds.
    Seconds(&'static str),
    /// The environment variable with this name is set to a range of seeds. The tests are run again with new seeds until
    /// the time is up.
    Seeds(&'static str),
    /// Like [`Length::Seeds`], for tests that assert a rate of success. A rate says nothing about a few seeds, so each
    /// range has at least this many.
    Samples(&'static str, u64),
}

const TIMED: Length = Seconds("TEST_SECONDS");

pub const SLICES: &[Slice] = &[
    Slice {
        name: "seeds",
        about: "the simulation, and its scenarios that take seeds",
        steps: &[
            // The time must suffice for the number of seeds that the coverage check needs (`report::SWEEP_MIN`). If it
            // doesn't, the sweep reports that coverage was not checked.
            Step { name: "sweep", minutes: 18, work: Work::Xtask(&["sim", "--record"]) },
            xtask("the same seed gives the same run", &["sim", "--seeds", "0..10", "--twice"]),
            Step {
                name: "clusters that share a store",
                minutes: 2,
                work: Work::Tests(&["sim::it::shared_store::"], Development, Seeds("SEEDS")),
            },
            Step {
                name: "crashes in checkpoints",
                minutes: 2,
                work: Work::Tests(&["sim::it::checkpoint::more_seeds"], Development, Seeds("CRASH_SEEDS")),
            },
        ],
    },
    Slice {
        name: "planted-bugs",
        about: "random seeds find known bugs, at least one for each invariant",
        steps: &[xtask("all bugs", &["mutants"])],
    },
    Slice {
        name: "tests",
        about: "all tests, including the slow ones of which a commit runs only a share",
        steps: &[xtask("all shares", &["test", "--all", "--no-fail-fast"])],
    },
    Slice {
        name: "vacuum",
        about: "random databases are vacuumed, dumped and damaged",
        steps: &[
            Step {
                name: "vacuums beside writes",
                minutes: 14,
                work: Work::Tests(&["parts_change_no_row_for_long"], Development, Seconds("VACUUM_SECONDS")),
            },
            Step {
                name: "dumps, checked by stock SQLite",
                minutes: 6,
                work: Work::Tests(&["random_databases_come_back"], Release, Seeds("SEEDS")),
            },
            Step {
                name: "damaged files",
                minutes: 2,
                work: Work::Tests(&["the_check_finds_what_integrity_check_finds_for_long"], Development, TIMED),
            },
        ],
    },
    Slice {
        name: "undo",
        about: "random mistakes are undone exactly, or refused",
        steps: &[Step {
            name: "judged by stock SQLite",
            minutes: 15,
            work: Work::Tests(
                &["random_mistakes_are_undone_or_refused", "accidents_are_undone_while_others_write"],
                Release,
                Samples("SEEDS", 200),
            ),
        }],
    },
    Slice {
        name: "migration",
        about: "data from the tables of other programs arrives unchanged",
        steps: &[
            xtask("install pandas and openpyxl", &["clients", "python"]),
            Step {
                name: "imports",
                minutes: 8,
                work: Work::Tests(&["random_tables_of_other_programs"], Development, Seeds("SEEDS")),
            },
        ],
    },
    Slice {
        name: "history",
        about: "any recovery point is restored correctly while leaders are killed",
        steps: &[
            Step {
                name: "in S3 and in a directory",
                minutes: 18,
                work: Work::Tests(&["recovery_points_are_right_after_many_kills"], Release, TIMED),
            },
            tests("requests to the store in a day", &["sim::it::store_traffic::"], Development),
            tests("the rule for recoveries", &["the_rule_holds_in_all_longer_histories"], Development),
        ],
    },
    Slice {
        name: "unequal-machines",
        about: "nodes that differ in everything else have the same data",
        steps: &[
            Step {
                name: "stacks, caches and batches",
                minutes: 6,
                work: Work::Tests(&["unequal_nodes_compute_the_same_for_long"], Development, TIMED),
            },
            Step {
                name: "processes and builds",
                minutes: 15,
                work: Work::Tests(&["unequal_machines_have_the_same_data_for_long"], Both, TIMED),
            },
        ],
    },
    Slice {
        name: "limits",
        about: "scarce memory, stack, files and disk; the size of the programs' own code",
        steps: &[
            // The two builds use different amounts of stack and memory.
            tests("development build", &["rqlite::limits::"], Development),
            tests("release build", &["rqlite::limits::"], Release),
            Step { name: "own code", minutes: 0, work: Work::OwnCode },
        ],
    },
    Slice {
        name: "counts",
        about: "a read and a write take the recorded instructions and allocations, within 5 %",
        steps: &[Step { name: "release build", minutes: 0, work: Work::Counts }],
    },
    Slice {
        name: "clients",
        about: "other people's client libraries, frameworks and validators",
        steps: &[
            xtask("install the libraries", &["clients", "python", "extensions", "go", "js", "java"]),
            tests(
                "libraries and validators",
                &[
                    "rqlite::guides::clients",
                    "rqlite::it::api_description::",
                    "rqlite::it::clients::",
                    "rqlite::it::image_extensions::",
                    "rqlite::it::packaging::the_manifests_are_valid",
                    "no_money_is_lost_in_three_languages_in_a_short_run",
                    "random_tables_of_other_programs",
                ],
                Development,
            ),
            xtask("install the frameworks", &["clients", "frameworks"]),
            tests("frameworks", &["rqlite::it::frameworks::"], Release),
            Step {
                name: "transfers",
                minutes: 10,
                work: Work::Tests(&["no_money_is_lost_in_three_languages_for_long"], Release, TIMED),
            },
            Step {
                name: "streams, compared with SQLite",
                minutes: 4,
                work: Work::Tests(&["streams_answer_like_connections_to_sqlite"], Release, Seeds("SEEDS")),
            },
        ],
    },
    Slice {
        name: "stores",
        about: "other people's servers: object stores, etcd, Prometheus, OTLP collectors and proxies",
        steps: &[
            xtask("install the small servers", &["servers", "emulators", "etcd", "prometheus"]),
            tests(
                "emulated stores, etcd and monitoring",
                &[
                    "rqlite::guides::automatic_backups",
                    "rqlite::it::emulated_stores::",
                    "rqlite::it::monitoring::a_hosted_collector_gets_its_key",
                    "rqlite::it::monitoring::an_alert_fires_when_backups_stop",
                    "rqlite::it::monitoring::counters_are_reported_to_a_collector",
                    "rqlite::it::monitoring::each_format_has_the_same_samples",
                    "rqlite::it::registries::nodes_find_each_other_through_etcd",
                    "rqlite::it::tls::counters_are_reported_over_tls",
                ],
                Development,
            ),
            xtask(
                "install the proxies and object stores",
                &["servers", "proxies", "ceph", "seaweedfs", "minio", "minio-client", "azurite", "rclone"],
            ),
            tests("object stores", &["rqlite::it::real_stores::"], Release),
            tests("proxies", &["rqlite::it::proxies::"], Release),
        ],
    },
    Slice {
        name: "alerts",
        about: "each shipped alert fires in Prometheus for its cause, and none in a rolling restart",
        steps: &[
            xtask("install Prometheus", &["servers", "prometheus"]),
            tests("on real nodes", &["rqlite::it::alerts::"], Development),
        ],
    },
    Slice {
        name: "upgrade",
        about: "a rolling upgrade from the previous release, and its rollback",
        steps: &[xtask("from 0.5.0", &["upgrade", "6bf273a"])],
    },
    Slice { name: "console", about: "the console in a browser", steps: &[xtask("all pages", &["console", "--test"])] },
    Slice {
        name: "fuzz",
        about: "random input for all parsers",
        steps: &[Step { name: "all targets", minutes: 16, work: Work::Fuzz }],
    },
    Slice {
        name: "package",
        about: "the packages of a release are built, and the Debian package works",
        steps: &[xtask("dist", &["dist"])],
    },
    Slice {
        name: "install",
        about: "`cargo install --git` gives the same programs as a build in the checkout",
        steps: &[xtask("from a git URL", &["install"])],
    },
    Slice {
        name: "audit",
        about: "the licenses and sources of all dependencies, and their list",
        steps: &[xtask("licenses and sources", &["audit"]), xtask("list", &["sbom"])],
    },
];

const fn xtask(name: &'static str, arguments: &'static [&'static str]) -> Step {
    Step { name, minutes: 0, work: Work::Xtask(arguments) }
}

const fn tests(name: &'static str, filters: &'static [&'static str], server: Server) -> Step {
    Step { name, minutes: 0, work: Work::Tests(filters, server, Fixed) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::documents::texts;

    /// An ignored test that needs no slice, because another test runs it.
    const RUN_BY_A_TEST: &str = "rqlite::guides::run";

    fn steps() -> impl Iterator<Item = &'static Step> {
        SLICES.iter().flat_map(|slice| slice.steps)
    }

    fn filters() -> impl Iterator<Item = &'static str> {
        steps().flat_map(|step| if let Work::Tests(filters, ..) = step.work { filters } else { &[] }).copied()
    }

    /// Returns the functions that have this attribute, named as the filters see them (`PACKAGE::PROGRAM::TEST`).
    /// Modules that are declared inside a file are left out of the names.
    fn functions_with(attribute: &str) -> Vec<String> {
        let mut names = Vec::new();
        for (path, text) in texts() {
            let Some(path) = path.to_str().unwrap().strip_suffix(".rs") else { continue };
            let path = path.strip_prefix("tests/").map_or(path.into(), |rest| format!("rqlite/{rest}"));
            let module = path.replace("sim/tests/", "sim/").replace('/', "::");
            let mut lines = text.lines().map(str::trim);
            while lines.any(|line| line.starts_with(attribute)) {
                let function = lines.find_map(|line| line.split_once("fn ")?.1.split('(').next());
                names.push(format!("{module}::{}", function.unwrap()));
            }
        }
        names
    }

    #[test]
    #[cfg_attr(not(has_programs), ignore = "needs git: `cargo xtask test` runs it")]
    fn each_ignored_test_belongs_to_a_slice() {
        let mut ignored = functions_with("#[ignore");
        assert!(ignored.len() > 10, "{ignored:?}");
        ignored.retain(|test| test != RUN_BY_A_TEST && !filters().any(|filter| test.contains(filter)));
        assert!(ignored.is_empty(), "nothing runs these tests; add them to a slice: {ignored:?}");
    }

    #[test]
    #[cfg_attr(not(has_programs), ignore = "needs git: `cargo xtask test` runs it")]
    fn each_filter_matches_a_test() {
        let tests = functions_with("#[test]");
        let unmatched: Vec<_> = filters().filter(|filter| !tests.iter().any(|test| test.contains(filter))).collect();
        assert!(unmatched.is_empty(), "no test has such a name: {unmatched:?}");
    }

    #[test]
    fn steps_have_minutes_if_they_can_use_them() {
        for step in steps() {
            match step.work {
                Work::Tests(_, _, Fixed) | Work::OwnCode | Work::Counts => assert_eq!(step.minutes, 0, "{}", step.name),
                Work::Tests(..) | Work::Fuzz => assert_ne!(step.minutes, 0, "{}", step.name),
                Work::Xtask(_) => {}
            }
        }
    }

    /// A slice may take 25 minutes. The remaining three are for starting processes, and for the checks at the end of
    /// each test.
    #[test]
    fn random_steps_leave_time_for_the_rest() {
        for slice in SLICES {
            assert!(slice.steps.iter().map(|step| step.minutes).sum::<u32>() <= 22, "{}", slice.name);
        }
    }
}

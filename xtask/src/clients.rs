//! `cargo xtask clients`: installs third-party client libraries, frameworks and validators into `target`, for the tests
//! of the slice `clients`. The language runtimes are installed system-wide.

use std::fs;
use std::process::Command;

use anyhow::Context;

use crate::packages::{Installer, TARGET, install_from_npm, install_from_pypi, install_missing, run_installers};
use crate::step::{ROOT, run_to};

const INSTALLERS: [Installer; 6] = [
    ("python", install_python),
    ("extensions", install_extensions),
    ("go", install_go),
    ("js", install_js),
    ("java", install_java),
    ("frameworks", install_frameworks),
];

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures/clients");

/// Clients of rqlite and libSQL, libraries that write table files, a validator of Kubernetes manifests, and an OpenAPI
/// fuzzer.
const FROM_PYPI: [&str; 9] = [
    "sqlalchemy-rqlite==2.0",
    "pyrqlite==2.2.3",
    "sqlalchemy-libsql==0.2.0",
    "libsql-experimental==0.0.55",
    "SQLAlchemy==2.0.59",
    "pandas==3.1.2",
    "openpyxl==3.1.5",
    "kubernetes-validate==1.37.0",
    "schemathesis==4.32.5",
];

const FROM_NPM: [&str; 3] = ["rqlite-js@2.5.7", "@babel/runtime@8.1.8", "@libsql/client@0.18.0"];

/// The folders in `fixtures/clients` that contain a program in Go.
const GO_CLIENTS: [&str; 2] = ["gorqlite", "libsql"];

const FRAMEWORKS_FROM_PYPI: [&str; 8] = [
    "SQLAlchemy==2.0.59",
    "sqlalchemy-libsql==0.2.0",
    "libsql-experimental==0.0.55",
    "alembic==1.20.1",
    "pytest==9.2.0",
    // django-libsql needs `index_together`, which Django 5.1 has removed.
    "Django==4.2.30",
    "django-libsql==0.1.3",
    "libsql-client==0.3.1",
];

const FRAMEWORKS_FROM_NPM: [&str; 12] = [
    "@libsql/client@0.18.0",
    "drizzle-orm@0.45.4",
    "drizzle-kit@0.31.11",
    // Version 6 can run `db push` through a driver adapter.
    "prisma@6.19.3",
    "@prisma/client@6.19.3",
    "@prisma/adapter-libsql@6.19.3",
    "payload@3.90.2",
    "@payloadcms/db-sqlite@3.90.2",
    "better-auth@1.7.30",
    "@libsql/kysely-libsql@0.4.1",
    "knex@3.3.0",
    "libsql@0.5.29",
];

pub fn run(names: &[String]) -> anyhow::Result<()> {
    run_installers(&INSTALLERS, names)
}

fn install_python() -> anyhow::Result<()> {
    // The random tables are also written by PostgreSQL's COPY.
    install_missing(&[("pg_createcluster", "postgresql")])?;
    install_from_pypi(&format!("{TARGET}/python"), &FROM_PYPI)
}

/// Installs the SQLite extensions of the container image.
fn install_extensions() -> anyhow::Result<()> {
    install_from_pypi(&format!("{TARGET}/python"), &FROM_PYPI)?;
    let mut collect = Command::new(format!("{ROOT}/packaging/extensions.sh"));
    run_to(
        "collect the extensions",
        collect.args([format!("{TARGET}/extensions"), format!("{TARGET}/python/bin/python")]),
    )
}

fn install_go() -> anyhow::Result<()> {
    for name in GO_CLIENTS {
        let mut go = go_build(name, &format!("{TARGET}/clients/{name}"))?;
        run_to(&format!("build the client {name}"), &mut go)?;
    }
    Ok(())
}

fn install_js() -> anyhow::Result<()> {
    let directory = format!("{TARGET}/clients/js");
    install_from_npm(&directory, &FROM_NPM)?;
    // Node.js finds the installed libraries only if the script is in the same directory.
    fs::copy(format!("{SOURCE}/libsql/shop.mjs"), format!("{directory}/shop.mjs")).context("cannot copy a client")?;
    Ok(())
}

fn install_java() -> anyhow::Result<()> {
    install_missing(&[("java", "default-jdk-headless")])
}

/// Installs what the programs in `fixtures/clients/frameworks` need.
pub fn install_frameworks() -> anyhow::Result<()> {
    install_from_pypi(&format!("{TARGET}/frameworks/python"), &FRAMEWORKS_FROM_PYPI)?;

    let directory = format!("{TARGET}/frameworks/js");
    install_from_npm(&directory, &FRAMEWORKS_FROM_NPM)?;
    // Node.js finds the installed libraries only if the scripts are in the same directory.
    let mut copy = Command::new("cp");
    copy.args(["-R", "counters.mjs", "drizzle", "applications", &directory])
        .current_dir(format!("{SOURCE}/frameworks"));
    run_to("copy the programs", &mut copy)?;

    // GORM's dialector imports a driver for SQLite files, which the program doesn't use. With cgo, that would compile
    // SQLite.
    let mut go = go_build("frameworks/gorm", &format!("{TARGET}/frameworks/gorm"))?;
    run_to("build the program for GORM", go.env("CGO_ENABLED", "0"))?;

    let mut go = go_build("frameworks/golang_migrate", &format!("{TARGET}/frameworks/golang_migrate"))?;
    run_to("build the program for golang-migrate", go.env("CGO_ENABLED", "0"))
}

/// Installs Go, and returns the command that builds `program` from a folder of `fixtures/clients`.
fn go_build(folder: &str, program: &str) -> anyhow::Result<Command> {
    install_missing(&[("go", "golang")])?;
    let mut go = Command::new("go");
    go.args(["build", "-o", program, "."]).current_dir(format!("{SOURCE}/{folder}"));
    Ok(go)
}

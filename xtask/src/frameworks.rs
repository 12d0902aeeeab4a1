//! `cargo xtask frameworks`: puts what the programs in `fixtures/clients/frameworks` need into `target/frameworks`. Only the slice
//! `clients` runs those programs, so other runs of CI don't wait for this.

use std::fs;
use std::process::Command;

use crate::step::run_to;
use crate::test::{TARGET, install_all, install_from_pypi};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures/clients/frameworks");

const FROM_PYPI: [&str; 7] = [
    "SQLAlchemy==2.0.59",
    "sqlalchemy-libsql==0.2.0",
    "libsql-experimental==0.0.55",
    "pytest==9.2.0",
    // django-libsql needs `index_together`, which Django 5.1 has removed.
    "Django==4.2.30",
    "django-libsql==0.1.3",
    "libsql-client==0.3.1",
];

const FROM_NPM: [&str; 3] = ["@libsql/client@0.18.0", "drizzle-orm@0.45.4", "drizzle-kit@0.31.11"];

pub fn run(_arguments: &[String]) -> anyhow::Result<()> {
    // This includes Python, Node.js and Go.
    install_all()?;
    let directory = format!("{TARGET}/frameworks");
    install_from_pypi(&format!("{directory}/python"), &FROM_PYPI)?;
    install_js_programs(&format!("{directory}/js"))?;

    // GORM's dialector imports a driver for SQLite files, which the program doesn't use. With cgo, that would compile SQLite.
    let mut go = Command::new("go");
    go.args(["build", "-o", &format!("{directory}/gorm"), "."]).env("CGO_ENABLED", "0");
    run_to("build the program for GORM", go.current_dir(format!("{SOURCE}/gorm")))
}

fn install_js_programs(directory: &str) -> anyhow::Result<()> {
    let (installed, wanted) = (format!("{directory}/installed"), FROM_NPM.join(" "));
    if !fs::read_to_string(&installed).is_ok_and(|versions| versions == wanted) {
        let mut npm = Command::new("npm");
        npm.args(["install", "--silent", "--no-audit", "--no-fund", "--prefix", directory]).args(FROM_NPM);
        run_to(&format!("install {wanted}"), &mut npm)?;
        fs::write(installed, wanted)?;
    }
    // The programs find their libraries only from there.
    let mut copy = Command::new("cp");
    run_to("copy the programs", copy.args(["-R", "counters.mjs", "drizzle", directory]).current_dir(SOURCE))
}

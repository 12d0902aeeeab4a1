//! `cargo xtask servers`: puts the object stores and proxies into `target` that some tests run against. They are too large for every run
//! of CI, so those tests are skipped without them. Nothing is installed in the system, because that would start services.

use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};

use crate::step::run_to;
use crate::test::{TARGET, apt_get, install, is_installed};

/// The folder in `target`, a program that the tests expect there, and Debian's packages.
const FROM_DEBIAN: [(&str, &str, &[&str]); 3] = [
    ("ceph", "usr/bin/radosgw", &["radosgw", "ceph-mon", "ceph-osd", "ceph-base", "ceph-common"]),
    ("nginx", "usr/sbin/nginx", &["nginx"]),
    ("haproxy", "usr/sbin/haproxy", &["haproxy"]),
];

const SEAWEEDFS: &str = "seaweedfs=4.18";

pub fn run(_arguments: &[String]) -> anyhow::Result<()> {
    // Ceph's command line needs Debian's own Python.
    if !fs::exists("/usr/bin/python3")? {
        install(&["python3"])?;
    }
    for (folder, program, packages) in FROM_DEBIAN {
        let directory = format!("{TARGET}/{folder}");
        if !fs::exists(format!("{directory}/{program}"))? {
            unpack(&directory, packages).with_context(|| format!("cannot unpack {}", packages.join(", ")))?;
        }
    }
    let directory = format!("{TARGET}/seaweedfs");
    if fs::exists(format!("{directory}/bin/weed"))? {
        return Ok(());
    }
    let conda = ["micromamba", "mamba", "conda"].into_iter().find(|program| is_installed(program));
    let conda = conda.context("SeaweedFS comes from conda-forge: install micromamba, then run this again")?;
    let create = ["create", "-q", "-y", "-p", &directory, "-c", "conda-forge", SEAWEEDFS];
    run_to(&format!("install {SEAWEEDFS}"), Command::new(conda).args(create))
}

/// Unpacks `packages` into `directory`, with the dependencies that the system lacks.
fn unpack(directory: &str, packages: &[&str]) -> anyhow::Result<()> {
    apt_get(&["update", "-q"])?;
    let planned =
        Command::new("apt-get").args(["install", "--simulate", "--no-install-recommends"]).args(packages).output()?;
    ensure!(planned.status.success(), "{}", String::from_utf8_lossy(&planned.stderr));
    let planned = String::from_utf8(planned.stdout)?;
    let missing = planned.lines().filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next());
    // The folder gets its name when it is complete.
    let partial = format!("{directory}.partial");
    fs::create_dir_all(&partial)?;
    let script =
        r#"apt-get download -q "$@" && for deb in *.deb; do dpkg --extract "$deb" . && rm "$deb" || exit; done"#;
    run_to(
        "download them",
        Command::new("sh").args(["-c", script, "sh"]).args(packages).args(missing).current_dir(&partial),
    )?;
    if fs::exists(directory)? {
        fs::remove_dir_all(directory)?;
    }
    Ok(fs::rename(partial, directory)?)
}

//! `cargo xtask servers`: puts third-party servers into `target`, for the tests of the slices `stores` and `alerts`. No
//! server is installed system-wide, because that would start services.

use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};

use crate::packages::{
    Installer, TARGET, apt_get, install, install_from_npm, install_from_pypi, is_installed, run_installers, unpack,
};
use crate::step::run_to;

const INSTALLERS: [Installer; 10] = [
    ("emulators", install_emulators),
    ("etcd", || unpack("etcd-server", "usr/bin/etcd")),
    ("prometheus", || unpack("prometheus", "usr/bin/prometheus")),
    ("proxies", install_proxies),
    ("ceph", install_ceph),
    ("seaweedfs", || install_from_conda("seaweedfs", "weed", "seaweedfs=4.18")),
    ("minio", || install_from_conda("minio", "minio", "minio-server=2025.01.20.14.49.07")),
    ("minio-client", || install_from_conda("minio-client", "mc", "minio-client")),
    // Later versions need a newer Node.js than Debian has.
    ("azurite", || install_from_npm(&format!("{TARGET}/azurite"), &["azurite@3.35.0"])),
    ("rclone", || install_from_conda("rclone", "rclone", "rclone")),
];

/// Emulators of S3 and Google Cloud Storage, the libraries of the OTLP collectors in `fixtures/clients`, and
/// Prometheus' parser.
const FROM_PYPI: [&str; 5] = [
    "moto[server]==5.2.7",
    "gcp-storage-emulator==2026.7.19",
    "grpcio==1.86.1",
    "opentelemetry-proto==1.46.2",
    "prometheus-client==0.27.0",
];

pub fn run(names: &[String]) -> anyhow::Result<()> {
    run_installers(&INSTALLERS, names)
}

fn install_emulators() -> anyhow::Result<()> {
    install_from_pypi(&format!("{TARGET}/emulators"), &FROM_PYPI)
}

fn install_proxies() -> anyhow::Result<()> {
    unpack_with_dependencies("nginx", "usr/sbin/nginx", &["nginx"])?;
    unpack_with_dependencies("haproxy", "usr/sbin/haproxy", &["haproxy"])
}

fn install_ceph() -> anyhow::Result<()> {
    // Ceph's command line needs Debian's own Python.
    if !fs::exists("/usr/bin/python3")? {
        install(&["python3"])?;
    }
    let packages = ["radosgw", "ceph-mon", "ceph-osd", "ceph-base", "ceph-common"];
    unpack_with_dependencies("ceph", "usr/bin/radosgw", &packages)
}

/// Installs a `package` of conda-forge into a `folder` of `target`, unless `program` is there already.
fn install_from_conda(folder: &str, program: &str, package: &str) -> anyhow::Result<()> {
    let directory = format!("{TARGET}/{folder}");
    if fs::exists(format!("{directory}/bin/{program}"))? {
        return Ok(());
    }
    let conda = ["micromamba", "mamba", "conda"].into_iter().find(|program| is_installed(program));
    let conda =
        conda.with_context(|| format!("{package} comes from conda-forge: install micromamba, then run this again"))?;
    let create = ["create", "-q", "-y", "-p", &directory, "-c", "conda-forge", package];
    run_to(&format!("install {package}"), Command::new(conda).args(create))
}

/// Unpacks Debian's `packages` into a `folder` of `target`, with the dependencies that the system lacks, unless
/// `program` is there already.
fn unpack_with_dependencies(folder: &str, program: &str, packages: &[&str]) -> anyhow::Result<()> {
    let directory = format!("{TARGET}/{folder}");
    if fs::exists(format!("{directory}/{program}"))? {
        return Ok(());
    }
    apt_get(&["update", "-q"])?;
    let planned =
        Command::new("apt-get").args(["install", "--simulate", "--no-install-recommends"]).args(packages).output()?;
    ensure!(planned.status.success(), "{}", String::from_utf8_lossy(&planned.stderr));
    let planned = String::from_utf8(planned.stdout)?;
    let missing = planned.lines().filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next());
    // The folder is renamed only when it is complete, so that an interrupted download isn't mistaken for a finished
    // one.
    let partial = format!("{directory}.partial");
    fs::create_dir_all(&partial)?;
    let script =
        r#"apt-get download -q "$@" && for deb in *.deb; do dpkg --extract "$deb" . && rm "$deb" || exit; done"#;
    run_to(
        &format!("download {}", packages.join(", ")),
        Command::new("sh").args(["-c", script, "sh"]).args(packages).args(missing).current_dir(&partial),
    )?;
    if fs::exists(&directory)? {
        fs::remove_dir_all(&directory)?;
    }
    Ok(fs::rename(partial, directory)?)
}

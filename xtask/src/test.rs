//! `cargo xtask test`: installs what the tests need, and runs all of them.

pub mod programs;
pub mod schedule;

use std::process::{Command, Stdio};
use std::{env, fs, thread};

use anyhow::{Context, ensure};

use crate::step::run_to;
use schedule::OnFailure;

/// Programs that the tests run, and their packages. Python is needed too.
const PROGRAMS: [(&str, &str); 11] = [
    ("sqlite3", "sqlite3"),
    ("curl", "curl"),
    ("openssl", "openssl"),
    ("go", "golang"),
    ("java", "default-jdk-headless"),
    ("node", "nodejs"),
    ("npm", "npm"),
    ("xz", "xz-utils"),
    ("ip", "iproute2"),
    ("wget", "wget"),
    ("hostname", "hostname"),
];

/// What the tests use from PyPI: object stores, clients of rqlite and libSQL, a validator of Kubernetes manifests, an OTLP
/// collector, a parser of metrics, and an OpenAPI fuzzer.
const FROM_PYPI: [&str; 14] = [
    "moto[server]==5.2.7",
    "gcp-storage-emulator==2026.7.19",
    "sqlalchemy-rqlite==2.0",
    "pyrqlite==2.2.3",
    "sqlalchemy-libsql==0.2.0",
    "libsql-experimental==0.0.55",
    "SQLAlchemy==2.0.59",
    "pandas==3.1.2",
    "openpyxl==3.1.5",
    "kubernetes-validate==1.37.0",
    "grpcio==1.86.1",
    "opentelemetry-proto==1.46.2",
    "prometheus-client==0.27.0",
    "schemathesis==4.32.5",
];
/// The Python environment that contains them.
const ENVIRONMENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/python");

/// Debian's packages with programs that the tests run, and the programs. They are unpacked in `target`, but not
/// installed, because that would start services.
const UNPACKED: [(&str, &str); 3] =
    [("prometheus", "usr/bin/prometheus"), ("etcd-server", "usr/bin/etcd"), ("age", "usr/bin/age")];
pub const TARGET: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target");

/// Clients in Go, which are built from `fixtures/clients`, and the folder in which the tests expect their programs.
const GO_CLIENTS: [&str; 2] = ["gorqlite", "libsql"];
const CLIENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures/clients");
const CLIENT_PROGRAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/clients");

/// What clients in JavaScript need, and the folder in which the tests expect it, with a client that has to be beside it.
const FROM_NPM: [&str; 3] = ["rqlite-js@2.5.7", "@babel/runtime@8.1.8", "@libsql/client@0.18.0"];
const JS_CLIENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/clients/js");
const JS_CLIENT: &str = "libsql/shop.mjs";

/// Installs what is missing, then runs the tests with `arguments` for `cargo test`.
pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    if let [first, rest @ ..] = arguments
        && first == programs::AS_RUNNER
    {
        return programs::record_command(rest);
    }
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let on_failure = if arguments.contains(&"--no-fail-fast") { OnFailure::Continue } else { OnFailure::Stop };
    // Cargo has failed if something doesn't compile, and then there are no programs, or if a doc test has failed.
    let (by_cargo, mut programs) = prepare(|| programs::collect(&arguments))?;
    if by_cargo.is_err() && on_failure == OnFailure::Stop {
        return by_cargo;
    }
    let had_programs = !programs.is_empty();
    programs.retain(|program| !program.is_filtered_out());
    ensure!(!had_programs || !programs.is_empty(), "no test fits {}; doc tests need --doc", arguments.join(" "));
    schedule::run(&programs, on_failure).and(by_cargo)
}

/// Installs what the tests need, while `build` builds them.
pub fn prepare<T>(build: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    // Downloading takes no processor, so the tests are built meanwhile.
    thread::scope(|scope| {
        let installed = scope.spawn(install_all);
        let built = build();
        installed.join().expect("it doesn't panic").and(built)
    })
}

/// Installs what the tests need.
pub fn install_all() -> anyhow::Result<()> {
    let missing = PROGRAMS.into_iter().filter(|(program, _)| !is_installed(program));
    let mut missing: Vec<&str> = missing.map(|(_, package)| package).collect();
    if !succeeds(Command::new("python3").args(["-c", "import ensurepip"])) {
        missing.extend(["python3", "python3-venv"]);
    }
    if !missing.is_empty() {
        install(&missing)
            .with_context(|| format!("the tests need {}: install it, then run this again", missing.join(" and ")))?;
    }
    install_from_pypi(ENVIRONMENT, &FROM_PYPI)?;
    GO_CLIENTS.into_iter().try_for_each(build_go_client)?;
    install_js_clients()?;
    UNPACKED.into_iter().try_for_each(|(package, program)| unpack(package, program))
}

fn build_go_client(name: &str) -> anyhow::Result<()> {
    let (program, source) = (format!("{CLIENT_PROGRAMS}/{name}"), format!("{CLIENTS}/{name}"));
    run_to(&format!("build {source}"), Command::new("go").args(["build", "-o", &program, "."]).current_dir(&source))
}

fn install_js_clients() -> anyhow::Result<()> {
    let (installed, wanted) = (format!("{JS_CLIENTS}/installed"), FROM_NPM.join(" "));
    if !fs::read_to_string(&installed).is_ok_and(|versions| versions == wanted) {
        let mut npm = Command::new("npm");
        npm.args(["install", "--silent", "--no-audit", "--no-fund", "--prefix", JS_CLIENTS]).args(FROM_NPM);
        run_to(&format!("install {wanted}"), &mut npm)?;
        fs::write(installed, wanted)?;
    }
    // It finds its libraries only from here.
    fs::copy(format!("{CLIENTS}/{JS_CLIENT}"), format!("{JS_CLIENTS}/shop.mjs")).context("cannot copy a client")?;
    Ok(())
}

fn unpack(package: &str, program: &str) -> anyhow::Result<()> {
    let directory = format!("{TARGET}/{package}");
    if fs::exists(format!("{directory}/{program}"))? {
        return Ok(());
    }
    fs::create_dir_all(&directory)?;
    let download = || succeeds(Command::new("apt-get").args(["download", "-q", package]).current_dir(&directory));
    if !download() {
        apt_get(&["update", "-q"])?;
        ensure!(download(), "cannot download Debian's package {package}, which the tests need");
    }
    let unpack = "dpkg --extract *.deb . && rm *.deb";
    run_to(&format!("unpack {package}"), Command::new("sh").args(["-c", unpack]).current_dir(&directory))
}

pub fn is_installed(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

fn succeeds(command: &mut Command) -> bool {
    command.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// Makes a Python environment in the folder `environment` with these packages, unless it is there already.
pub fn install_from_pypi(environment: &str, packages: &[&str]) -> anyhow::Result<()> {
    let (installed, wanted) = (format!("{environment}/installed"), packages.join(" "));
    if fs::read_to_string(&installed).is_ok_and(|versions| versions == wanted) {
        return Ok(());
    }
    eprintln!("── pip install {wanted}");
    run_to("make a Python environment", Command::new("python3").args(["-m", "venv", "--clear", environment]))?;
    let mut pip = Command::new(format!("{environment}/bin/pip"));
    run_to(&format!("install {wanted} from PyPI"), pip.args(["install", "-q", "--no-compile"]).args(packages))?;
    fs::write(installed, wanted).context("cannot note what is installed")
}

/// Installs packages with apt-get, if the system has it.
pub fn install(programs: &[&str]) -> anyhow::Result<()> {
    ensure!(is_installed("apt-get"), "this system has no apt-get");
    apt_get(&["update", "-q"])?;
    apt_get(&[&["install", "-q", "-y", "--no-install-recommends"], programs].concat())
}

pub fn apt_get(arguments: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new(if is_root() { "apt-get" } else { "sudo" });
    if !is_root() {
        command.arg("apt-get");
    }
    eprintln!("── apt-get {}", arguments.join(" "));
    run_to(&format!("run apt-get {}", arguments.join(" ")), command.args(arguments))
}

fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt;
    fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

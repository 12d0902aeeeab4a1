//! Shares compiled dependencies with other checkouts and with CI, through a cache. The work is done by the script
//! `.ci/cache`, because `.ci/run` needs the cache before xtask itself is built.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::step::{ROOT, run_to};

/// Returns the target directory of the development build.
pub fn target() -> PathBuf {
    Path::new(ROOT).join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into()))
}

/// Runs `build`, which builds in the directory `target`. If that directory is new, the cached dependencies are first
/// copied into it. After the build, the dependencies that the cache lacks are saved to the cache.
pub fn around<T>(target: &Path, build: impl FnOnce() -> T) -> T {
    let run = |verb: &str| {
        // A failure is only a warning: without the cache, the build takes longer but still works.
        if let Err(error) =
            run_to(&format!("{verb} the cache of dependencies"), script(verb).arg(target).current_dir(ROOT))
        {
            eprintln!("warning: {error:#}");
        }
    };
    run("restore");
    let built = build();
    run("save");
    built
}

fn script(verb: &str) -> Command {
    let mut command = Command::new(Path::new(ROOT).join(".ci/cache"));
    command.arg(verb);
    command
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;
    use crate::step::plain_cargo;

    /// Creates a checkout of a program that prints `text`. Its files have old modification times, as after unpacking an
    /// archive.
    fn checkout(directory: &Path, text: &str) -> PathBuf {
        let manifest = "[package]\nname = \"program\"\nedition = \"2024\"\n[dependencies]\nitoa = \"1\"\n[workspace]\n";
        let source = format!("fn main() {{ print!(\"{text} {{}}\", itoa::Buffer::new().format(7)) }}");
        let root = directory.join(text);
        fs::create_dir_all(root.join("src")).unwrap();
        for (name, content) in [("Cargo.toml", manifest), ("src/main.rs", &source)] {
            fs::write(root.join(name), content).unwrap();
            File::open(root.join(name)).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(1_000_000)).unwrap();
        }
        run_to("lock", plain_cargo().args(["generate-lockfile", "--offline", "--quiet"]).current_dir(&root)).unwrap();
        root
    }

    /// Builds and runs the program. Returns what it prints, and whether its dependency was compiled.
    fn run(checkout: &Path, target: &Path) -> (String, bool) {
        let mut cargo = plain_cargo();
        cargo.args(["run", "--offline", "--color=never"]).current_dir(checkout).env("CARGO_TARGET_DIR", target);
        let output = cargo.env_remove("CARGO_TERM_QUIET").output().unwrap();
        let [printed, log] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert!(output.status.success(), "{log}");
        (printed, log.contains("Compiling itoa"))
    }

    #[test]
    fn a_checkout_gets_the_dependencies_of_another_but_never_its_code() {
        let directory = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second"].map(|text| checkout(directory.path(), text));
        let run_with_cache = |checkout: &Path| {
            let target = checkout.join("target");
            let cache = |verb: &str| {
                let mut script = script(verb);
                run_to(verb, script.arg(&target).current_dir(checkout).env("XDG_CACHE_HOME", directory.path()))
                    .unwrap();
            };
            cache("restore");
            let ran = run(checkout, &target);
            cache("save");
            ran
        };
        assert_eq!(run_with_cache(&first), ("first 7".into(), true));
        assert_eq!(run_with_cache(&second), ("second 7".into(), false));
        // If two checkouts share a whole target directory, cargo runs the first checkout's code for the second. The
        // cache must avoid this mistake.
        assert_eq!(run(&second, &first.join("target")).0, "first 7");
    }
}

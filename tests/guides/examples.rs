//! Runs the examples of a page as one script, and compares their output with what the page shows.
//!
//! `CONTRIBUTING.md` describes the notation for those who write pages.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::{env, fs};

use harness::node::free_address;
use harness::programs::{self, program};
use regex_lite::{Captures, Regex};

use super::ROOT;

/// How programs in other languages are run: the language, the file into which the block is written, and the function
/// in `prelude.sh` that runs it.
const LANGUAGES: [(&str, &str, &str); 5] = [
    ("python", "example.py", "run_python"),
    ("js", "example.mjs", "run_js"),
    ("go", "main.go", "run_go"),
    ("java", "Example.java", "run_java"),
    ("rust", "example.rs", "run_rust"),
];

/// What differs from run to run: the numbers of queued writes, which begin with the time of the start; the times of
/// writes; their indexes; recovery points; and the estimated duration of an undo.
const VARYING: &str = r"[0-9]{19}|\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d+(Z|[+-]\d\d:\d\d)|(write|\.undo) \d+|(recent|[0-9a-f]{16})/\d+|in about \d+ s";

/// Separates the outputs of the blocks.
const MARK: &str = "@@ next block";

/// Commands, and the output that the page shows for them, if any.
#[derive(Debug, PartialEq)]
struct Example {
    commands: String,
    output: Option<String>,
}

fn examples(page: &str) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    let mut replacements: Vec<(String, String)> = Vec::new();
    // Whether only blank lines have come since the last example that readers see.
    let mut follows_example = false;
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let (kind, end) = match line.strip_prefix("```") {
            Some(kind) => (kind, "```"),
            None if line == "<!-- test" => ("hidden", "-->"),
            None => {
                follows_example &= line.is_empty();
                continue;
            }
        };
        let block: String = lines.by_ref().take_while(|line| *line != end).flat_map(|line| [line, "\n"]).collect();
        let replaced = || replacements.iter().fold(block.clone(), |text, (shown, used)| text.replace(shown, used));
        let commands = match kind {
            "" if follows_example => {
                examples.last_mut().unwrap().output = Some(block.trim().into());
                None
            }
            "hidden" => {
                let rules = block.lines().filter_map(|line| line.strip_prefix("# replace ")?.split_once(" with "));
                // A later rule for the same text takes precedence.
                replacements.splice(..0, rules.map(|(shown, used)| (shown.to_string(), used.to_string())));
                Some(block)
            }
            "sh" => Some(replaced()),
            "sh node" => Some(start_last_command(&replaced())),
            _ => {
                assert!(!kind.starts_with("sh "), "unknown kind of block: {kind}");
                let language = LANGUAGES.iter().find(|(language, ..)| *language == kind);
                language
                    .map(|(_, file, run)| format!("cat > {file} << 'END OF PROGRAM'\n{block}END OF PROGRAM\n{run}\n"))
            }
        };
        follows_example = commands.is_some() && kind != "hidden";
        examples.extend(commands.map(|commands| Example { commands, output: None }));
    }
    examples
}

/// Makes the `rqlited` at the end of `commands` run in the background, where a reader would use another terminal.
fn start_last_command(commands: &str) -> String {
    let (before, flags) = commands.rsplit_once("rqlited ").expect("a block of `sh node` ends with rqlited");
    format!("{before}start {flags}")
}

/// Replaces the ports 4001, 4002, 4011, 4012 and so on with free ones, because tests run side by side.
fn with_free_ports(text: &str, ports: &mut BTreeMap<String, String>) -> String {
    let free_port = || free_address().rsplit_once(':').unwrap().1.to_string();
    let replace = |shown: &Captures| ports.entry(shown[0].into()).or_insert_with(free_port).clone();
    Regex::new(r"\b40[0-9][12]\b").unwrap().replace_all(text, replace).into_owned()
}

#[track_caller]
pub fn check(page: &str) {
    let directory = tempfile::tempdir().unwrap();
    symlink(Path::new(ROOT).join("fixtures"), directory.path().join("fixtures")).unwrap();

    let mut ports = BTreeMap::new();
    let mut read = |file: &str| with_free_ports(&fs::read_to_string(Path::new(ROOT).join(file)).unwrap(), &mut ports);
    let examples = examples(&read(page));
    assert!(!examples.is_empty(), "{page} has no examples");
    let mut script = read("tests/guides/prelude.sh");
    for Example { commands, .. } in &examples {
        script += &format!("{commands}printf '\\n{MARK}\\n'\n");
    }
    script += "stop $(jobs -p)\n";

    // Some commands wait until a node answers, and a node doesn't start if another program has its port.
    let mut bash = program("timeout");
    bash.args(["-k", "10", "600", "bash", "-c", &script]).current_dir(&directory).env("HOME", directory.path());
    bash.env("RQLITED", programs::rqlited()).env("RQLITE", programs::rqlite());
    bash.env("ROOT", ROOT).env("TESTS", env::current_exe().unwrap());
    bash.env("USER_HOME", env::var_os("HOME").unwrap_or_default());
    let ran = bash.output().unwrap();
    let stdout = String::from_utf8_lossy(&ran.stdout);
    let stderr = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success(), "{page}: {}\n{stdout}\n{stderr}", ran.status);
    assert_eq!(stdout.matches(MARK).count(), examples.len(), "{page} has ended early\n{stdout}\n{stderr}");

    let varying = Regex::new(VARYING).unwrap();
    for (Example { commands, output }, printed) in examples.iter().zip(stdout.split(MARK)) {
        if let Some(output) = output {
            let [printed, output] = [printed.trim(), output.as_str()].map(|text| varying.replace_all(text, "…"));
            assert_eq!(printed, output, "{page}: {commands}");
        }
    }
}

#[test]
fn hidden_commands_replacements_and_outputs_are_found() {
    let page = "<!-- test\n# replace 57 with $write\n-->\n\n```\nnot run\n```\n\n```sh\necho 57\n```\n\n```\n9\n```\n\n\
                ```sh node\nmkdir store\nrqlited -backup store data\n```\n\nText\n\n```\nno output\n```\n";
    let expected = [
        ("# replace 57 with $write\n", None),
        ("echo $write\n", Some("9")),
        ("mkdir store\nstart -backup store data\n", None),
    ];
    let example = |(commands, output): (&str, Option<&str>)| Example {
        commands: commands.into(),
        output: output.map(String::from),
    };
    assert_eq!(examples(page), expected.map(example));
}

//! The table of dot commands. The help text, the parser and the dispatch are derived from it.

use futures::future::{LocalBoxFuture, ready};

use crate::error::Error;
use crate::files::{backup, export, import, restore};
use crate::operations::{cluster, promote, sysdump, web};
use crate::past::{compare, log, named_points, time_travel, undo};
use crate::session::Session;
use crate::set;
use crate::statements::sql;
use rqlite_base::spelling::likely;
use rqlite_base::sql::Splitter;

/// A dot command.
pub(crate) struct Command {
    pub name: &'static str,
    /// The arguments, as the help text shows them.
    pub arguments: &'static str,
    pub help: &'static str,
    pub action: Action,
}

/// What a command does. Its argument is the text after the name and one space; `None` if there is none.
pub(crate) enum Action {
    Call(Run),
    /// Runs the lines of a file. They may be commands themselves, so the interpreter implements this.
    Read,
}

pub(crate) type Run = for<'a> fn(&'a mut Session, Option<&'a str>) -> LocalBoxFuture<'a, Result<(), Error>>;

pub(crate) enum Line<'a> {
    Exit,
    Command(&'static Command, Option<&'a str>),
    /// A command inside of a statement.
    Misplaced(&'static Command),
    /// A line that begins with a dot, or with a backslash like psql's commands, but isn't a known command. It can't be
    /// SQL either.
    Unknown(&'a str),
    Sql,
}

/// Builds a row of the table. The last argument is an async function, an [`Action`] after `@`, or a plain function.
macro_rules! command {
    ($name:literal, $arguments:literal, $help:literal, async $run:path) => {
        command!($name, $arguments, $help, @Action::Call(|session, argument| Box::pin($run(session, argument))))
    };
    ($name:literal, $arguments:literal, $help:literal, @$action:expr) => {
        Command { name: $name, arguments: $arguments, help: $help, action: $action }
    };
    ($name:literal, $arguments:literal, $help:literal, $run:path) => {
        command!($name, $arguments, $help, @Action::Call(|session, argument| Box::pin(ready($run(session, argument)))))
    };
}

/// The commands below their headings in the help text.
#[rustfmt::skip]
const GROUPS: &[(&str, &[Command])] = &[
    ("Look at the database", &[
        command!(".tables", "[PATTERN]", "List names of tables and views, or of those that are LIKE PATTERN", async sql::tables),
        command!(".schema", "[TABLE]", "Show CREATE statements of all tables, or of TABLE", async sql::schema),
        command!(".indexes", "[TABLE]", "Show CREATE statements of all indexes, or of those of TABLE", async sql::indexes),
    ]),
    ("Undo and time travel", &[
        command!(".undo", "[INDEX|--text TEXT]", "Undo the write that .log shows with INDEX, or the only one that matches a filter, after a preview", async undo::undo),
        command!(".log", "[OPTIONS] [TEXT]", "Show the latest writes, or those with TEXT; options: --from, --until, --table, --deleted N", async log::log),
        command!(".at", "[POINT|now]", "Time travel: query the database at a recovery POINT, such as 14:02; 'now' returns to the present", async time_travel::at),
        command!(".compare", "[TABLE,...|--write INDEX]", "Preview an undo or a rollback: compare with the recovery point of .at, a write or a range as in 57..90 (narrowed by --text, --user or --address), --file FILE or --backup latest", async compare::compare),
        command!(".point", "[NAME|--remove NAME]", "Name the present state as a recovery point that stays, list such names, or remove one", async named_points::point),
    ]),
    ("Back up, restore, import and export", &[
        command!(".backup", "[--verify] FILE", "Write database backup to FILE; --verify checks it", async backup::backup),
        command!(".dump", "[FILE [TABLE,TABLE...]]", "Dump the database in SQL text to FILE, optionally limited to TABLEs", async backup::dump),
        command!(".restore", "FILE|[TABLE,...]|--write INDEX", "Load an SQLite file or SQL dump; or do the rollback or the undo that .compare shows, also --partial or --beside NAME", async restore::restore),
        command!(".boot", "FILE", "Boot the node using a SQLite file read from FILE", async restore::boot),
        command!(".import", "[OPTIONS] FILE TABLE", "Write the rows of a CSV, JSON or Excel FILE to TABLE", async import::import),
        command!(".separator", "[SEPARATOR]", "Set the field separator for .import; it is detected if omitted", import::set_separator),
        command!(".export", "[OPTIONS] FILE TABLE|QUERY", "Write a table or the result of a query to FILE; its extension sets the format", async export::export),
        command!(".read", "FILE", "Read and execute SQL statements from FILE", @Action::Read),
    ]),
    ("Output", &[
        command!(".mode", "[MODE [TABLE]]", "Show or set output mode for query results; TABLE is for the mode 'insert'", set::mode),
        command!(".headers", "[on|off]", "Show setting, or set whether results begin with the names of columns", set::headers),
        command!(".nullvalue", "[TEXT]", "Show TEXT for NULL, or the mode's default if TEXT is omitted", set::null_value),
        command!(".width", "[N...]", "Set widths of columns; 0 is the width of the values", set::widths),
        command!(".blobarray", "[on|off]", "Show setting, or set BLOB data display as byte arrays", set::blob_array),
        command!(".changes", "[on|off]", "Show setting, or set display of last insert ID after writes", set::changes),
        command!(".timer", "[on|off]", "Show setting, or set query timings on or off", set::timer),
        command!(".output", "[--raw] FILE", "Send output to FILE, or stdout if FILE is omitted", set::output),
        command!(".once", "[--raw] FILE", "Send only the next result to FILE, or to a program: |PROGRAM", set::once),
        command!(".print", "[TEXT]", "Print TEXT", set::print),
    ]),
    ("Cluster", &[
        command!(".nodes", "[all]", "Show connection status of voting nodes. 'all' to show all nodes", async cluster::nodes),
        command!(".leader", "", "Show the current cluster leader", async cluster::leader),
        command!(".ready", "", "Show ready status for connected node", async cluster::ready),
        command!(".status", "[KEY]", "Show status and diagnostic information for connected node", async cluster::status),
        command!(".stepdown", "[NODEID]", "Instruct the leader to stepdown, optionally specifying new Leader node", async cluster::stepdown),
        command!(".remove", "NODEID", "Remove node NODEID from the cluster", async cluster::remove),
        command!(".attest", "", "Compare the whole content of all nodes", async cluster::attest),
        command!(".promote", "NODEID", "Make the read replica NODEID a voter; without NODEID, .promote makes a standby production", async promote::promote),
        command!(".demote", "NODEID", "Make the voter NODEID a read replica", async cluster::demote),
        command!(".promote", "[force]", "Make this standby or cluster production, and set other clusters in its store aside; .promote NODEID makes a voter", async promote::promote),
        command!(".snapshot", "[TRAILINGLOGS]", "Request a Raft snapshot and log truncation on connected node", async cluster::snapshot),
        command!(".reap", "", "Request a snapshot reap on connected node", async cluster::reap),
        command!(".extensions", "", "Show loaded SQLite extensions", async cluster::extensions),
        command!(".expvar", "[KEY]", "Show expvar (Go runtime) information for connected node", async cluster::expvar),
        command!(".sysdump", "FILE", "Dump system diagnostics to FILE", async sysdump::sysdump),
        command!(".web", "", "Open the console of the connected node in a browser", web::web),
    ]),
    ("This session", &[
        command!(".consistency", "[none|weak|linearizable|strong]", "Show or set read consistency level", set::consistency),
        command!(".forcewrites", "[on|off]", "Show setting, or set all statements to be executed via /db/execute", set::force_writes),
        command!(".show", "", "Show the current values for various settings", set::show),
        command!(".help", "[COMMAND]", "Show this message, or explain one COMMAND", help),
        command!(".exit", "", "Exit this program", exit),
        command!(".quit", "", "Exit this program", exit),
    ]),
];

pub(crate) fn all() -> impl Iterator<Item = &'static Command> + Clone {
    GROUPS.iter().flat_map(|(_, commands)| *commands)
}

/// Returns the names of all commands. A command with several forms has a row for each, but its name comes once.
pub(crate) fn names() -> Vec<&'static str> {
    let mut names = Vec::new();
    for command in all() {
        if !names.contains(&command.name) {
            names.push(command.name);
        }
    }
    names
}

/// What `.help COMMAND` adds to the command's description.
const EXAMPLES: &[(&str, &str)] = &[
    (".undo", "at a prompt: this shell's last write, which may itself be an undo"),
    (".undo --text 'DELETE FROM orders'", "the only write with this text; the other filters of .log work too"),
    (".undo 57", "write 57; later writes stay"),
    (".undo 57..90 --user ada", "Ada's writes in this range"),
    (".undo 57 --partial", "also if some of its rows have changed again; those stay"),
    (".log delete from orders", "the writes with this text"),
    (".log --from 1h --deleted 100", "those of the last hour that have deleted 100 rows or more"),
    (".at 10m", "queries see the database as it was ten minutes ago"),
    (".compare --at 14:02 orders", "what has changed in this table since then"),
    (".point before-migration", "a name for .at and for the flag -at of rqlited"),
    (".restore shop.sqlite", "replaces the whole database"),
    (".restore --at 14:02 orders", "rolls back this table; later writes to it are lost"),
    (".restore --at 14:02 orders --beside old_orders", "makes a second table instead"),
    (".import prices.csv prices", "creates the table if it doesn't exist"),
    (".export paid.csv SELECT * FROM orders WHERE paid", "writes this result as CSV"),
    (".export --raw notes.csv notes", "doesn't escape texts that a spreadsheet would run as formulas"),
    (".once --raw notes.csv", "doesn't escape texts that a spreadsheet would run as formulas"),
    (".status store.raft", "only this part"),
    (".mode csv", "other modes include box, column, json, line, list and markdown"),
];

/// sqlite3's other names for our commands.
const ALIASES: &[(&str, &str)] =
    &[(".header", ".headers"), (".index", ".indexes"), (".indices", ".indexes"), (".table", ".tables")];

/// Commands of psql and sqlite3, and their equivalents here.
const EQUIVALENTS: &[(&str, &str)] = &[
    ("\\?", ".help"),
    ("\\c", "the flags -H and -p of rqlite"),
    ("\\copy", ".import and .export"),
    ("\\d", ".tables and .schema TABLE"),
    ("\\di", ".indexes"),
    ("\\dt", ".tables"),
    ("\\dv", ".tables"),
    ("\\echo", ".print"),
    ("\\g", "a semicolon"),
    ("\\gx", ".mode line"),
    ("\\i", ".read"),
    ("\\l", ".tables, because there is one database"),
    ("\\o", ".output"),
    ("\\pset", ".mode, .nullvalue and .headers"),
    ("\\q", ".quit"),
    ("\\r", "Ctrl-C"),
    ("\\t", ".headers off"),
    ("\\timing", ".timer on"),
    ("\\x", ".mode line"),
    (".bail", "the flag --keep-going of rqlite"),
    (".clone", ".backup"),
    (".databases", ".tables, because there is one database"),
    (".eqp", "EXPLAIN QUERY PLAN before a statement"),
    (".excel", ".export FILE.csv TABLE"),
    (".fullschema", ".schema"),
    (".load", "the flag -extensions-path of rqlited"),
    (".open", ".restore FILE, or the flags -H and -p of rqlite"),
    (".revert", ".undo"),
    (".rollback", "ROLLBACK in a transaction, and .undo after its end"),
    (".save", ".backup"),
    (".stats", ".timer on"),
    (".version", "the flag -v of rqlite, and .status build"),
];

/// Whether a script may contain this unknown command, which is then skipped. Such a command either asks for what this
/// shell always does, or concerns only `sqlite3`.
pub(crate) fn is_ignored_in_scripts(word: &str, line: &str) -> bool {
    matches!(word, ".dbconfig" | ".echo" | ".timeout") || line.split_whitespace().eq([".bail", "on"])
}

/// Says what to type instead of an unknown command.
pub(crate) fn unknown(word: &str) -> String {
    if let Some((_, instead)) = EQUIVALENTS.iter().find(|(known, _)| known.eq_ignore_ascii_case(word)) {
        return format!("unknown command {word}; here it is {instead}");
    }
    // sqlite3 accepts a prefix of a command's name. This shell only suggests the command, because a mistyped prefix
    // could remove a node.
    match likely(word, names().into_iter()) {
        Some(name) => format!("unknown command {word}; did you mean {name}?"),
        None => format!("unknown command {word}; .help lists all commands"),
    }
}

/// Parses the line that comes after the text in `before`.
pub(crate) fn parse<'a>(line: &'a str, before: &Splitter) -> Line<'a> {
    if !before.is_between_tokens() {
        return Line::Sql;
    }
    match parse_first(line) {
        line if before.is_between_statements() => line,
        Line::Command(command, _) => Line::Misplaced(command),
        _ => Line::Sql,
    }
}

/// Parses a line at which a new statement could begin. The command's name is case-insensitive, but its arguments are
/// not.
fn parse_first(line: &str) -> Line<'_> {
    let line = line.trim();
    let (word, argument) = match line.split_once(' ') {
        Some((word, rest)) => (word, Some(rest)),
        None => (line, None),
    };
    let name = word.to_lowercase();
    if matches!(name.as_str(), ".exit" | ".quit" | "exit" | "quit" | "exit;" | "quit;") {
        return Line::Exit;
    }
    let name = if name == "help" { ".help" } else { &name };
    let name = ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, name)| *name);
    match all().find(|command| command.name == name) {
        Some(command) => Line::Command(command, argument),
        None if word.starts_with(['.', '\\']) => Line::Unknown(word),
        None => Line::Sql,
    }
}

fn help(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let Some(name) = argument else { return session.print(&help_text(session.screen().map(|(width, _)| width))) };
    let name = format!(".{}", name.trim().trim_start_matches('.').to_lowercase());
    let forms = all().filter(|command| command.name == name);
    let mut text: String = forms.map(|form| format!("{}\n  {}\n", usage(form), form.help)).collect();
    if text.is_empty() {
        return Err(Error::Usage(unknown(&name)));
    }
    for (example, meaning) in EXAMPLES.iter().filter(|(example, _)| example.split(' ').next() == Some(name.as_str())) {
        text += &format!("\n  {example}\n    {meaning}\n");
    }
    session.print(&text)
}

fn usage(command: &Command) -> String {
    format!("{} {}", command.name, command.arguments).trim_end().into()
}

fn help_text(screen: Option<usize>) -> String {
    let groups = GROUPS.iter().map(|(heading, commands)| format!("{heading}:\n{}", describe(commands, screen)));
    groups.collect::<Vec<_>>().join("\n")
}

/// Returns a line for each command. On a `screen` that is too narrow for that, the descriptions are wrapped between
/// words.
fn describe(commands: &[Command], screen: Option<usize>) -> String {
    /// The column at which wrapped descriptions begin. If a command's usage is longer, its description begins on the
    /// next line.
    const INDENT: usize = 24;

    let width = all().map(|command| usage(command).len()).max().unwrap_or(0);
    let longest = width + 2 + all().map(|command| command.help.len()).max().unwrap_or(0);
    let mut text = String::new();
    for command in commands {
        let usage = usage(command);
        let Some(screen) = screen.filter(|screen| *screen < longest) else {
            text += &format!("{usage:width$}  {}\n", command.help);
            continue;
        };
        let mut line = usage;
        for (at, word) in command.help.split(' ').enumerate() {
            let is_full = if at == 0 { line.len() + 2 > INDENT } else { line.len() + 1 + word.len() > screen };
            if is_full {
                text += &format!("{}\n", std::mem::take(&mut line));
            }
            line = format!("{line:0$} {word}", INDENT - 1);
        }
        text += &format!("{line}\n");
    }
    text
}

/// Never called, since [`parse`] turns these lines into [`Line::Exit`]. The rows are there for the help text.
fn exit(_session: &mut Session, _argument: Option<&str>) -> Result<(), Error> {
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Line, help_text, is_ignored_in_scripts, parse, unknown};
    use rqlite_base::sql::Splitter;

    #[test]
    fn lines_are_understood() {
        check(".mode json", ".mode 'json'");
        check(".MODE json", ".mode 'json'");
        check(".mode  json", ".mode ' json'");
        check(".mode", ".mode");
        check(".mode JSON", ".mode 'JSON'");
        check(".Backup a b", ".backup 'a b'");
        check("QUIT", "exit");
        check(".exit now", "exit");
        check("exit;", "exit");
        check(" .bogus a", "unknown .bogus");
        check("\\q", "unknown \\q");
        check("help", ".help");
        check(".header off", ".headers 'off'");
        check("SELECT 1", "sql");
        check(".modes", "unknown .modes");

        #[track_caller]
        fn check(line: &str, want: &str) {
            let got = match parse(line, &Splitter::default()) {
                Line::Exit => "exit".to_string(),
                Line::Sql => "sql".to_string(),
                Line::Misplaced(_) => unreachable!("there is no statement before it"),
                Line::Unknown(word) => format!("unknown {word}"),
                Line::Command(command, None) => command.name.to_string(),
                Line::Command(command, Some(argument)) => format!("{} '{argument}'", command.name),
            };
            assert_eq!(got, want, "{line}");
        }
    }

    #[test]
    fn unknown_commands_are_explained() {
        check(".save", "unknown command .save; here it is .backup");
        check("\\d", "unknown command \\d; here it is .tables and .schema TABLE");
        check(".sch", "unknown command .sch; did you mean .schema?");
        check(".udno", "unknown command .udno; did you mean .undo?");
        check(".re", "unknown command .re; .help lists all commands");

        #[track_caller]
        fn check(word: &str, want: &str) {
            assert_eq!(unknown(word), want);
        }
    }

    #[test]
    fn settings_of_sqlite3_have_no_effect_in_scripts() {
        assert!(
            is_ignored_in_scripts(".dbconfig", ".dbconfig defensive off\n")
                && is_ignored_in_scripts(".bail", " .bail  on\r\n")
        );
        assert!(!is_ignored_in_scripts(".bail", ".bail off") && !is_ignored_in_scripts(".open", ".open a.db"));
    }

    #[test]
    fn help_lists_all_commands() {
        insta::assert_snapshot!(help_text(None));
    }

    #[test]
    fn help_fits_the_screen_with_whole_words() {
        for screen in [60, 80, 120] {
            let text = help_text(Some(screen));
            assert!(text.lines().all(|line| line.len() <= screen), "{text}");
            assert!(text.split_whitespace().eq(help_text(None).split_whitespace()), "{text}");
        }
    }
}

//! What the shell keeps between two lines: the connection, the settings, where results go, and whether anything failed.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use terminal_size::{Height, Width};

use super::client::Client;
use super::error::Error;
use super::interrupt::Interrupts;
use super::measure::Measure;
use super::pending::Stage;
use super::render::Writer;
use super::results::{Sink, Spool, Value, Written};
use super::script::Script;
use super::settings::Settings;
use super::source::{Place, Source};
use rqlite_base::escape::{self, Screen};

/// Size of the output buffer in bytes.
const BUFFER: usize = 64 << 10;

pub(crate) struct Session {
    pub client: Client,
    pub settings: Settings,
    pub target: Target,
    /// Where only the next result goes.
    pub(crate) once: Option<Target>,
    pub(crate) manner: Manner,
    interrupts: Arc<Interrupts>,
    pub(crate) script: Script,
    /// Where the lines come from: each file that `.read` is reading, after standard input unless somebody types there.
    pub(crate) sources: Vec<Source>,
    /// What separates the values in files that are imported. `None`: it is recognised.
    pub(crate) separator: Option<u8>,
    /// The statement that has failed, if it isn't the current one.
    pub(crate) failed_at: Option<Place>,
    has_failed: bool,
    pub(crate) has_exited: bool,
    /// Whether the user knows that the node converts values.
    is_told: bool,
}

/// Where results go.
pub(crate) enum Target {
    Stdout,
    /// A file, with the name that the user gave.
    File(String, File),
    /// A command line that is started for each result, and reads it.
    Program(String),
}

/// How the shell behaves, which depends on who uses it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Manner {
    /// Whether somebody types at a terminal.
    pub is_interactive: bool,
    /// Whether the shell asks before it replaces a database.
    pub asks: bool,
    /// Whether the first error ends the shell.
    pub stops_at_errors: bool,
}

impl Session {
    pub(crate) fn new(client: Client, interrupts: Arc<Interrupts>, manner: Manner) -> Session {
        Session {
            client,
            settings: Settings::default(),
            target: Target::Stdout,
            once: None,
            manner,
            interrupts,
            script: Script::default(),
            sources: Vec::new(),
            separator: None,
            failed_at: None,
            has_failed: false,
            has_exited: false,
            is_told: false,
        }
    }

    /// Returns the prompt, which names the moment of `.at`. As in psql, a star shows that a transaction is open, and an exclamation mark that it was undone.
    pub(crate) fn prompt(&self) -> String {
        let sign = match self.script.stage() {
            None => "",
            Some(Stage::Undone) => "!",
            Some(_) => "*",
        };
        let past = self.settings.past.as_ref().map_or_else(String::new, |past| format!(" at {}", past.label));
        format!("{}{past}{sign}> ", self.client.host())
    }

    /// Whether the current text was typed at a terminal.
    pub(crate) fn is_typed(&self) -> bool {
        self.manner.is_interactive && self.sources.is_empty()
    }

    /// Fails if a transaction is open. `command` writes at once, and couldn't be undone by a `ROLLBACK`.
    pub(crate) fn refuse_in_transaction(&self, command: &str) -> Result<(), Error> {
        let why = format!("{command} can't be part of a transaction; type COMMIT or ROLLBACK first");
        if self.script.stage().is_some() { Err(Error::Usage(why)) } else { Ok(()) }
    }

    /// Fails if queries see an earlier database. `command` is about the present one, and would be a surprise.
    pub(crate) fn refuse_in_past(&self, command: &str) -> Result<(), Error> {
        let why = format!("{command} works only in the present; type .at now first");
        if self.settings.past.is_some() { Err(Error::Usage(why)) } else { Ok(()) }
    }

    /// Says that a copy of the database has nothing of the open transaction.
    pub(crate) fn warn_in_transaction(&self) {
        if self.script.stage().is_some_and(|stage| stage != Stage::Undone) {
            eprintln!("This has nothing of the open transaction, which isn't committed yet.");
        }
    }

    /// Forgets the text that waits for the end of its statement.
    pub(crate) fn drop_statement(&mut self) {
        self.script.drop_statement();
    }

    /// Forgets all input that hasn't run, after Ctrl-C or an error of the input.
    pub(crate) fn drop_input(&mut self) {
        self.script.drop_statement();
    }

    /// Whether the shell shall end: the user has said so, or a script has failed.
    pub(crate) fn is_over(&self) -> bool {
        self.has_exited || (self.has_failed && self.manner.stops_at_errors)
    }

    /// Whether anything failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Prints an error.
    pub(crate) fn report(&mut self, error: Error) -> Result<(), Error> {
        self.report_at(None, error)
    }

    pub(crate) fn report_at(&mut self, place: Option<Place>, error: Error) -> Result<(), Error> {
        self.has_failed = true;
        // If there is no node, it isn't the line's fault.
        let place = place.filter(|_| !matches!(error, Error::Unreachable(_) | Error::NoHost));
        let place = place.as_ref().map(Place::to_string).unwrap_or_default();
        // An error may contain names and values from the database.
        let is_terminal = io::stderr().is_terminal();
        let safe = |text: String| if is_terminal { escape::screen(&text).into_owned() } else { text };
        match error {
            Error::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => return Err(Error::Output(error)),
            Error::Sql(text) | Error::Request(text) => eprintln!("Error: {}", safe(format!("{place}{text}"))),
            error => {
                let text = safe(format!("{place}{error}"));
                eprintln!("{} {text}", console::style("ERR!").red().for_stderr());
            }
        }
        Ok(())
    }

    /// Prints text to standard output, even if results go to a file.
    pub(crate) fn print(&mut self, text: &str) -> Result<(), Error> {
        let mut out = stdout();
        out.write_all(text.as_bytes())?;
        out.flush()?;
        Ok(())
    }

    /// Parses results until a signal comes.
    pub(crate) fn parse(&self, spool: &mut Spool, sink: &mut dyn Sink) -> Result<(), Error> {
        let parsed = spool.parse(&mut Stoppable { sink, interrupts: &self.interrupts });
        if self.interrupts.is_set() { Err(Error::Interrupted) } else { parsed }
    }

    /// Prints the results of statements. There may be none, if they are no statements of the user.
    pub(crate) fn show(&mut self, spool: &mut Spool, statements: &[String]) -> Result<(), Error> {
        let settings = self.settings.clone();
        let mut measure = Measure::new(&settings);
        self.parse(spool, &mut measure)?;
        if measure.is_converted() && !std::mem::replace(&mut self.is_told, true) {
            eprintln!("Dates and booleans may differ from what is stored: this node can only send them converted.");
        }
        let width = self.screen().map(|(width, _)| width);
        self.write(measure.lines(width), |out| spool.parse(&mut Writer::new(out, width, measure).of(statements)))
    }

    /// Returns the size of the terminal in characters, if the next result goes there.
    fn screen(&self) -> Option<(usize, usize)> {
        let (Width(width), Height(height)) = terminal_size::terminal_size_of(io::stdout())?;
        let target = self.once.as_ref().unwrap_or(&self.target);
        matches!(target, Target::Stdout).then_some((width.into(), height.into()))
    }

    /// Lets `write` write about that many lines to where results go. If they don't fit on the terminal, the user can
    /// leaf through them.
    pub(crate) fn write(
        &mut self,
        lines: usize,
        write: impl FnOnce(&mut dyn Write) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let is_long = self.manner.is_interactive && self.screen().is_some_and(|(_, height)| lines >= height);
        let mut once = self.once.take();
        let target = once.as_mut().unwrap_or(&mut self.target);
        let program = match target {
            Target::Program(command) => Some(start(command)?),
            _ => is_long.then(pager).flatten(),
        };
        if let Some(mut program) = program {
            let stdin = program.stdin.take().expect("it was asked for");
            let out: Box<dyn Write> = match target {
                Target::Program(_) => Box::new(stdin),
                Target::Stdout | Target::File(..) => Box::new(Screen::new(stdin)),
            };
            let mut out = BufWriter::with_capacity(BUFFER, out);
            let written = write(&mut out).and_then(|()| Ok(out.flush()?));
            drop(out);
            program.wait()?;
            // Ctrl-C was for the program.
            self.interrupts.clear();
            return match written {
                // The user has seen enough.
                Err(Error::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
                written => written,
            };
        }
        let interrupts = self.interrupts.clone();
        let out: Box<dyn Write> = match target {
            Target::File(_, file) => Box::new(file),
            Target::Stdout | Target::Program(_) => stdout(),
        };
        let mut out = BufWriter::with_capacity(BUFFER, Interruptible { out, interrupts: &interrupts });
        let written = write(&mut out);
        let flushed = out.flush();
        if interrupts.is_set() {
            return Err(Error::Interrupted);
        }
        written?;
        Ok(flushed?)
    }
}

/// Returns the standard output. If it is a terminal, nothing from the database can control it.
fn stdout() -> Box<dyn Write> {
    let out = io::stdout().lock();
    if out.is_terminal() { Box::new(Screen::new(out)) } else { Box::new(out) }
}

/// Starts the program in `PAGER`, or `less`. If there is none, the text is just printed.
fn pager() -> Option<Child> {
    start(r#"command -v "${PAGER%% *}" > /dev/null || PAGER=cat; exec $PAGER"#).ok()
}

/// Starts a command line that reads a result.
fn start(command: &str) -> io::Result<Child> {
    let defaults = [("PAGER", "less"), ("LESS", "FX"), ("LESSCHARSET", "utf-8")];
    let missing = defaults.into_iter().filter(|(name, _)| std::env::var_os(name).is_none());
    Command::new("sh").args(["-c", command]).envs(missing).stdin(Stdio::piped()).spawn()
}

/// Lets a signal stop the parsing of a long result.
struct Stoppable<'a> {
    sink: &'a mut dyn Sink,
    interrupts: &'a Interrupts,
}

impl Sink for Stoppable<'_> {
    fn columns(&mut self, columns: &[Value]) -> io::Result<()> {
        self.sink.columns(columns)
    }

    fn types(&mut self, types: &[String]) {
        self.sink.types(types);
    }

    fn row(&mut self, row: &[Value]) -> io::Result<()> {
        if self.interrupts.is_set() {
            return Err(io::Error::other("interrupted"));
        }
        self.sink.row(row)
    }

    fn end(&mut self, seconds: Option<f64>) -> io::Result<()> {
        self.sink.end(seconds)
    }

    fn written(&mut self, written: Written) -> io::Result<()> {
        self.sink.written(written)
    }

    fn stored(&mut self) {
        self.sink.stored();
    }
}

/// Lets a signal stop a long output.
struct Interruptible<'a> {
    out: Box<dyn Write + 'a>,
    interrupts: &'a Interrupts,
}

impl Write for Interruptible<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.interrupts.is_set() {
            // `ErrorKind::Interrupted` would make the caller try again.
            return Err(io::Error::other("interrupted"));
        }
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

//! What the shell keeps between two lines: the connection, the settings, where results go, and whether anything failed.

use std::io::{self, BufWriter, IsTerminal, Write};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use terminal_size::{Height, Width};

use crate::connection::client::Client;
use crate::connection::results::{Sink, Spool, Value, Written};
use crate::error::Error;
use crate::output::file::OutputFile;
use crate::output::measure::Measure;
use crate::output::render::Writer;
use crate::settings::Settings;
use crate::statements::pending::Stage;
use crate::statements::script::Script;
use crate::statements::source::{ScriptLine, ScriptSource};
use crate::terminal::interrupt::Interrupts;
use rqlite_base::escape::{self, Screen};

/// Size of the output buffer in bytes.
const BUFFER: usize = 64 << 10;

pub(crate) struct Session {
    pub client: Client,
    pub settings: Settings,
    pub target: Target,
    /// The destination of the next result only, as set by `.once`.
    pub(crate) once: Option<Target>,
    pub(crate) behaviour: Behaviour,
    pub interrupts: Arc<Interrupts>,
    pub(crate) script: Script,
    /// The stack of scripts being read: standard input unless it is a terminal, then each file of `.read`.
    pub(crate) sources: Vec<ScriptSource>,
    /// The field separator for `.import`. `None`: it is detected.
    pub(crate) separator: Option<u8>,
    /// The statement that has failed, if it isn't the current one.
    pub(crate) failed_at: Option<ScriptLine>,
    pub(crate) has_failed: bool,
    pub(crate) has_exited: bool,
    has_warned_of_conversion: bool,
}

/// Where results go.
pub(crate) enum Target {
    Stdout,
    File(OutputFile),
    /// A command line that is started for each result, and reads it.
    Program(String),
}

/// What differs between an interactive session and a script.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Behaviour {
    /// Whether the user types at a terminal.
    pub is_interactive: bool,
    /// Whether the shell asks before it replaces a database.
    pub confirms: bool,
    /// Whether the first error ends the shell.
    pub stops_at_errors: bool,
}

impl Session {
    pub(crate) fn new(client: Client, interrupts: Arc<Interrupts>, behaviour: Behaviour) -> Session {
        Session {
            client,
            settings: Settings::default(),
            target: Target::Stdout,
            once: None,
            behaviour,
            interrupts,
            script: Script::default(),
            sources: Vec::new(),
            separator: None,
            failed_at: None,
            has_failed: false,
            has_exited: false,
            has_warned_of_conversion: false,
        }
    }

    /// Returns the prompt, which names the recovery point of `.at`. As in psql, `*` marks an open transaction and `!`
    /// an aborted one.
    pub(crate) fn prompt(&self) -> String {
        let sign = match self.script.stage() {
            None => "",
            Some(Stage::Aborted) => "!",
            Some(_) => "*",
        };
        let recovery_point = self
            .settings
            .recovery_point
            .as_ref()
            .map_or_else(String::new, |recovery_point| format!(" at {}", recovery_point.label));
        format!("{}{recovery_point}{sign}> ", self.client.host())
    }

    /// Whether the current text was typed at a terminal.
    pub(crate) fn is_typed(&self) -> bool {
        self.behaviour.is_interactive && self.sources.is_empty()
    }

    /// Fails if a transaction is open. `command` writes at once, and couldn't be undone by a `ROLLBACK`.
    pub(crate) fn refuse_in_transaction(&self, command: &str) -> Result<(), Error> {
        let why = format!("{command} can't be part of a transaction; type COMMIT or ROLLBACK first");
        if self.script.stage().is_some() { Err(Error::Usage(why)) } else { Ok(()) }
    }

    /// Fails during time travel. `command` acts on the current database, which would surprise the user.
    pub(crate) fn refuse_in_time_travel(&self, command: &str) -> Result<(), Error> {
        let why = format!("{command} doesn't work during time travel; type .at now first");
        if self.settings.recovery_point.is_some() { Err(Error::Usage(why)) } else { Ok(()) }
    }

    /// Warns that a copy of the database lacks the changes of the open transaction.
    pub(crate) fn warn_in_transaction(&self) {
        if self.script.stage().is_some_and(|stage| stage != Stage::Aborted) {
            notice!("The copy lacks the changes of the open transaction, which isn't committed yet.");
        }
    }

    /// Whether the shell has to exit: the user asked for it, or a script failed.
    pub(crate) fn is_over(&self) -> bool {
        self.has_exited || (self.has_failed && self.behaviour.stops_at_errors)
    }

    pub(crate) fn report(&mut self, error: Error) -> Result<(), Error> {
        self.report_at(None, error)
    }

    pub(crate) fn report_at(&mut self, position: Option<ScriptLine>, error: Error) -> Result<(), Error> {
        self.has_failed = true;
        // If no node is reachable, the error has nothing to do with the line, so the line isn't named.
        let position = position.filter(|_| !error.is_unreachable());
        let position = position.as_ref().map(ScriptLine::to_string).unwrap_or_default();
        // An error may contain names and values from the database.
        let is_terminal = io::stderr().is_terminal();
        let safe = |text: String| if is_terminal { escape::screen(&text).into_owned() } else { text };
        match error {
            Error::Output(error) | Error::File { source: error, .. } if error.kind() == io::ErrorKind::BrokenPipe => {
                return Err(Error::Output(error));
            }
            Error::Sql(text) | Error::Request(text) => notice!("Error: {}", safe(format!("{position}{text}"))),
            error => {
                let text = safe(format!("{position}{error}"));
                notice!("{} {text}", console::style("ERR!").red().for_stderr());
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

    /// Prints results. `statements` is empty if the query is the shell's own.
    pub(crate) fn show(&mut self, spool: &mut Spool, statements: &[String]) -> Result<(), Error> {
        let formulas = self.file().and_then(|file| file.formulas.clone());
        let settings = Settings { keeps_markup: self.file().is_some_and(|file| file.is_raw), ..self.settings.clone() };
        let mut measure = Measure::new(&settings);
        self.parse(spool, &mut measure)?;
        if measure.is_converted() && !std::mem::replace(&mut self.has_warned_of_conversion, true) {
            notice!("Dates and booleans may differ from what is stored: this node can only send them converted.");
        }
        let width = self.screen().map(|(width, _)| width);
        self.write(measure.lines(width), |out| {
            spool.parse(&mut Writer::new(out, width, measure).of(statements).escaping(formulas.as_deref()))
        })
    }

    /// Returns the file that the next result goes to.
    fn file(&self) -> Option<&OutputFile> {
        match self.once.as_ref().unwrap_or(&self.target) {
            Target::File(file) => Some(file),
            Target::Stdout | Target::Program(_) => None,
        }
    }

    /// Returns the size of the terminal in characters, if the next result goes there.
    pub(crate) fn screen(&self) -> Option<(usize, usize)> {
        let (Width(width), Height(height)) = terminal_size::terminal_size_of(io::stdout())?;
        let target = self.once.as_ref().unwrap_or(&self.target);
        matches!(target, Target::Stdout).then_some((width.into(), height.into()))
    }

    /// Calls `write` with the current output. If about `lines` lines don't fit on the terminal, they go through the
    /// pager.
    pub(crate) fn write(
        &mut self,
        lines: usize,
        write: impl FnOnce(&mut dyn Write) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let is_long = self.behaviour.is_interactive && self.screen().is_some_and(|(_, height)| lines >= height);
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
                Target::Stdout | Target::File(_) => Box::new(Screen::new(stdin)),
            };
            let mut out = BufWriter::with_capacity(BUFFER, out);
            let written = write(&mut out).and_then(|()| Ok(out.flush()?));
            drop(out);
            program.wait()?;
            // A Ctrl-C while the program ran was meant for that program, and not for the shell.
            self.interrupts.clear();
            return match written {
                // The user has quit the pager.
                Err(Error::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
                written => written,
            };
        }
        let interrupts = self.interrupts.clone();
        let out: Box<dyn Write> = match target {
            Target::File(output) => Box::new(&output.file),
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

/// Returns the standard output. On a terminal, control characters are escaped, so that values from the database can't
/// control the terminal.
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

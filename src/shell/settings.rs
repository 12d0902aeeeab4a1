//! The settings that can be changed at the prompt: output mode, consistency, timer and so on.

use std::fs::File;
use std::path::Path;

use super::error::Error;
use super::names;
use super::past::Past;
use super::session::{Session, Target};

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub blob_array: bool,
    pub changes: bool,
    pub consistency: Consistency,
    pub force_writes: bool,
    /// Whether tables and CSV begin with the names of the columns.
    pub headers: bool,
    pub mode: Mode,
    /// What stands for NULL. `None`: what the mode has.
    pub null: Option<String>,
    /// The moment that queries see. `None`: the present.
    pub past: Option<Past>,
    /// The table's name in the mode `insert`.
    pub table: Option<String>,
    pub timer: bool,
    /// Widths of columns; 0: as wide as the values.
    pub widths: Vec<usize>,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            blob_array: false,
            changes: false,
            consistency: Consistency::default(),
            force_writes: false,
            headers: true,
            mode: Mode::default(),
            null: None,
            past: None,
            table: None,
            timer: false,
            widths: Vec::new(),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Column,
    Table,
    Box,
    Markdown,
    Csv,
    Json,
    JsonLines,
    Line,
    List,
    Tabs,
    Insert,
    Quote,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Consistency {
    None,
    #[default]
    Weak,
    Linearizable,
    Strong,
}

pub(crate) const MODES: &[(&str, Mode)] = &[
    ("column", Mode::Column),
    ("table", Mode::Table),
    ("box", Mode::Box),
    ("markdown", Mode::Markdown),
    ("csv", Mode::Csv),
    ("json", Mode::Json),
    ("jsonl", Mode::JsonLines),
    ("line", Mode::Line),
    ("list", Mode::List),
    ("tabs", Mode::Tabs),
    ("insert", Mode::Insert),
    ("quote", Mode::Quote),
];

const LEVELS: &[(&str, Consistency)] = &[
    ("none", Consistency::None),
    ("weak", Consistency::Weak),
    ("linearizable", Consistency::Linearizable),
    ("strong", Consistency::Strong),
];

impl Consistency {
    pub(crate) fn name(self) -> &'static str {
        name_of(LEVELS, self)
    }
}

pub(crate) fn blob_array(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    switch(session, argument, |settings| &mut settings.blob_array)
}

pub(crate) fn changes(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    switch(session, argument, |settings| &mut settings.changes)
}

pub(crate) fn force_writes(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    switch(session, argument, |settings| &mut settings.force_writes)
}

pub(crate) fn headers(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    switch(session, argument, |settings| &mut settings.headers)
}

pub(crate) fn timer(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    switch(session, argument, |settings| &mut settings.timer)
}

pub(crate) fn consistency(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let Some(name) = argument else {
        let name = session.settings.consistency.name();
        return session.print(&format!("{name}\n"));
    };
    session.settings.consistency = named(LEVELS, name).ok_or_else(|| {
        let text = format!("invalid consistency '{name}'. Use 'none', 'weak', 'linearizable', or 'strong'");
        Error::Usage(text)
    })?;
    Ok(())
}

pub(crate) fn mode(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let Some(name) = argument else {
        let name = name_of(MODES, session.settings.mode);
        return session.print(&format!("{name}\n"));
    };
    let (name, table) = name.split_once(' ').map_or((name, None), |(name, table)| (name, Some(table)));
    session.settings.mode = named(MODES, name).ok_or_else(|| {
        let names: Vec<&str> = MODES.iter().map(|(name, _)| *name).collect();
        Error::Usage(format!("invalid mode '{name}'; use one of {}", names.join(", ")))
    })?;
    session.settings.table = table.map(names::only);
    Ok(())
}

pub(crate) fn null_value(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    session.settings.null = argument.map(String::from);
    Ok(())
}

pub(crate) fn widths(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let widths = argument.unwrap_or("").split_whitespace().map(str::parse).collect::<Result<_, _>>();
    session.settings.widths =
        widths.map_err(|_| Error::Usage("a width is a number; 0 is the width of the values".into()))?;
    Ok(())
}

/// Sets where results go. Errors of the shell, and the output of other commands, stay on standard output.
pub(crate) fn output(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    session.target = target(session, argument.unwrap_or("stdout"))?;
    Ok(())
}

/// Sets where the next result goes.
pub(crate) fn once(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let name = argument.ok_or_else(|| Error::Usage("please specify an output file for the next result".into()))?;
    session.once = Some(target(session, name)?);
    Ok(())
}

/// Opens what an argument names: `stdout`, a file, or a program behind `|`.
fn target(session: &Session, argument: &str) -> Result<Target, Error> {
    if argument == "stdout" {
        return Ok(Target::Stdout);
    }
    if let Some(command) = argument.trim_start().strip_prefix('|') {
        // A script may come from somebody else, who shouldn't run programs here.
        return match session.sources.is_empty() {
            true => Ok(Target::Program(command.trim().into())),
            false => Err(Error::Usage("a script can't start programs; type this, or pipe the output of rqlite".into())),
        };
    }
    let name = names::only(argument);
    let file = File::create(&name).map_err(Error::file("open", Path::new(&name)))?;
    Ok(Target::File(name, file))
}

/// Prints a text to where results go.
pub(crate) fn print(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let text = argument.map(names::only).unwrap_or_default();
    session.write(1, |out| Ok(writeln!(out, "{text}")?))
}

pub(crate) fn show(session: &mut Session, _argument: Option<&str>) -> Result<(), Error> {
    let settings = &session.settings;
    let output = match &session.target {
        Target::Stdout => "stdout".to_string(),
        Target::File(name, _) => name.clone(),
        Target::Program(command) => format!("|{command}"),
    };
    let text = format!(
        "  blobarray: {}\n  changes: {}\n  consistency: {}\n  forcewrites: {}\n  headers: {}\n  mode: {}\n  output: {}\n  \
         timer: {}\n",
        on_off(settings.blob_array),
        on_off(settings.changes),
        settings.consistency.name(),
        on_off(settings.force_writes),
        on_off(settings.headers),
        name_of(MODES, settings.mode),
        output,
        on_off(settings.timer),
    );
    session.print(&text)
}

fn switch(
    session: &mut Session,
    argument: Option<&str>,
    setting: impl FnOnce(&mut Settings) -> &mut bool,
) -> Result<(), Error> {
    let setting = setting(&mut session.settings);
    *setting = match argument {
        Some("on") => true,
        Some("off") => false,
        Some(other) => return Err(Error::Usage(format!("invalid option '{other}'. Use 'on' or 'off'"))),
        None => {
            let state = on_off(*setting);
            return session.print(&format!("{state}\n"));
        }
    };
    Ok(())
}

fn on_off(is_on: bool) -> &'static str {
    if is_on { "on" } else { "off" }
}

fn named<T: Copy>(table: &[(&str, T)], name: &str) -> Option<T> {
    table.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
}

fn name_of<T: PartialEq>(table: &[(&'static str, T)], value: T) -> &'static str {
    table.iter().find(|(_, known)| *known == value).expect("every value is in its table").0
}

//! The commands that show and change the settings, and where results go.

use crate::error::Error;
use crate::names;
use crate::output::file::OutputFile;
use crate::session::{Session, Target};
use crate::settings::{LEVELS, MODES, Settings, name_of};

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
    let (is_raw, argument) = raw_option(argument)?;
    if argument == "stdout" {
        return Ok(Target::Stdout);
    }
    if let Some(command) = argument.trim_start().strip_prefix('|') {
        // A script may come from somebody else, who shouldn't run programs here.
        if !session.sources.is_empty() {
            return Err(Error::Usage("a script can't start programs; type this, or pipe the output of rqlite".into()));
        }
        return Ok(Target::Program(command.trim().into()));
    }
    OutputFile::create(names::only(argument), is_raw).map(Target::File)
}

/// Fails if `--raw` stands at the end of an argument, where it would be a part of a file's name, or a comment in SQL.
pub(crate) fn refuse_late_raw(argument: &str) -> Result<(), Error> {
    match argument.trim().ends_with(" --raw") {
        true => Err(Error::Usage("--raw goes before the name of the file".into())),
        false => Ok(()),
    }
}

/// Returns whether an argument begins with `--raw`, and the rest of it.
fn raw_option(argument: &str) -> Result<(bool, &str), Error> {
    refuse_late_raw(argument)?;
    if !argument.trim_start().starts_with("--") {
        return Ok((false, argument));
    }
    match names::first(argument.trim_start()) {
        (name, _) if name != "--raw" => Err(Error::Usage(format!("unknown option {name}; there is only --raw"))),
        (_, "") => Err(Error::Usage("please specify an output file after --raw".into())),
        (_, rest) => Ok((true, rest)),
    }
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
        Target::File(file) => file.name.clone(),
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

//! The file to which `.output` or `.once` sends results.

use std::fs::File;
use std::path::Path;
use std::rc::Rc;

use crate::error::Error;
use crate::output::formulas::Formulas;

pub(crate) struct OutputFile {
    /// The name that the user gave.
    pub name: String,
    pub file: File,
    /// Whether the user has asked for `--raw`.
    pub is_raw: bool,
    /// `None`: CSV is written exactly.
    pub formulas: Option<Rc<Formulas>>,
}

impl OutputFile {
    pub(crate) fn create(name: String, is_raw: bool) -> Result<OutputFile, Error> {
        let file = File::create(&name).map_err(Error::file("open", Path::new(&name)))?;
        // A program reads the standard output or a named pipe, and needs the exact values.
        let is_stream = name == "/dev/stdout" || file.metadata().is_ok_and(|metadata| !metadata.is_file());
        Ok(OutputFile { name, file, is_raw, formulas: (!is_raw && !is_stream).then(Rc::default) })
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        if let Some(formulas) = &self.formulas {
            formulas.report(&self.name);
        }
    }
}

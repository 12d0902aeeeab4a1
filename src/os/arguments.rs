//! Rewrites the command line of this process, which `ps` shows to all users of the machine, so that it reveals no
//! secrets.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;

/// Replaces the visible arguments with the strings that `shown` returns. `shown` gets the arguments, beginning with the
/// program's name. A replacement is truncated if it is longer than its argument. Afterwards this process also sees only
/// the replacements, so it has to read its arguments first.
///
/// If the system doesn't allow the change, nothing happens.
pub fn show_arguments(shown: impl FnOnce(&[String]) -> Vec<String>) {
    let given: Vec<Vec<u8>> = std::env::args_os().map(OsString::into_encoded_bytes).collect();
    let texts: Vec<String> = given.iter().map(|argument| String::from_utf8_lossy(argument).into_owned()).collect();
    let shown = shown(&texts);
    if shown == texts {
        return;
    }
    let mut before = Vec::new();
    let mut after = Vec::new();
    for ((given, text), shown) in given.iter().zip(&texts).zip(shown) {
        let is_same = *text == shown;
        let mut shown = if is_same { given.clone() } else { shown.into_bytes() };
        shown.resize(given.len(), b' ');
        before.extend([given.as_slice(), &[0]].concat());
        after.extend([shown.as_slice(), &[0]].concat());
    }
    let _ = replace(&before, &after);
}

/// Replaces the arguments in this process's memory, where the system reads them.
///
/// Source: proc(5), `/proc/pid/stat` and `/proc/pid/mem`.
fn replace(before: &[u8], after: &[u8]) -> io::Result<()> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    // Field 2 is the program's name in brackets, and may contain spaces. Field 48 is the address of the arguments.
    let address = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(48 - 3)?.parse().ok());
    let address = address.filter(|address| *address > 0).ok_or(io::ErrorKind::InvalidData)?;
    let memory = File::options().read(true).write(true).open("/proc/self/mem")?;
    let mut found = vec![0; before.len()];
    memory.read_exact_at(&mut found, address)?;
    if found != before {
        return Err(io::ErrorKind::InvalidData.into());
    }
    memory.write_all_at(after, address)
}

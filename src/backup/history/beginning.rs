//! What the cluster notes in place of a line's name while the first base of that line is uploaded.

/// Returns what stands for a line whose first base is being uploaded: the log is kept for it, but the archive has no such name. It
/// tells what the line follows (`Base::previous`), because another leader may have to begin the upload again.
pub(super) fn beginning((line, end): &(String, u64)) -> String {
    if line.is_empty() { "-".into() } else { format!("-{line}-{end}") }
}

/// Reverses [`beginning`]. Returns `None` if `line` isn't one that begins.
pub(super) fn follows(line: &str) -> Option<(String, u64)> {
    let previous = line.strip_prefix('-')?.rsplit_once('-');
    Some(previous.and_then(|(line, end)| Some((line.into(), end.parse().ok()?))).unwrap_or_default())
}

/// Whether `line` is one that the archive has, and not the lack of one.
pub fn has_begun(line: &str) -> bool {
    !line.is_empty() && follows(line).is_none()
}

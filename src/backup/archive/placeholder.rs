//! The placeholder that the cluster records instead of a timeline's name while the first base backup is uploaded.

/// Returns the placeholder for a timeline whose first base backup is being uploaded. It makes the cluster keep its log,
/// although the archive has no timeline with this name. It encodes the previous timeline (`BaseBackup::previous`),
/// because another leader may have to restart the upload.
pub(super) fn placeholder((timeline, end): &(String, u64)) -> String {
    if timeline.is_empty() { "-".into() } else { format!("-{timeline}-{end}") }
}

/// Reverses [`placeholder`]. Returns `None` if `timeline` isn't a placeholder.
pub(super) fn predecessor(timeline: &str) -> Option<(String, u64)> {
    let previous = timeline.strip_prefix('-')?.rsplit_once('-');
    Some(previous.and_then(|(timeline, end)| Some((timeline.into(), end.parse().ok()?))).unwrap_or_default())
}

//! The id of a timeline, which the replicated state has besides that of the cluster ([`rqlite_peer::ids`]).

rqlite_peer::id! {
    /// Names a timeline of the log archive, or what stands in its place: in the replicated state, the placeholder for
    /// a timeline that is about to begin; in a recovery point, `recent` or `file`.
    TimelineId
}

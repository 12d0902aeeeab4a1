//! The kinds of problems that a node can have.

/// How urgently an operator has to act.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Severity {
    Error,
    Warning,
    /// Nothing has failed, but a failure would cost more than it has to.
    Advice,
}

impl Severity {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Advice => "advice",
        }
    }
}

/// A kind of problem.
#[derive(Debug, PartialEq, Eq)]
pub struct Kind {
    /// The name of this kind in `/status` and `/metrics`.
    pub name: &'static str,
    pub(super) severity: Severity,
    /// The anchor of the section about this kind in `docs/guide/troubleshooting.md`.
    pub help: &'static str,
    /// The line that is logged when the problem is over. `None` if another line already says so: either the line that
    /// the node is ready again, or a line of the component that had the problem.
    pub(super) end: Option<&'static str>,
}

macro_rules! kinds {
    ($($constant:ident = $name:literal, $severity:ident, $help:literal, $end:expr;)*) => {
        $(pub(super) const $constant: Kind = Kind { name: $name, severity: Severity::$severity, help: $help, end: $end };)*

        /// All kinds.
        pub const KINDS: &[Kind] = &[$($constant),*];
    };
}

kinds! {
    STARTING = "starting", Warning, "a-node-is-still-starting", None;
    NO_LEADER = "no_leader", Warning, "there-is-no-leader", None;
    LEADER_UNREACHABLE = "leader_unreachable", Warning, "a-node-cant-call-the-leader", None;
    WRITES_STALLED = "writes_stalled", Warning, "no-write-is-completed", Some("writes are no longer stalled");
    REMOVED = "removed", Warning, "a-node-was-removed", None;
    DISK_FULL = "disk_full", Error, "the-disk-fills-up", None;
    UNREADABLE = "unreadable", Warning, "the-database-cant-be-opened", None;
    DAMAGED = "damaged", Error, "the-database-file-is-damaged", Some("no damage is left in the database file");
    CHECKING = "checking", Warning, "the-database-file-is-being-checked", Some("all pages of the database have checksums");
    REPAIRED = "repaired", Warning, "a-node-was-repaired", Some("the repair of this node's data is no longer reported");
    NODES_DIFFER = "nodes_differ", Error, "nodes-have-different-data", Some("the nodes agree again on which data is right");
    DISK_LOW = "disk_low", Warning, "the-disk-fills-up", Some("the disk has enough free space again");
    DISK_SLOW = "disk_slow", Warning, "a-disk-is-slow", Some("the disk is no longer slow");
    LINK_SLOW = "link_slow", Warning, "a-link-is-slow", Some("no link to another node is slow any more");
    NODE_UNREACHABLE = "node_unreachable", Warning, "a-node-doesnt-answer", None;
    NODE_LAGS = "node_lags", Warning, "a-node-lags-behind", Some("no node lags behind any more");
    ELECTIONS = "frequent_elections", Warning, "the-leader-changes-often", Some("the leader no longer changes often");
    FLAG_IGNORED = "flag_ignored", Warning, "a-flag-is-ignored", Some("no flag is ignored any more");
    FILE_REJECTED = "file_rejected", Error, "a-changed-file-is-rejected", None;
    BACKUPS_FAIL = "backups_fail", Error, "backups-fail", Some("automatic backups work again");
    BACKUPS_BEHIND = "backups_behind", Warning, "backups-fall-behind", Some("backups are no longer behind");
    BACKUP_DAMAGED = "backup_damaged", Error, "a-backup-is-damaged", Some("the newest backup was verified");
    ARCHIVE_FAILS = "archive_fails", Error, "backups-fail", Some("the log archive is written again");
    ARCHIVE_GAP = "archive_gap", Warning, "the-log-archive-has-a-gap", Some("the log archive has no gap any more");
    CHECKS_FAIL = "backup_checks_fail", Warning, "backups-cant-be-checked", Some("backups are checked again");
    CLEANUP_FAILS = "cleanup_fails", Warning, "old-backups-arent-removed", Some("old backups are removed again");
    NOT_CURRENT = "backups_not_current", Warning, "a-recovery-wouldnt-take-this-cluster", Some("a recovery would take this cluster");
    STORE_LOST = "backup_store_lost", Error, "the-store-has-vanished", Some("the store of the backups is the known one");
    STANDBY_STALLED = "standby_stalled", Error, "a-standby-doesnt-follow", Some("the standby is no longer stalled");
    STANDBY_BEHIND = "standby_behind", Warning, "a-standby-is-behind", Some("the standby is no longer behind");
    LEFT_BEHIND = "writes_left_behind", Advice, "the-former-production-has-more-writes", None;
    CHANGES_FAIL = "changes_fail", Error, "changes-arent-delivered", None;
    VACUUM = "vacuum_unfinished", Warning, "a-vacuum-is-unfinished", Some("a VACUUM has run to its end");
    DUTY_OVERDUE = "duty_overdue", Warning, "a-duty-is-overdue", Some("no periodic duty is overdue any more");
    INTERNAL_ERROR = "internal_error", Error, "a-bug-has-ended-some-work", Some("no bug has ended any work for an hour");
    NO_BACKUPS = "no_backups", Advice, "there-are-no-backups", None;
    NO_RECOVERY_WINDOW = "no_recovery_window", Advice, "there-is-no-recovery-window", None;
}

impl Kind {
    fn is_usual_at_start(&self) -> bool {
        [STARTING, NO_LEADER].contains(self)
    }

    /// Whether only the leader can observe problems of this kind.
    fn is_leaders(&self) -> bool {
        let of_backups = [
            BACKUPS_FAIL,
            BACKUPS_BEHIND,
            BACKUP_DAMAGED,
            ARCHIVE_FAILS,
            ARCHIVE_GAP,
            CHECKS_FAIL,
            CLEANUP_FAILS,
            NOT_CURRENT,
            STORE_LOST,
        ];
        of_backups.contains(self) || [LINK_SLOW, NODE_LAGS, VACUUM, DUTY_OVERDUE].contains(self)
    }
}

/// What distinguishes problems of one kind. A problem whose subject changes is logged again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    /// The node with this id.
    Node(String),
    /// The reloaded file at this position.
    File(usize),
    /// The repair with this number.
    Repair(u64),
    /// The periodic duty with this name.
    Duty(&'static str),
    Flag(&'static str),
    Wait(Wait),
    Remedy(Remedy),
    FullBackup,
    BaseBackup,
    Bandwidth,
}

/// What a node that is starting waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// The store can't be opened until an obstacle is gone.
    Obstacle,
    Peers,
    Backup,
    Database,
    Log,
}

/// What happens next to a damaged database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Another node sends its database.
    Repair,
    /// An operator has to make room for the database of another node.
    FreeSpace,
    /// The node rebuilds the database from its log.
    Rebuild,
    /// There is no advice until the automatic backups have started.
    AwaitBackups,
    /// The log archive has to catch up before a restore.
    AwaitArchive,
    /// An operator has to restore a backup.
    Restore,
}

/// Something that is wrong now.
#[derive(Clone, Debug)]
pub(super) struct Problem {
    pub kind: &'static Kind,
    /// Distinguishes the problem from others of the same kind. `text` can't do that, because it may change while the
    /// problem lasts.
    subject: Option<Subject>,
    pub text: String,
    /// The last lines of `/readyz`, if this problem makes the node unready.
    pub refusal: Option<String>,
    /// Whether the component that ran into the problem has already logged it.
    pub is_logged: bool,
}

impl Problem {
    pub(super) fn new(kind: &'static Kind, text: impl Into<String>) -> Self {
        Self { kind, subject: None, text: text.into(), refusal: None, is_logged: false }
    }

    pub(super) fn about(self, subject: Subject) -> Self {
        Self { subject: Some(subject), ..self }
    }

    pub(super) fn refusing(self, lines: impl Into<String>) -> Self {
        Self { refusal: Some(lines.into()), ..self }
    }

    pub(super) fn logged(self) -> Self {
        Self { is_logged: true, ..self }
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.kind == other.kind && self.subject == other.subject
    }

    /// Whether this problem has turned into the problem `next`, and so isn't really over.
    pub(super) fn is_followed_by(&self, next: &Self) -> bool {
        [DAMAGED, CHECKING].contains(self.kind) && [DAMAGED, REPAIRED].contains(next.kind)
            || *self.kind == WRITES_STALLED && *next.kind == NO_LEADER
            || *self.kind == NODES_DIFFER && *next.kind == DAMAGED
            || *self.kind == BACKUPS_BEHIND && [BACKUPS_FAIL, ARCHIVE_FAILS].contains(next.kind)
    }

    /// Whether the problem is really over when this node no longer observes it. A node that has lost the leadership
    /// stops observing the leader's problems, although they may persist.
    pub(super) fn is_resolved(&self, leads: bool) -> bool {
        leads || !self.kind.is_leaders()
    }

    pub(super) fn log(&self, is_starting: bool) {
        let Problem { kind, text, .. } = self;
        let state = if self.refusal.is_some() { "not ready: " } else { "" };
        match kind.severity {
            _ if is_starting && kind.is_usual_at_start() => tracing::info!("not ready yet: {text}"),
            Severity::Error => tracing::error!("{state}{text}"),
            Severity::Warning => tracing::warn!("{state}{text}"),
            Severity::Advice if **kind == LEFT_BEHIND => tracing::warn!("{text}"),
            // Advice applies to most trial installations, and the console shows it, so it is logged only at the debug
            // level.
            Severity::Advice => tracing::debug!("{text}"),
        }
    }
}

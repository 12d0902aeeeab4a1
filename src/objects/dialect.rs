//! Learns in which form an S3-compatible object store accepts the conditions of writes.
//!
//! R2 wants the ETag of `If-Match` in quotes, as HTTP says. Ceph answers 412 to that, and wants the ETag without
//! quotes. Others answer 501 or 400 to any condition, or 412 although the condition holds. An object store may also
//! treat multipart uploads differently. For each [`WriteKind`], the client therefore tries the forms in this order
//! until one succeeds:
//!
//! ```text
//! Standard ─► Unquoted (only If-Match) ─► Omitted
//! ```
//!
//! Usually the dialect is learned while the leader examines the object store with its test object. If the account may
//! not write that object, it is learned from the uploads of the backups.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// A form is given up after this many refusals of a condition that holds. A single refusal may come from a stale read,
/// or from a proxy.
const REFUSALS_MAX: u32 = 5;

/// A kind of conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteKind {
    /// Whether it replaces a version (`If-Match`). Otherwise it creates the object (`If-None-Match`).
    pub replaces: bool,
    pub is_multipart: bool,
}

/// How a condition is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConditionForm {
    #[default]
    Standard,
    /// The ETag has no quotes.
    Unquoted,
    Omitted,
}

/// What is known about one object store.
#[derive(Default)]
pub struct Dialect(Mutex<BTreeMap<WriteKind, Learned>>);

#[derive(Clone, Copy, Default)]
struct Learned {
    form: ConditionForm,
    /// Whether a write in this form has succeeded. If so, a refusal fails the write instead of trying other forms. Only
    /// [`REFUSALS_MAX`] refusals in a row reset this flag.
    is_proven: bool,
    refusals: u32,
}

impl Dialect {
    pub fn form(&self, kind: WriteKind) -> ConditionForm {
        self.learned(kind).form
    }

    /// Whether some writes are sent unconditionally.
    pub fn omits_conditions(&self) -> bool {
        self.0.lock().values().any(|learned| learned.form == ConditionForm::Omitted)
    }

    pub(crate) fn is_proven(&self, kind: WriteKind) -> bool {
        self.learned(kind).is_proven
    }

    pub(crate) fn note_success(&self, kind: WriteKind, form: ConditionForm) {
        self.update(kind, form, |learned| *learned = Learned { form, is_proven: true, refusals: 0 });
    }

    /// Notes that the object store has refused a condition that holds, or doesn't understand it.
    pub(crate) fn note_refusal(&self, kind: WriteKind, form: ConditionForm) {
        self.update(kind, form, |learned| {
            learned.refusals += 1;
            if learned.refusals >= REFUSALS_MAX {
                *learned = if learned.is_proven { Learned { form, ..Learned::default() } } else { next(kind, form) };
            }
        });
    }

    /// Notes that the object store has said that it doesn't implement this form.
    pub(crate) fn note_unsupported(&self, kind: WriteKind, form: ConditionForm) {
        self.update(kind, form, |learned| *learned = next(kind, form));
    }

    /// Notes that a write was refused even without its condition. Unless such a write has succeeded before, the
    /// condition wasn't the cause of the earlier refusals, so the search starts over with the standard form.
    pub(crate) fn note_other_cause(&self, kind: WriteKind) {
        self.update(kind, ConditionForm::Omitted, |learned| {
            if !learned.is_proven {
                *learned = Learned::default();
            }
        });
    }

    fn learned(&self, kind: WriteKind) -> Learned {
        self.0.lock().get(&kind).copied().unwrap_or_default()
    }

    /// Applies `change` to what is known about `form`, unless another write has moved on to another form meanwhile.
    fn update(&self, kind: WriteKind, form: ConditionForm, change: impl FnOnce(&mut Learned)) {
        let mut all = self.0.lock();
        let learned = all.entry(kind).or_default();
        if learned.form == form {
            change(learned);
        }
    }
}

fn next(kind: WriteKind, form: ConditionForm) -> Learned {
    let form =
        if kind.replaces && form == ConditionForm::Standard { ConditionForm::Unquoted } else { ConditionForm::Omitted };
    Learned { form, ..Learned::default() }
}

/// Returns an ETag without its quotes, and without the `W/` that proxies add.
pub(crate) fn unquoted(etag: &str) -> &str {
    etag.trim_start_matches("W/").trim_matches('"')
}

//! The user at the keyboard: the line editor, questions, progress and signals.

pub(crate) mod completion;
pub(crate) mod confirm;
pub(crate) mod editor;
pub(crate) mod highlight;
pub(crate) mod input;
pub(crate) mod interrupt;
pub(crate) mod progress;

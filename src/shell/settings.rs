//! The settings that can be changed at the prompt: output mode, consistency, timer and so on.

use crate::past::recovery_point::RecoveryPoint;

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub blob_array: bool,
    pub changes: bool,
    pub consistency: Consistency,
    pub force_writes: bool,
    /// Whether tables and CSV begin with the names of the columns.
    pub headers: bool,
    /// Whether Markdown in values is left to the renderer. `--raw` sets this for one file.
    pub keeps_markup: bool,
    pub mode: Mode,
    /// The text for NULL. `None`: the mode's default.
    pub null: Option<String>,
    /// The recovery point that queries see. `None`: the present.
    pub recovery_point: Option<RecoveryPoint>,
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
            keeps_markup: false,
            mode: Mode::default(),
            null: None,
            recovery_point: None,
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

pub(crate) const LEVELS: &[(&str, Consistency)] = &[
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

/// Whether BLOBs are needed as arrays of bytes.
pub(crate) fn shows_bytes(settings: &Settings) -> bool {
    settings.blob_array || matches!(settings.mode, Mode::Insert | Mode::Quote)
}

pub(crate) fn name_of<T: PartialEq>(table: &[(&'static str, T)], value: T) -> &'static str {
    table.iter().find(|(_, known)| *known == value).expect("every value is in its table").0
}

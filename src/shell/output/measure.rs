//! A first pass over results. It finds out how wide their columns are, and decides whether a table fits the terminal.

use std::collections::VecDeque;
use std::io;

use unicode_width::UnicodeWidthStr;

use crate::connection::results::{Sink, Value};
use crate::output::cell::{cell, frame};
use crate::settings::{Mode, Settings};

/// Columns aren't made narrower than this to fit a table to the terminal: names, addresses and times stay readable.
const WIDTH_MIN: usize = 16;

/// Types of columns whose values a node converts, unless it knows the parameter `stored`.
const CONVERTED: [&str; 4] = ["boolean", "date", "datetime", "timestamp"];

/// What the first pass has found out about a result.
pub(crate) struct Measured {
    /// How wide the values and the names of the columns are.
    widths: Vec<usize>,
    rows: usize,
}

impl Measured {
    /// Returns the widths of the columns on a terminal that is `screen` characters wide. Returns `None` if the rows are
    /// to be shown as *records*, with one value per line. That happens if the table is too wide even with narrowed
    /// columns, or if the result has only one row and a value of it would be truncated.
    pub(crate) fn layout(&self, settings: &Settings, screen: Option<usize>) -> Option<Vec<usize>> {
        let set = settings.widths.iter().copied().chain(std::iter::repeat(0));
        let wanted: Vec<usize> =
            self.widths.iter().zip(set).map(|(&width, set)| if set == 0 { width } else { set }).collect();
        // Markdown is meant to be copied, so it isn't fitted to the terminal.
        let Some(screen) = screen.filter(|_| settings.mode != Mode::Markdown) else { return Some(wanted) };
        let mut widths = wanted.clone();
        let fits = fit(&mut widths, screen);
        (fits && (self.rows != 1 || widths == wanted)).then_some(widths)
    }
}

/// Measures the widths and counts the rows of results.
pub(crate) struct Measure<'a> {
    pub settings: &'a Settings,
    pub results: VecDeque<Measured>,
    /// Whether a column has a type whose values older nodes convert, and whether the node has sent them as stored.
    has_convertible: bool,
    is_stored: bool,
}

impl<'a> Measure<'a> {
    pub(crate) fn new(settings: &'a Settings) -> Measure<'a> {
        Measure { settings, results: VecDeque::new(), has_convertible: false, is_stored: false }
    }

    /// Whether an older node may have converted dates or booleans in the results, so that they differ from the stored
    /// values.
    pub(crate) fn is_converted(&self) -> bool {
        self.has_convertible && !self.is_stored
    }

    /// Returns how many lines the results take on a screen of that width.
    pub(crate) fn lines(&self, screen: Option<usize>) -> usize {
        let of_result = |result: &Measured| {
            let as_records = result.rows * (result.widths.len() + 1);
            match (self.settings.mode, frame(self.settings.mode)) {
                (Mode::Line | Mode::Json, _) => as_records,
                (_, Some(_)) if result.layout(self.settings, screen).is_none() => as_records,
                (Mode::Column, _) => 2 * result.rows + 4,
                _ => result.rows + 4,
            }
        };
        self.results.iter().map(of_result).sum()
    }

    fn widen(&mut self, row: &[Value]) {
        if frame(self.settings.mode).is_none() {
            return;
        }
        let widths = &mut self.results.back_mut().expect("the names come before the rows").widths;
        for (width, value) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell(value, self.settings).width());
        }
    }
}

impl Sink for Measure<'_> {
    fn columns(&mut self, columns: &[Value]) -> io::Result<()> {
        self.results.push_back(Measured { widths: vec![0; columns.len()], rows: 0 });
        if self.settings.headers {
            self.widen(columns);
        }
        Ok(())
    }

    fn types(&mut self, types: &[String]) {
        self.has_convertible |= types.iter().any(|kind| CONVERTED.contains(&kind.as_str()));
    }

    fn row(&mut self, row: &[Value]) -> io::Result<()> {
        self.widen(row);
        self.results.back_mut().expect("the names come before the rows").rows += 1;
        Ok(())
    }

    fn stored(&mut self) {
        self.is_stored = true;
    }
}

/// Makes the widest columns narrower until the table fits into lines of `screen` characters. Returns whether it does.
fn fit(widths: &mut [usize], screen: usize) -> bool {
    // Each column has a border and two spaces.
    let available = screen.saturating_sub(3 * widths.len() + 1);
    loop {
        let excess = widths.iter().sum::<usize>().saturating_sub(available);
        let Some(widest) = widths.iter().copied().max().filter(|&widest| widest > WIDTH_MIN && excess > 0) else {
            return excess == 0;
        };
        let next = widths.iter().copied().filter(|&width| width < widest).max().unwrap_or(0).max(WIDTH_MIN);
        let count = widths.iter().filter(|&&width| width == widest).count();
        let width = next.max(widest - excess.div_ceil(count).min(widest));
        widths.iter_mut().filter(|it| **it == widest).for_each(|it| *it = width);
    }
}

#[cfg(test)]
mod tests {
    use super::{Measure, fit};
    use crate::connection::results::parse_text;
    use crate::settings::Settings;

    #[test]
    fn a_table_fits_the_terminal() {
        check(&[4, 100, 7], 40, Some(&[4, 19, 7]));
        check(&[50, 100], 47, Some(&[20, 20]));
        check(&[50, 100], 1000, Some(&[50, 100]));
        check(&[50, 3], 26, Some(&[16, 3]));
        check(&[50, 3], 25, None);
        check(&[9; 9], 80, None);

        #[track_caller]
        fn check(widths: &[usize], screen: usize, want: Option<&[usize]>) {
            let mut widths = widths.to_vec();
            let fits = fit(&mut widths, screen);
            assert_eq!(fits.then_some(&widths[..]), want);
        }
    }

    #[test]
    fn converted_values_are_noticed() {
        check(r#"{"results":[{"columns":["d"],"types":["date"],"values":[["x"]]}]}"#, true);
        check(r#"{"results":[{"columns":["d"],"types":["date"],"values":[["x"]]}],"stored":true}"#, false);
        check(r#"{"results":[{"columns":["d"],"types":["text"],"values":[["x"]]}]}"#, false);

        #[track_caller]
        fn check(json: &str, want: bool) {
            let settings = Settings::default();
            let mut measure = Measure::new(&settings);
            parse_text(json, &mut measure).unwrap();
            assert_eq!(measure.is_converted(), want, "{json}");
        }
    }
}

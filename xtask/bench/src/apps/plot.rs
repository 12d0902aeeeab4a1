//! Draws the results as an SVG chart for the README. Each comparison has a bar, which shows our rate relative to the
//! other program's.

use std::fmt::Write;

/// The median of a comparison's rounds.
pub struct Bar {
    pub name: String,
    /// Transactions per second.
    pub rate: f64,
    /// The rate divided by that of the other program.
    pub ratio: f64,
}

/// Comparisons with one program.
pub struct Group {
    /// The label of the other program.
    pub other: &'static str,
    pub bars: Vec<Bar>,
}

const ROW: usize = 30;
/// The x coordinates at which all bars begin, and at which the longest bar ends.
const LEFT: f64 = 230.0;
const RIGHT: f64 = 600.0;

/// Returns the picture.
pub fn draw(groups: &[Group]) -> String {
    let rows: usize = groups.iter().map(|group| group.bars.len() + 2).sum();
    let longest = groups.iter().flat_map(|group| &group.bars).fold(1.0, |longest, bar| bar.ratio.max(longest));
    let one = (RIGHT - LEFT) / longest;
    let mut svg = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 720 {}" font-family="sans-serif" font-size="14">
<style>
  text {{ fill: #24292f }} rect {{ fill: #3b82c4 }} line {{ stroke: #8c959f }}
  @media (prefers-color-scheme: dark) {{ text {{ fill: #e6edf3 }} rect {{ fill: #4f9fe6 }} }}
</style>
"#,
        rows * ROW
    );
    let mut top = ROW / 2;
    for Group { other, bars } in groups {
        let begin = top - 10;
        for Bar { name, rate, ratio } in bars {
            let text = top + 15;
            let width = one * ratio;
            writeln!(
                svg,
                r#"<text x="{}" y="{text}" text-anchor="end">{name}</text>
<rect x="{LEFT}" y="{top}" width="{width:.0}" height="20" rx="2"/>
<text x="{}" y="{text}">{ratio:.2} ({rate:.0}/s)</text>"#,
                LEFT - 10.0,
                RIGHT + 8.0,
            )
            .unwrap();
            top += ROW;
        }
        writeln!(
            svg,
            r#"<line x1="{0:.0}" x2="{0:.0}" y1="{begin}" y2="{top}" stroke-dasharray="4"/>
<text x="{0:.0}" y="{1}" text-anchor="middle">1.00: {other}</text>"#,
            LEFT + one,
            top + 15,
        )
        .unwrap();
        top += 2 * ROW;
    }
    svg + "</svg>\n"
}

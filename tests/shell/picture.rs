//! Draws what a terminal shows as SVG.

use std::fmt::Write;

use unicode_width::UnicodeWidthStr;
use vt100::{Cell, Color, Screen};

/// Size of a character.
const WIDTH: f64 = 8.4;
const HEIGHT: usize = 18;
const MARGIN: usize = 12;

pub fn of(screen: &Screen) -> String {
    let (rows, columns) = screen.size();
    let used = (0..rows).rev().find(|&row| has_text(screen, row, columns)).map_or(0, |row| row as usize + 1);
    let width = columns as f64 * WIDTH + 2.0 * MARGIN as f64;
    let height = used * HEIGHT + 2 * MARGIN;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" width=\"{width}\" font-family=\"monospace\" \
         font-size=\"14\">\n<rect width=\"100%\" height=\"100%\" rx=\"6\" fill=\"#1d2329\"/>\n"
    );
    for row in 0..used {
        let y = MARGIN + row * HEIGHT + 13;
        let mut column = 0;
        while let Some(first) = screen.cell(row as u16, column) {
            let start = column;
            let mut text = String::new();
            while let Some(cell) = screen.cell(row as u16, column).filter(|cell| cell.fgcolor() == first.fgcolor()) {
                text += if cell.has_contents() { cell.contents() } else { " " };
                column += 1;
            }
            let text = text.trim_end();
            if !text.is_empty() {
                let x = MARGIN as f64 + start as f64 * WIDTH;
                let length = text.width() as f64 * WIDTH;
                let text = text.replace('&', "&amp;").replace('<', "&lt;");
                writeln!(
                    svg,
                    "<text x=\"{x:.1}\" y=\"{y}\" textLength=\"{length:.1}\" fill=\"{}\" xml:space=\"preserve\">{text}</text>",
                    colour(first)
                )
                .unwrap();
            }
        }
    }
    svg + "</svg>\n"
}

fn has_text(screen: &Screen, row: u16, columns: u16) -> bool {
    (0..columns).any(|column| screen.cell(row, column).is_some_and(Cell::has_contents))
}

fn colour(cell: &Cell) -> &'static str {
    match cell.fgcolor() {
        Color::Idx(1) => "#ff7b72",
        Color::Idx(2) => "#7ee787",
        Color::Idx(5) => "#d2a8ff",
        Color::Idx(6) => "#79c0ff",
        Color::Idx(_) => "#8b949e",
        _ => "#e6edf3",
    }
}

//! Recognises the formulas with which a sheet computes a row of totals. Unlike a label such as "Total", a formula
//! identifies such a row in any language.

/// Functions that reduce a range to one number. Files have the English names in every locale.
const TOTALS: [&str; 4] = ["SUM(", "SUBTOTAL(", "AGGREGATE(", "AVERAGE("];

/// Whether `formula`, in the cell at `line` (from 1) and `column` (from 0), sums up cells above it in the same column.
pub(crate) fn is_total(formula: &str, line: u64, column: usize) -> bool {
    // LibreOffice writes `of:=SUM([.B2:.B4])`, and Excel `SUM($B$2:$B$4)`.
    let formula = formula.trim_start_matches("of:").to_ascii_uppercase().replace(['$', ' '], "").replace("[.", "[");
    let formula = formula.replace(":.", ":");
    let is_above =
        |place: &str| position(place).is_some_and(|(its_line, its_column)| its_line < line && its_column == column);
    // A short column is often added up cell by cell, as in `B2+B3+B4`.
    let mut terms = formula.trim_start_matches(['=', '+']).split('+');
    if terms.clone().count() > 1 && terms.all(|term| is_above(term.trim_matches(['[', ']']))) {
        return true;
    }
    let Some(arguments) = TOTALS.iter().find_map(|function| Some(formula.split_once(function)?.1)) else {
        return false;
    };
    let mut ranges = arguments.split([',', ';', '(', ')', '[', ']']).filter_map(|argument| argument.split_once(':'));
    // The total row of an Excel table refers to a whole column by its name, as in `SUBTOTAL(109,Sales[Amount])`.
    let is_of_table =
        formula.starts_with("SUBTOTAL(") && arguments.contains('[') && !arguments.contains([':', '@', '#']);
    is_of_table || ranges.any(|(first, last)| is_above(first) && is_above(last))
}

/// Returns the line and the column of a reference such as `B4`.
fn position(reference: &str) -> Option<(u64, usize)> {
    let (letters, digits) = reference.split_at(reference.find(|sign: char| !sign.is_ascii_uppercase())?);
    let column = letters.bytes().take(4).fold(0, |column, letter| column * 26 + usize::from(letter - b'A') + 1);
    Some((digits.parse().ok()?, column.checked_sub(1)?))
}

#[cfg(test)]
mod tests {
    use super::is_total;

    #[test]
    fn a_total_sums_up_its_own_column() {
        assert!(is_total("B2+B3+$B$4", 5, 1) && is_total("of:=[.B2]+[.B3]", 5, 1));
        assert!(!is_total("B4", 5, 1) && !is_total("B4+1", 5, 1));
        for formula in [
            "SUM(B2:B4)",
            "SUBTOTAL(109,$B$2:$B$4)",
            "of:=SUM([.B2:.B4])",
            "ROUND(SUM(B2:B4),2)",
            "SUBTOTAL(109,T[Sum])",
        ] {
            assert!(is_total(formula, 5, 1), "{formula}");
        }
        for formula in
            ["SUM(A2:A4)", "SUM(C5:F5)", "SUM(A$2:A5)", "B4+A5", "SUM(Other!B2:B4)", "SUBTOTAL(9,T[@[A]:[C]])"]
        {
            assert!(!is_total(formula, 5, 1), "{formula}");
        }
    }
}

//! Tables for people: columns separated by spaces, one line per row, at most 100 columns wide. The first
//! column identifies the row and is never truncated.

use std::io::{self, Write};

use weft_base::terminal;

/// Maximum width, also on wider terminals, so that pasted output looks the same everywhere.
pub(crate) const MAX_WIDTH: usize = 100;
const GAP: usize = 2;
/// Minimum width of a truncated column.
const MIN_COLUMN: usize = 8;

/// Rows below a header.
#[derive(Debug)]
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates a table with only a header.
    pub(crate) fn new(header: &[&str]) -> Self {
        Self {
            rows: vec![header.iter().map(ToString::to_string).collect()],
        }
    }

    /// Adds a row.
    pub(crate) fn row(&mut self, cells: Vec<String>) {
        let cells = cells.iter().map(|cell| terminal::line(cell).into_owned());
        self.rows.push(cells.collect());
    }

    /// Writes the table. Truncated cells end in `…`.
    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let widths = self.widths();
        for row in &self.rows {
            let mut line = String::new();
            for (cell, width) in row.iter().zip(&widths) {
                let cell = shortened(cell, *width);
                line.push_str(&format!("{cell:<width$}{:GAP$}", ""));
            }
            writeln!(out, "{}", line.trim_end())?;
        }
        Ok(())
    }

    /// Returns the column widths. The widest columns are reduced until the row fits.
    fn widths(&self) -> Vec<usize> {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let mut widths: Vec<usize> = (0..columns)
            .map(|column| {
                let cells = self.rows.iter().filter_map(|row| row.get(column));
                cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
            })
            .collect();
        let room = MAX_WIDTH.saturating_sub(GAP * columns.saturating_sub(1));
        while widths.iter().sum::<usize>() > room {
            match widths.iter_mut().skip(1).max() {
                Some(widest) if *widest > MIN_COLUMN => *widest -= 1,
                _ => break,
            }
        }
        widths
    }
}

/// Formats bytes as `1.0 MiB`.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [(&str, u32); 6] = [
        ("EiB", 60),
        ("PiB", 50),
        ("TiB", 40),
        ("GiB", 30),
        ("MiB", 20),
        ("KiB", 10),
    ];
    // Tenths of a unit, rounded down.
    let tenths = |(unit, bits)| (unit, (u128::from(bytes) * 10) >> bits);
    match { UNITS.into_iter().map(tenths) }.find(|(_, tenths)| *tenths >= 10) {
        Some((unit, tenths)) => format!("{}.{} {unit}", tenths / 10, tenths % 10),
        None => format!("{bytes} B"),
    }
}

fn shortened(cell: &str, width: usize) -> String {
    if cell.chars().count() <= width {
        return cell.to_owned();
    }
    let kept: String = cell.chars().take(width.saturating_sub(1)).collect();
    kept + "…"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(table: &Table) -> String {
        let mut out = Vec::new();
        table.write(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn columns_align_without_trailing_spaces() {
        let mut table = Table::new(&["ID", "NAME", "STATE"]);
        table.row(vec!["1".into(), "a-long-name".into(), "ready".into()]);
        table.row(vec!["22".into(), "b".into(), String::new()]);
        assert_eq!(
            text(&table),
            "ID  NAME         STATE\n1   a-long-name  ready\n22  b\n"
        );
    }

    #[test]
    fn widest_column_is_truncated_first() {
        let mut table = Table::new(&["ID", "NAME", "NETWORK"]);
        table.row(vec!["a".repeat(16), "n".repeat(63), "w".repeat(63)]);
        let text = text(&table);
        assert!(
            text.lines().all(|line| line.chars().count() <= MAX_WIDTH),
            "{text}"
        );
        assert!(text.contains(&"a".repeat(16)));
        assert_eq!(text.matches('…').count(), 2);
    }

    #[test]
    fn control_characters_in_cells_are_escaped() {
        let mut table = Table::new(&["NAME"]);
        table.row(vec!["a\u{1b}[2Jb\nc".into()]);
        assert_eq!(text(&table), "NAME\na\\u001b[2Jb c\n");
    }
}

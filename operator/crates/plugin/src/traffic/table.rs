//! Prints a table within the width of the terminal.

use std::io::{self, Write};

use terminal_output::escape_line;
use top_view::{display_width, truncate_middle};

const GAP: &str = "  ";
/// Cells are never shortened below this width, which keeps numbers intact.
const MIN_SHORTENED_WIDTH: usize = 12;
/// Cells are shortened to this width before any column is hidden.
const READABLE_WIDTH: usize = 26;
/// This column holds a phrase. Unlike a name, that is useless without its middle.
const UNSHORTENED_TITLE: &str = "SECURITY";
/// This column appears only if a row has a value for it.
const OMITTED_IF_EMPTY_TITLE: &str = "ERRORS";

pub(crate) struct Table<'a> {
    pub(crate) titles: &'a [&'a str],
    /// The columns that a narrow terminal may hide, least important first.
    pub(crate) optional: &'a [&'a str],
    pub(crate) max_width: Option<usize>,
}

impl Table<'_> {
    /// Writes aligned columns. Empty cells are shown as `-`, and cells without a title are left out.
    pub(crate) fn write(
        &self,
        out: &mut dyn Write,
        rows: impl Iterator<Item = impl AsRef<[String]>>,
    ) -> io::Result<()> {
        let show = |cell: &str| if cell.is_empty() { "-".to_owned() } else { escape_line(cell).into_owned() };
        let mut lines: Vec<Vec<String>> = vec![self.titles.iter().copied().map(show).collect()];
        lines.extend(rows.map(|row| row.as_ref().iter().map(String::as_str).map(show).collect()));
        let widest = |index: usize| lines.iter().map(|line| display_width(&line[index])).max().unwrap_or(0);
        let is_shown = |index: &usize| {
            self.titles[*index] != OMITTED_IF_EMPTY_TITLE
                || lines.iter().skip(1).any(|line| line[*index] != "-")
        };
        let all_columns: Vec<_> =
            (0..self.titles.len()).filter(is_shown).map(|index| (index, widest(index))).collect();
        let columns = self.fit(all_columns.clone());
        for line in &lines {
            let cells = columns.iter().map(|&(index, width)| {
                let cell = truncate_middle(&line[index], width);
                format!("{cell}{}", " ".repeat(width.saturating_sub(display_width(&cell))))
            });
            writeln!(out, "{}", cells.collect::<Vec<_>>().join(GAP).trim_end())?;
        }
        if columns != all_columns {
            writeln!(out, "Shortened to fit; use -o wide for the full table.")?;
        }
        Ok(())
    }

    /// Hides and narrows columns, each given as its index and width, until they fit.
    fn fit(&self, mut columns: Vec<(usize, usize)>) -> Vec<(usize, usize)> {
        let Some(max_width) = self.max_width else { return columns };
        let is_too_wide = |columns: &[(usize, usize)], cell_limit: usize| {
            let widths = columns.iter().map(|&(_, width)| width.min(cell_limit) + GAP.len());
            widths.sum::<usize>().saturating_sub(GAP.len()) > max_width
        };
        for title in self.optional {
            if is_too_wide(&columns, READABLE_WIDTH) {
                columns.retain(|&(index, _)| self.titles[index] != *title);
            }
        }
        while is_too_wide(&columns, usize::MAX)
            && let Some((_, width)) = columns
                .iter_mut()
                .filter(|(index, width)| {
                    *width > MIN_SHORTENED_WIDTH && self.titles[*index] != UNSHORTENED_TITLE
                })
                .max_by_key(|(_, width)| *width)
        {
            *width -= 1;
        }
        columns
    }
}

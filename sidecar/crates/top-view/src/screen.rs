//! Switches the terminal to full-screen mode, and restores it on drop.

use std::io::{self, IsTerminal, Stdout, Write};

use crossterm::{
    cursor, execute, queue,
    style::{Attribute, Color, Print, ResetColor, SetAttribute, SetForegroundColor},
    terminal::{
        self, BeginSynchronizedUpdate, Clear, ClearType, DisableLineWrap, EnableLineWrap,
        EndSynchronizedUpdate, EnterAlternateScreen, LeaveAlternateScreen,
    },
};

use super::{
    row::TextStyle,
    table::{ScreenSize, StyledLine, plain_text},
    text::display_width,
};

/// The size to assume when the terminal does not report one.
const DEFAULT_SCREEN_SIZE: ScreenSize = ScreenSize { columns: 80, rows: 24 };

pub(super) struct Screen {
    out: Stdout,
    color: bool,
    /// Raw mode is enabled. This requires stdin to be a terminal.
    raw_mode: bool,
}

impl Screen {
    pub(super) fn enter(color: bool) -> io::Result<Self> {
        let mut screen = Self { out: io::stdout(), color, raw_mode: false };
        if io::stdin().is_terminal() {
            terminal::enable_raw_mode()?;
            screen.raw_mode = true;
        }
        execute!(screen.out, EnterAlternateScreen, cursor::Hide, DisableLineWrap)?;
        Ok(screen)
    }

    pub(super) fn accepts_keys(&self) -> bool {
        self.raw_mode
    }

    pub(super) fn size(&self) -> ScreenSize {
        match terminal::size() {
            Ok((columns, rows)) if columns > 0 && rows > 0 => {
                ScreenSize { columns: columns.into(), rows: rows.into() }
            }
            _ => DEFAULT_SCREEN_SIZE,
        }
    }

    /// Replaces the screen contents with `lines` in one synchronized update, to avoid flicker.
    pub(super) fn draw(&mut self, lines: &[StyledLine]) -> io::Result<()> {
        let size = self.size();
        write_frame(&mut self.out, lines, size, self.color)?;
        self.out.flush()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Ignore errors: if the terminal is gone, there is nowhere to report them.
        let _ = execute!(self.out, EnableLineWrap, cursor::Show, LeaveAlternateScreen);
        if self.raw_mode {
            let _ = terminal::disable_raw_mode();
        }
    }
}

fn write_frame(out: &mut impl Write, lines: &[StyledLine], size: ScreenSize, color: bool) -> io::Result<()> {
    queue!(out, BeginSynchronizedUpdate)?;
    for (row, line) in (0..).zip(lines) {
        queue!(out, cursor::MoveTo(0, row))?;
        write_line(out, line, color)?;
        // After a full-width line the cursor is still on the last cell, so erasing would remove that cell.
        if display_width(&plain_text(line)) < size.columns {
            queue!(out, Clear(ClearType::UntilNewLine))?;
        }
    }
    let next_row = u16::try_from(lines.len()).unwrap_or(u16::MAX);
    if usize::from(next_row) < size.rows {
        queue!(out, cursor::MoveTo(0, next_row), Clear(ClearType::FromCursorDown))?;
    }
    queue!(out, EndSynchronizedUpdate)
}

/// Writes a styled line without a trailing newline.
pub(super) fn write_line(out: &mut impl Write, line: &StyledLine, color: bool) -> io::Result<()> {
    for (style, text) in line {
        let (attribute, foreground) = match style {
            _ if !color => (None, None),
            TextStyle::Plain => (None, None),
            TextStyle::Heading => (Some(Attribute::Bold), None),
            TextStyle::Dim => (Some(Attribute::Dim), None),
            TextStyle::Success => (None, Some(Color::DarkGreen)),
            TextStyle::Warning => (None, Some(Color::DarkYellow)),
            TextStyle::Error => (Some(Attribute::Bold), Some(Color::DarkRed)),
        };
        if let Some(attribute) = attribute {
            queue!(out, SetAttribute(attribute))?;
        }
        if let Some(foreground) = foreground {
            queue!(out, SetForegroundColor(foreground))?;
        }
        queue!(out, Print(terminal_output::escape_line(text)))?;
        if attribute.is_some() || foreground.is_some() {
            queue!(out, SetAttribute(Attribute::Reset), ResetColor)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn erases_only_after_short_lines() {
        let lines = ["12 ms", "9 ms", "日本a"].map(|text| vec![(TextStyle::Plain, text.to_owned())]);
        let mut frame = Vec::new();
        write_frame(&mut frame, &lines, ScreenSize { columns: 5, rows: 3 }, false).unwrap();
        assert_eq!(
            String::from_utf8(frame).unwrap(),
            "\x1b[?2026h\x1b[1;1H12 ms\x1b[2;1H9 ms\x1b[K\x1b[3;1H日本a\x1b[?2026l"
        );
    }
}

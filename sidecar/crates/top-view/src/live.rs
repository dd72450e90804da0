//! The main loop: scrapes periodically and shows reports in a full-screen view, or as text or JSON lines if
//! there is no terminal.

use std::{
    io::{self, IsTerminal, Write},
    thread,
    time::Duration,
};

use crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, MissedTickBehavior, interval, sleep},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    Format, MetricsSource, ScrapeError, TopError, TopOptions,
    report::Report,
    row::TextStyle,
    screen::{self, Screen},
    signals::TerminalSignals,
    snapshot::MetricsSnapshot,
    table::{RenderedTable, ScreenSize, StyledLine, render_table, render_title},
    text::{truncate, wrap},
};

/// The last successful report, and the error if the latest scrape failed.
#[derive(Default)]
struct ScrapeState {
    report: Option<Report>,
    error: Option<ScrapeError>,
}

/// Builds reports by comparing each snapshot with the previous one.
#[derive(Default)]
pub(super) struct Reporter {
    previous: Option<(MetricsSnapshot, Instant)>,
}

impl Reporter {
    pub(super) fn report(&mut self, snapshot: MetricsSnapshot) -> Report {
        let now = Instant::now();
        let earlier = self.previous.as_ref().map(|(previous, at)| (previous, now - *at));
        let report = Report::new(earlier, &snapshot);
        self.previous = Some((snapshot, now));
        report
    }
}

/// Shows reports until the user quits, or a single report if `once` is set.
pub async fn run_top(source: impl MetricsSource, options: TopOptions) -> Result<(), TopError> {
    if options.once {
        return run_once(&source, &options).await;
    }
    let (sender, reports) = watch::channel(ScrapeState::default());
    let task = scrape_loop(source, options.interval, sender);
    let _task = AbortOnDropHandle::new(tokio::spawn(task));
    if options.format == Format::Text && io::stdout().is_terminal() {
        run_interactive(reports, &options).await.map_err(TopError::Terminal)
    } else {
        run_line_output(reports, &options).await
    }
}

async fn run_once(source: &impl MetricsSource, options: &TopOptions) -> Result<(), TopError> {
    let to_error =
        |cause| TopError::Read { target: options.target.clone(), cause, remedy: options.scrape_error_hint };
    let mut reporter = Reporter::default();
    reporter.report(scrape_snapshot(source).await.map_err(to_error)?);
    sleep(options.interval).await;
    let report = reporter.report(scrape_snapshot(source).await.map_err(to_error)?);
    // Ignore write errors: the reader may have closed the pipe.
    let _ = print_report(&report, options);
    Ok(())
}

async fn scrape_snapshot(source: &impl MetricsSource) -> Result<MetricsSnapshot, ScrapeError> {
    let snapshot = MetricsSnapshot::parse(&source.scrape().await.map_err(ScrapeError::Source)?)?;
    if snapshot.version.is_none() { Err(ScrapeError::NotASidecar) } else { Ok(snapshot) }
}

/// Scrapes the source every `period` until the task is aborted.
async fn scrape_loop(source: impl MetricsSource, period: Duration, latest: watch::Sender<ScrapeState>) {
    let mut reporter = Reporter::default();
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        match scrape_snapshot(&source).await {
            Ok(snapshot) => {
                let report = reporter.report(snapshot);
                latest.send_replace(ScrapeState { report: Some(report), error: None });
            }
            Err(error) => {
                // The sidecar may have restarted, so do not compute rates across the gap.
                reporter = Reporter::default();
                latest.send_modify(|latest| latest.error = Some(error));
            }
        }
    }
}

/// Prints a report for each scrape, and one line to stderr when the sidecar becomes unreachable.
async fn run_line_output(
    mut reports: watch::Receiver<ScrapeState>,
    options: &TopOptions,
) -> Result<(), TopError> {
    let mut error_reported = false;
    while reports.changed().await.is_ok() {
        let latest = reports.borrow_and_update();
        let written = match (&latest.error, &latest.report) {
            (None, Some(report)) => {
                error_reported = false;
                // The first report has no rates yet.
                if report.seconds.is_some() { print_report(report, options) } else { Ok(()) }
            }
            (Some(error), _) if !error_reported => {
                error_reported = true;
                writeln!(terminal_output::stderr(), "{}", format_retry_notice(options, error))
            }
            _ => Ok(()),
        };
        if written.is_err() {
            return Ok(());
        }
    }
    Ok(())
}

fn print_report(report: &Report, options: &TopOptions) -> io::Result<()> {
    match options.format {
        Format::Json => writeln!(terminal_output::stdout(), "{}", serde_json::to_string(report)?),
        Format::Yaml => {
            let document = serde_yaml::to_string(report).map_err(io::Error::other)?;
            write!(terminal_output::data_stdout(), "---\n{document}")
        }
        Format::Text => {
            // `write_line` escapes the text between its colors.
            let mut out = io::stdout().lock();
            let columns = terminal_output::stdout_width().unwrap_or(usize::MAX);
            let size = ScreenSize { columns, ..ScreenSize::UNLIMITED };
            let title = render_title(report, &options.target, size.columns);
            for line in [title].iter().chain(&render_table(report, size, 0).lines) {
                screen::write_line(&mut out, line, options.color)?;
                writeln!(out)?;
            }
            if !options.once {
                writeln!(out)?;
            }
            out.flush()
        }
    }
}

fn format_retry_notice(options: &TopOptions, error: &ScrapeError) -> String {
    let seconds = options.interval.as_secs_f64();
    format!("failed to read {}/metrics: {error}; retrying every {seconds} s", options.target)
}

async fn run_interactive(mut reports: watch::Receiver<ScrapeState>, options: &TopOptions) -> io::Result<()> {
    let mut signals = TerminalSignals::new()?;
    let mut screen = Screen::enter(options.color)?;
    let mut keys = if screen.accepts_keys() { Some(spawn_key_reader()?) } else { None };
    let mut view = Viewport::default();
    loop {
        let lines = view.render(&reports.borrow_and_update(), options, screen.size());
        if screen.draw(&lines).is_err() {
            // The terminal was closed.
            return Ok(());
        }
        tokio::select! {
            changed = reports.changed() => if changed.is_err() { return Ok(()) },
            event = next_key_event(&mut keys) => match event {
                Some(Event::Key(key)) if key.kind != KeyEventKind::Release => {
                    if view.handle_key(key) {
                        return Ok(());
                    }
                }
                Some(_) => {}
                None => return Ok(()),
            },
            action = signals.recv() => if action.is_break() { return Ok(()) },
        }
    }
}

/// Forwards key events until the terminal closes. Reading happens on a dedicated thread, because crossterm
/// can block forever on a closed terminal.
fn spawn_key_reader() -> io::Result<mpsc::Receiver<Event>> {
    let (sender, keys) = mpsc::channel(1);
    let read = move || while event::read().is_ok_and(|event| sender.blocking_send(event).is_ok()) {};
    thread::Builder::new().name("keys".to_owned()).spawn(read)?;
    Ok(keys)
}

async fn next_key_event(keys: &mut Option<mpsc::Receiver<Event>>) -> Option<Event> {
    match keys {
        Some(keys) => keys.recv().await,
        None => std::future::pending().await,
    }
}

/// The scroll position in the table.
#[derive(Debug, Default)]
struct Viewport {
    first_visible_row: usize,
    /// Number of rows in the last rendered table, including those off screen.
    total_rows: usize,
    visible_rows: usize,
}

impl Viewport {
    /// Handles a key press. Returns `true` if the user wants to quit.
    fn handle_key(&mut self, key: KeyEvent) -> bool {
        let max_offset = self.total_rows.saturating_sub(self.visible_rows);
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => return true,
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return true,
            KeyCode::Up | KeyCode::Char('k') => {
                self.first_visible_row = self.first_visible_row.saturating_sub(1)
            }
            KeyCode::Down | KeyCode::Char('j') => self.first_visible_row += 1,
            KeyCode::PageUp => {
                self.first_visible_row = self.first_visible_row.saturating_sub(self.visible_rows)
            }
            KeyCode::PageDown | KeyCode::Char(' ') => self.first_visible_row += self.visible_rows,
            KeyCode::Home => self.first_visible_row = 0,
            KeyCode::End => self.first_visible_row = max_offset,
            _ => {}
        }
        self.first_visible_row = self.first_visible_row.min(max_offset);
        false
    }

    /// Renders the title, the table, and a footer with key hints or the scrape error.
    fn render(&mut self, latest: &ScrapeState, options: &TopOptions, size: ScreenSize) -> Vec<StyledLine> {
        let mut lines = Vec::new();
        let mut footer = "q quits".to_owned();
        match &latest.report {
            None => lines.push(vec![(
                TextStyle::Heading,
                truncate(&format!("sidecar at {}", options.target), size.columns),
            )]),
            Some(report) => {
                lines.push(render_title(report, &options.target, size.columns));
                let table_size = ScreenSize { rows: size.rows.saturating_sub(2), ..size };
                let RenderedTable { lines: table, total_rows, visible_rows } =
                    render_table(report, table_size, self.first_visible_row);
                self.first_visible_row = self.first_visible_row.min(total_rows.saturating_sub(visible_rows));
                (self.total_rows, self.visible_rows) = (total_rows, visible_rows);
                lines.extend(table);
                if visible_rows < total_rows {
                    let first_row = self.first_visible_row + 1;
                    footer = format!(
                        "rows {first_row}-{} of {total_rows}, arrows scroll, q quits",
                        self.first_visible_row + visible_rows
                    );
                }
            }
        }
        if let Some(error) = &latest.error {
            let stale = if latest.report.is_some() { "stale data: " } else { "" };
            let notice = wrap(&format!("{stale}{}", format_retry_notice(options, error)), size.columns);
            lines.truncate(size.rows.saturating_sub(notice.len()));
            lines.extend(notice.into_iter().map(|line| vec![(TextStyle::Error, line)]));
        } else {
            lines.push(vec![(TextStyle::Dim, truncate(&footer, size.columns))]);
        }
        lines.truncate(size.rows);
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn press(view: &mut Viewport, code: KeyCode) -> bool {
        view.handle_key(KeyEvent::new(code, KeyModifiers::NONE))
    }

    #[test]
    fn scrolling_stops_at_both_ends() {
        let mut view = Viewport { first_visible_row: 0, total_rows: 30, visible_rows: 10 };
        press(&mut view, KeyCode::Up);
        assert_eq!(view.first_visible_row, 0);
        for (code, offset) in [
            (KeyCode::PageDown, 10),
            (KeyCode::Down, 11),
            (KeyCode::PageDown, 20),
            (KeyCode::Home, 0),
            (KeyCode::End, 20),
        ] {
            assert!(!press(&mut view, code));
            assert_eq!(view.first_visible_row, offset);
        }
    }

    #[test]
    fn q_and_ctrl_c_quit() {
        let mut view = Viewport::default();
        assert!(press(&mut view, KeyCode::Char('q')));
        assert!(view.handle_key(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL)));
        assert!(!press(&mut view, KeyCode::Char('c')));
    }

    #[test]
    fn scrape_error_replaces_key_hints() {
        let options = TopOptions {
            target: "http://127.0.0.1:1".to_owned(),
            scrape_error_hint: "check it",
            interval: Duration::from_secs(2),
            once: false,
            format: Format::Text,
            color: false,
        };
        let latest =
            ScrapeState { report: None, error: Some(ScrapeError::Source("no response within 3 s".into())) };
        let lines = Viewport::default().render(&latest, &options, ScreenSize { columns: 200, rows: 24 });
        let text: Vec<String> = lines.iter().map(super::super::table::plain_text).collect();
        assert_eq!(
            text,
            [
                "sidecar at http://127.0.0.1:1",
                "failed to read http://127.0.0.1:1/metrics: no response within 3 s; retrying every 2 s"
            ]
        );
    }
}

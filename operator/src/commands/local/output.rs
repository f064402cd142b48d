//! Writes what the user sees. Standard output has one format: a live table, plain lines, or JSON events.
//! Standard error has the daemons' logs and everything else.

use std::io::{self, Write};

use overlay_process::terminal::escape;

use super::events::Event;
use super::log::{self, Severity};
use super::table;

/// The format of standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputFormat {
    /// A table that is updated in place
    Table,
    /// A line for each event
    Plain,
    /// A JSON object per line, the first once all daemons are ready
    Json,
}

/// What is shown of the programs' logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Logs {
    None,
    /// Warnings and errors, as text. The other lines would push the addresses off the screen.
    Warnings,
    /// All lines, as text.
    All,
    /// All lines as they are, for a program that reads them.
    Raw,
}

/// The size of a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) columns: usize,
    pub(super) rows: usize,
}

/// Standard output and standard error.
pub(super) struct Output<O, E> {
    format: OutputFormat,
    logs: Logs,
    out: O,
    err: E,
    /// The table's lines on the screen.
    drawn: Vec<String>,
    /// The hints that were last printed.
    hints: Vec<String>,
    size: Size,
    /// Whether the event `ready` was written. No other event can come before it.
    wrote_ready: bool,
    closed: bool,
}

impl<O: Write, E: Write> Output<O, E> {
    pub(super) fn new(format: OutputFormat, logs: Logs, out: O, err: E) -> Self {
        Self {
            format,
            logs,
            out,
            err,
            drawn: Vec::new(),
            hints: Vec::new(),
            size: Size { columns: 80, rows: 24 },
            wrote_ready: false,
            closed: false,
        }
    }

    pub(super) fn format(&self) -> OutputFormat {
        self.format
    }

    /// Whether the reader of standard output has closed it.
    pub(super) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Reports what happened: `event` in JSON output, otherwise `text`. In JSON output, `text` goes to
    /// standard error if there is no event, or if `ready` has not been written yet.
    pub(super) fn report(&mut self, text: &str, event: Option<&Event<'_>>) {
        if self.format != OutputFormat::Json {
            self.print_above_table(text);
            return;
        }
        self.wrote_ready |= matches!(event, Some(Event::Ready { .. }));
        if !self.wrote_ready {
            self.warn(text);
            return;
        }
        match event.map(Event::to_line) {
            Some(Ok(line)) => self.print(&format!("{}\n", escape(&line))),
            _ => self.warn(text),
        }
    }

    /// Prints more lines in plain output. A table shows the same already.
    pub(super) fn print_details(&mut self, lines: &[String]) {
        if self.format == OutputFormat::Plain {
            self.print(&format!("{}\n", escape(&lines.join("\n"))));
        }
    }

    /// Prints how to use the mesh. Above a table, hints scroll away like events, and are repeated only if they have changed.
    pub(super) fn print_hints(&mut self, hints: Vec<String>) {
        if hints.is_empty() {
            return;
        }
        self.print_details(&hints);
        if self.format == OutputFormat::Table && hints != self.hints {
            self.print_above_table(&format!("{}\n", hints.join("\n")));
        }
        self.hints = hints;
    }

    pub(super) fn print_log(&mut self, daemon: &str, line: &str, severity: Severity) {
        match self.logs {
            Logs::None => {}
            Logs::Warnings if severity == Severity::Info => {}
            Logs::Warnings | Logs::All => self.warn(&format!("{daemon} | {}", log::readable(line))),
            Logs::Raw => self.warn(&format!("{daemon} | {line}")),
        }
    }

    /// Prints to standard error, or above the table.
    pub(super) fn warn(&mut self, text: &str) {
        if self.format == OutputFormat::Table {
            self.print_above_table(text);
        } else {
            let _ = self.err.write_all(format!("{}\n", escape(text)).as_bytes());
        }
    }

    /// Removes the table from the screen, so that others can write there.
    pub(super) fn clear_table(&mut self) {
        self.print(&self.erase_table());
        self.drawn.clear();
    }

    /// Replaces the table on the screen, if it changed.
    pub(super) fn draw_table(&mut self, lines: Vec<String>, size: Size) {
        if self.format != OutputFormat::Table {
            return;
        }
        // If the terminal was resized, it has wrapped the lines on the screen differently.
        self.size = size;
        let lines = crop(lines.iter().map(|line| escape(line).into_owned()).collect(), size);
        if lines != self.drawn {
            let text =
                format!("{}{}", self.erase_table(), lines.iter().map(|line| format!("{line}\n")).collect::<String>());
            self.drawn = lines;
            self.print(&text);
        }
    }

    fn print_above_table(&mut self, text: &str) {
        let table: String = self.drawn.iter().map(|line| format!("{line}\n")).collect();
        let output = format!("{}{}\n{table}", self.erase_table(), escape(text));
        self.print(&output);
    }

    /// The escape codes that move the cursor to the table's first line and clear everything below.
    fn erase_table(&self) -> String {
        let rows: usize = self.drawn.iter().map(|line| rows(line, self.size)).sum();
        if rows == 0 { String::new() } else { format!("\x1b[{rows}A\r\x1b[J") }
    }

    fn print(&mut self, text: &str) {
        if !self.closed && self.out.write_all(text.as_bytes()).and_then(|()| self.out.flush()).is_err() {
            self.closed = true;
        }
    }
}

/// The number of terminal rows that a line takes.
fn rows(line: &str, size: Size) -> usize {
    line.chars().count().div_ceil(size.columns.max(1)).max(1)
}

/// Cuts the last lines of a table that is taller than the terminal, because it could not be redrawn in place.
fn crop(mut lines: Vec<String>, size: Size) -> Vec<String> {
    let room = size.rows.saturating_sub(1);
    let taken = |lines: &[String]| lines.iter().map(|line| rows(line, size)).sum::<usize>();
    if taken(&lines) > room {
        while !lines.is_empty() && taken(&lines) + 1 > room {
            lines.pop();
        }
        lines.push(table::fit("… enlarge the terminal to see the rest", Some(size.columns)));
    }
    lines
}

/// The size of the terminal on standard output. `None` if it is no terminal, or cannot show a table.
pub(super) fn terminal_size() -> Option<Size> {
    let dumb = std::env::var_os("TERM").is_none_or(|term| term == "dumb");
    if dumb {
        return None;
    }
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    let or = |size: u16, default: usize| if size == 0 { default } else { usize::from(size) };
    Some(Size { columns: or(size.ws_col, 80), rows: or(size.ws_row, 24) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const STARTED: Event<'_> = Event::Started { namespace: "default", name: "mesh-0" };

    fn ready<'a>() -> Event<'a> {
        Event::Ready { daemons: Vec::new(), sidecars: Vec::new() }
    }

    /// Writes the same things in any format. Returns standard output and standard error.
    fn run(format: OutputFormat, logs: Logs) -> (String, String) {
        let mut out = Vec::new();
        let mut err = Vec::new();
        let mut output = Output::new(format, logs, &mut out, &mut err);
        output.report("mesh-0 exited early", Some(&STARTED));
        output.report("all are ready", Some(&ready()));
        output.print_details(&["how to".to_owned()]);
        output.print_log("mesh-0", "a log line", Severity::Other);
        output.report("mesh-0 started", Some(&STARTED));
        output.report("words", None);
        (String::from_utf8(out).unwrap(), String::from_utf8(err).unwrap())
    }

    #[test]
    fn each_format_uses_the_right_streams() {
        let (out, err) = run(OutputFormat::Plain, Logs::Raw);
        assert_eq!(out, "mesh-0 exited early\nall are ready\nhow to\nmesh-0 started\nwords\n");
        assert_eq!(err, "mesh-0 | a log line\n");
        assert_eq!(run(OutputFormat::Plain, Logs::None).1, "");

        let (out, err) = run(OutputFormat::Json, Logs::Raw);
        assert_eq!(
            out,
            "{\"event\":\"ready\",\"daemons\":[],\"format\":1}\n{\"event\":\"started\",\"namespace\":\"default\",\"name\":\"mesh-0\",\"format\":1}\n"
        );
        assert_eq!(err, "mesh-0 exited early\nmesh-0 | a log line\nwords\n", "the first line of output is `ready`");

        let (out, err) = run(OutputFormat::Table, Logs::None);
        assert!(out.contains("mesh-0 started") && !out.contains("a log line"), "{out}");
        assert_eq!(err, "");
    }

    #[test]
    fn the_table_is_drawn_in_place_and_only_when_it_changed() {
        let mut out = Vec::new();
        let mut output = Output::new(OutputFormat::Table, Logs::Raw, &mut out, Vec::new());
        let size = Size { columns: 10, rows: 9 };
        let table = |text: &str| vec!["HEAD".to_owned(), text.to_owned()];
        output.draw_table(table("one"), size);
        output.draw_table(table("one"), size);
        output.report("news", None);
        output.draw_table(table("takes two rows"), size);
        output.draw_table(table("one"), size);
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "HEAD\none\n\x1b[2A\r\x1b[Jnews\nHEAD\none\n\x1b[2A\r\x1b[JHEAD\ntakes two rows\n\x1b[3A\r\x1b[JHEAD\none\n"
        );
    }

    #[test]
    fn hints_do_not_push_later_events_off_the_screen() {
        let mut out = Vec::new();
        let mut output = Output::new(OutputFormat::Table, Logs::None, &mut out, Vec::new());
        output.print_hints(vec!["hint".to_owned()]);
        output.draw_table(vec!["HEAD".to_owned()], Size { columns: 80, rows: 24 });
        output.warn("not applied");
        output.print_hints(vec!["hint".to_owned()]);
        assert_eq!(String::from_utf8(out).unwrap(), "hint\n\nHEAD\n\x1b[1A\r\x1b[Jnot applied\nHEAD\n");
    }

    #[test]
    fn a_table_taller_than_the_terminal_is_cropped() {
        let lines = |count: usize| (0..count).map(|n| format!("line {n:03}")).collect::<Vec<_>>();
        let more = "… enlarge the terminal to see the rest";
        for (count, columns, rows, want) in
            [(10, 80, 11, 10), (10, 80, 10, 8), (10, 4, 20, 9), (10, 80, 2, 0), (10, 80, 1, 0)]
        {
            let cropped = crop(lines(count), Size { columns, rows });
            let left = cropped.iter().filter(|line| line.starts_with("line")).count();
            assert_eq!(left, want, "{count} lines in {columns} by {rows}");
            assert_eq!(cropped.len() - left, usize::from(want < count));
            assert!(columns < 80 || want == count || cropped.last().is_some_and(|last| last == more));
        }
    }

    #[test]
    fn a_closed_pipe_is_detected() {
        struct Closed;
        impl Write for Closed {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::BrokenPipe.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let mut output = Output::new(OutputFormat::Json, Logs::Raw, Closed, Vec::new());
        assert!(!output.is_closed());
        output.report("ready", Some(&ready()));
        assert!(output.is_closed());
    }

    #[test]
    fn people_get_warnings_as_text_and_the_rest_on_request() {
        let shown = |logs| {
            let mut out = Vec::new();
            let mut output = Output::new(OutputFormat::Table, logs, &mut out, Vec::new());
            output.print_log("a", r#"{"level":"INFO","message":"ready"}"#, Severity::Info);
            output.print_log("b", "listening on http://127.0.0.1:1", Severity::Info);
            output.print_log("c", r#"{"level":"WARN","message":"lost","peer":"a\u001b"}"#, Severity::Other);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(shown(Logs::Warnings), "c | WARN lost, peer: a\u{fffd}\n");
        assert!(shown(Logs::All).starts_with("a | INFO ready\nb | listening on"));
    }
}

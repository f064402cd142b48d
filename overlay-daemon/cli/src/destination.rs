//! Where `get` and `value get` write content: to standard output, or to the file of `--output`.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use overlay_process::stderr;
use overlay_process::terminal::escape;

use super::error::CliError;
use super::output_file::{OutputFile, Readers};

/// An open destination. A file changes only in [`Self::finish`].
pub(super) struct Destination {
    /// `None` for standard output.
    path: Option<PathBuf>,
    sink: Sink,
}

enum Sink {
    /// A pipe, a device, or whatever else standard output is.
    Stream(File),
    Terminal(File, TerminalText),
    File(OutputFile),
}

/// The file that `--output` names. `None` for standard output. `for_folder` is the advice if it names a folder.
pub(super) fn output_path<'a>(output: Option<&'a Path>, for_folder: &str) -> Result<Option<&'a Path>, CliError> {
    let Some(path) = output.filter(|path| path.as_os_str() != "-") else { return Ok(None) };
    if path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
        return Err(CliError::Usage(format!("--output names a file: {for_folder}")));
    }
    // Other commands take a format after -o.
    if path.as_os_str() == "json" {
        stderr::print_line("note: here --output names a file, so the content is written to ./json");
    }
    Ok(Some(path))
}

impl Destination {
    /// Opens a file, or else standard output.
    pub(super) fn open(path: Option<&Path>) -> Result<Self, CliError> {
        Self::open_for(path, Readers::Default)
    }

    /// Like [`Self::open`], and says who may read a new file.
    pub(super) fn open_for(path: Option<&Path>, readers: Readers) -> Result<Self, CliError> {
        let sink = match path {
            // Not through `Stdout`, which writes line by line.
            None => io::stdout().as_fd().try_clone_to_owned().map(|stdout| Sink::of_stream(stdout.into())),
            Some(path) if is_special(path) => File::create(path).map(Sink::of_stream),
            Some(path) => OutputFile::create(path, readers).map(Sink::File),
        };
        Ok(Self { sink: sink.map_err(|error| cannot_write(path, error))?, path: path.map(Path::to_owned) })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        let written = match &mut self.sink {
            Sink::Stream(stream) => stream.write_all(bytes),
            Sink::Terminal(terminal, text) => terminal.write_all(text.push(bytes)?.as_bytes()),
            Sink::File(output) => output.file().write_all(bytes),
        };
        written.map_err(|error| cannot_write(self.path.as_deref(), error))
    }

    pub(super) fn finish(self) -> Result<(), CliError> {
        let finished = match self.sink {
            Sink::Stream(_) => Ok(()),
            Sink::Terminal(mut terminal, text) => terminal.write_all(text.finish()?.as_bytes()),
            Sink::File(output) => output.finish(),
        };
        finished.map_err(|error| cannot_write(self.path.as_deref(), error))
    }
}

impl Sink {
    fn of_stream(stream: File) -> Self {
        if stream.is_terminal() { Self::Terminal(stream, TerminalText::default()) } else { Self::Stream(stream) }
    }
}

/// Whether something is there that must not be replaced, such as a device or a pipe.
fn is_special(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| !metadata.is_file())
}

/// The error for a file, or else for standard output.
pub(super) fn cannot_write(path: Option<&Path>, error: io::Error) -> CliError {
    match path {
        Some(path) => CliError::Failed(format!("cannot write {}: {error}", path.display())),
        None => CliError::output(error),
    }
}

/// Escapes text that arrives in pieces, and refuses anything else.
#[derive(Default)]
struct TerminalText {
    /// The end of the last piece, if the next one decides what it means: part of a character, or a CR.
    pending: Vec<u8>,
    ends_with_newline: bool,
}

impl TerminalText {
    /// Returns what can be shown so far.
    fn push(&mut self, bytes: &[u8]) -> Result<String, CliError> {
        self.pending.extend_from_slice(bytes);
        let whole = match str::from_utf8(&self.pending) {
            Ok(text) => text.strip_suffix('\r').unwrap_or(text).len(),
            Err(error) if error.error_len().is_none() => error.valid_up_to(),
            Err(_) => return Err(no_text()),
        };
        let rest = self.pending.split_off(whole);
        let piece = std::mem::replace(&mut self.pending, rest);
        if let Some(last) = piece.last() {
            self.ends_with_newline = *last == b'\n';
        }
        show(&piece)
    }

    /// Returns the rest. It ends the line, so that the prompt has its own.
    fn finish(self) -> Result<String, CliError> {
        let is_line_ended = self.ends_with_newline && self.pending.is_empty();
        Ok(show(&self.pending)? + if is_line_ended { "" } else { "\n" })
    }
}

fn show(bytes: &[u8]) -> Result<String, CliError> {
    let text = str::from_utf8(bytes).map_err(|_| no_text())?;
    if text.contains(|character: char| character.is_control() && !character.is_ascii_whitespace()) {
        return Err(no_text());
    }
    Ok(escape(text).into_owned())
}

fn no_text() -> CliError {
    CliError::Failed("it is no text, and would garble the terminal: use --output FILE".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(content: &[u8], piece_bytes: usize) -> Result<String, CliError> {
        let mut text = TerminalText::default();
        let mut shown = String::new();
        for piece in content.chunks(piece_bytes) {
            shown += &text.push(piece)?;
        }
        Ok(shown + &text.finish()?)
    }

    #[test]
    fn a_terminal_shows_the_same_wherever_the_pieces_end() {
        for (content, expected) in [
            ("grüße\r\n".as_bytes(), Some("grüße\r\n")),
            ("a\rb\u{202e}c\r".as_bytes(), Some("a\\u000db\\u202ec\\u000d\n")),
            ("\u{9b}2J".as_bytes(), None),
            (b"\x9b2J", None),
            (b"a\xc3", None),
        ] {
            for piece_bytes in [1, 2, 64] {
                assert_eq!(shown(content, piece_bytes).ok().as_deref(), expected, "{content:?}");
            }
        }
    }
}

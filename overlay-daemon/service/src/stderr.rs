//! Standard error, for logs and for messages to the user of a command. Both quote files, names and peers, so all text is
//! [escaped](escape).

use std::fmt::Display;
use std::io::{self, Write};

use crate::terminal::escape;

/// Standard error for a logger, which writes whole lines.
#[derive(Clone, Copy, Debug)]
pub struct Escaped;

impl Write for Escaped {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        io::stderr().write_all(escape(&String::from_utf8_lossy(line)).as_bytes()).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Writes one line, and ignores a closed standard error. `eprintln!` would panic, and so replace the command's exit code.
pub fn print_line(line: impl Display) {
    let _closed = Escaped.write_all(format!("{line}\n").as_bytes());
}

//! Standard output of commands that print a result and end.

use std::io::{self, IsTerminal, Write};

use crate::terminal::escape;

/// Writes the whole output of a command. A reader that leaves before it has everything, such as `head`, is no error:
/// the exit code is about what the command found. A terminal gets the text [escaped](escape), and a pipe or file exactly.
///
/// # Errors
/// The output cannot be written for another reason, such as a full disk.
pub fn write_text(output: &mut impl Write, text: &str) -> io::Result<()> {
    let text = if io::stdout().is_terminal() { escape(text) } else { text.into() };
    match output.write_all(text.as_bytes()).and_then(|()| output.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
        _ => Ok(()),
    }
}

//! Tables for a terminal.

use std::io::Write;

use tabwriter::TabWriter;

/// Returns a line for each row, with `gap` spaces between the columns. Cells must not contain tabs or line breaks.
pub fn align<R: AsRef<[String]>>(rows: impl IntoIterator<Item = R>, gap: usize) -> Vec<String> {
    let mut writer = TabWriter::new(Vec::new()).minwidth(0).padding(gap);
    let written = rows.into_iter().try_for_each(|row| writeln!(writer, "{}", row.as_ref().join("\t")));
    let bytes = written.ok().and_then(|()| writer.into_inner().ok()).unwrap_or_default();
    String::from_utf8_lossy(&bytes).lines().map(|line| line.trim_end().to_owned()).collect()
}

//! Reads figures from tables in Markdown.

use anyhow::{Context as _, Result, bail};

/// The number with which a cell begins.
pub(crate) struct Figure<'a> {
    /// As the table spells it.
    pub(crate) text: &'a str,
    pub(crate) value: f64,
}

/// The figure in `column` of the one row whose first cells are `keys`.
pub(crate) fn figure<'a>(text: &'a str, keys: &[&str], column: &str) -> Result<Figure<'a>> {
    let mut index = None;
    let mut found = Vec::new();
    for line in text.lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        match index {
            _ if !line.starts_with('|') => index = None,
            None => index = cells.iter().position(|cell| *cell == column),
            Some(index) if cells[1..].starts_with(keys) => found.extend(cells.get(index).copied()),
            Some(_) => {}
        }
    }
    let [cell] = found[..] else { bail!("expected one row {keys:?} with a column {column:?}, found {}", found.len()) };
    let text = cell.split(' ').next().unwrap_or_default().trim_end_matches(',');
    let value = text.replace(',', "").parse().ok().filter(|value: &f64| value.is_finite() && *value >= 0.0);
    Ok(Figure {
        text,
        value: value.with_context(|| format!("{column:?} of {keys:?} is negative or no number: {cell}"))?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLES: &str = "\
| who | when | ms | rate |
| --- | --- | --- | --- |
| a | now | 4.5, 7.0 | 2,172 (9–9,999) |
| a | later | NaN | 135, and 2 % lost |

| who | when | bytes |
| --- | --- | --- |
| a | now | 1 |
| a | now | 2 |";

    #[test]
    fn a_figure_is_the_first_number_of_its_cell() {
        let read = |when, column| figure(TABLES, &["a", when], column).map(|it| (it.text, it.value)).unwrap();
        assert_eq!(read("now", "ms"), ("4.5", 4.5));
        assert_eq!(read("now", "rate"), ("2,172", 2_172.0));
        assert_eq!(read("later", "rate"), ("135", 135.0));
    }

    #[test]
    fn a_missing_ambiguous_or_invalid_figure_is_an_error() {
        for (when, column) in [("never", "ms"), ("now", "s"), ("now", "bytes"), ("later", "ms")] {
            assert!(figure(TABLES, &["a", when], column).is_err(), "{when}, {column}");
        }
    }
}

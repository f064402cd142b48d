//! Explains syntax errors whose cause an editor doesn't show.

use std::collections::BTreeSet;

use toml::de::DeTable;

/// Rewrites the messages of those `errors` in `text` that an invisible character has caused. Each has its line, from 1.
pub(super) fn name_invisible_characters<'a>(text: &str, errors: impl Iterator<Item = (usize, &'a mut String)>) {
    // Strings and comments may have such spaces. One is the cause if its line is valid without it.
    let cleaned = text.replace(is_unusual_space, " ");
    let line_ends: Vec<usize> = cleaned.match_indices('\n').map(|(at, _)| at).collect();
    let line_of = |error: &toml::de::Error| error.span().map(|at| 1 + line_ends.partition_point(|end| *end < at.start));
    let still_broken: BTreeSet<usize> = DeTable::parse_recoverable(&cleaned).1.iter().filter_map(line_of).collect();
    let lines: Vec<&str> = text.lines().collect();
    for (number, message) in errors {
        let Some(line) = lines.get(number - 1) else { continue };
        if line.contains('\r') {
            *message = "ends with a carriage return (CR) alone: save the file with LF or CRLF line ends".to_owned();
        } else if let Some((index, space)) = line.chars().enumerate().find(|(_, c)| is_unusual_space(*c))
            && !still_broken.contains(&number)
        {
            let name = if matches!(space, '\u{a0}' | '\u{2007}' | '\u{202f}') { "a no-break" } else { "an unusual" };
            let code = u32::from(space);
            let column = index + 1;
            *message = format!("has {name} space (U+{code:04X}) in column {column}: replace it with a plain space");
        }
    }
}

/// TOML's only spaces are U+0020 and the tab.
fn is_unusual_space(character: char) -> bool {
    character.is_whitespace() && !character.is_ascii() || matches!(character, '\u{200b}' | '\u{2060}' | '\u{feff}')
}

#[cfg(test)]
mod tests {
    use crate::config::parse_peers;

    #[test]
    fn an_invisible_cause_is_named() {
        for (text, expected) in [
            ("name\u{a0}= \"a\"", "line 1: has a no-break space (U+00A0) in column 5"),
            ("name = \"a\"\r\n\u{a0}\u{a0}\r\n", "line 2: has a no-break space (U+00A0) in column 1"),
            ("name = \"a\"\u{202f}\n", "line 1: has a no-break space (U+202F) in column 11"),
            ("\u{200b}name = \"a\"", "line 1: has an unusual space (U+200B) in column 1"),
            ("# peers\rname = \"a\"\r", "line 1: ends with a carriage return (CR) alone"),
            ("name = \"a\"\r", "line 1: ends with a carriage return (CR) alone"),
            ("name = a # not\u{a0}the cause", "line 1: string values must be quoted"),
            ("name = \"a\"\n\"b\\n\" = 1", r"line 2: b\n: "),
        ] {
            let errors = parse_peers(text).unwrap_err();
            assert!(errors.len() == 1 && errors[0].to_string().starts_with(expected), "{text:?}: {errors:?}");
        }
        assert!(parse_peers("name = \"a\" # valid\u{a0}here\r\n").is_ok());
    }
}

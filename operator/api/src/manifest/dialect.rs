//! Rewrites the syntax that kubectl accepts and YAML 1.2 forbids: `"a"#comment`, `"it\'s"`, `{*alias: a}`, and tabs that
//! indent lines between brackets. Meaning and line numbers stay the same.

use serde_saphyr::granit_parser::{self, ErrorKind, Parser, ScanError, StrInput};

/// The library's parser. Comments are skipped, so there is no limit to them.
pub(super) fn events(text: &str) -> Parser<'_, StrInput<'_>> {
    Parser::new_from_str_with_options(text, granit_parser::options! { emit_comments: false })
}

/// The document without these forms, or None if its first error is another. Only the parser can tell them from text
/// that looks alike, so each takes one pass. `budget` is the bytes that all passes may still read.
pub(super) fn standardize(text: &str, budget: &mut usize) -> Option<String> {
    let mut rewritten: Option<String> = None;
    loop {
        let text = rewritten.as_deref().unwrap_or(text);
        *budget = budget.checked_sub(text.len())?;
        match first_error(text).and_then(|error| rewrite(text, &error)).filter(|next| next != text) {
            Some(next) => rewritten = Some(next),
            None => return rewritten,
        }
    }
}

fn first_error(text: &str) -> Option<ScanError> {
    events(text).find_map(Result::err)
}

fn rewrite(text: &str, error: &ScanError) -> Option<String> {
    let (before, after) = text.split_at_checked(error.marker().byte_offset()?)?;
    match error.kind() {
        ErrorKind::CommentNotSeparated if after.starts_with('#') => Some(format!("{before} {after}")),
        ErrorKind::UnknownAnchor => {
            let alias = after.split_whitespace().next()?.strip_suffix(':')?;
            Some(format!("{before}{alias} {}", after.strip_prefix(alias)?))
        }
        ErrorKind::UnknownQuotedScalarEscape => {
            Some(before.to_owned() + &unescape_apostrophes(after.strip_prefix('"')?))
        }
        ErrorKind::TabInBlockIndentation | ErrorKind::TabInPlainScalar => indent_with_spaces(text, before),
        _ => None,
    }
}

/// Takes what follows an opening double quote, and returns it with that quote.
fn unescape_apostrophes(rest: &str) -> String {
    let mut out = String::from('"');
    let mut chars = rest.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some('\'') => out.push('\''),
                escaped => out.extend([c].into_iter().chain(escaped)),
            },
            _ => out.push(c),
        }
        if c == '"' {
            break;
        }
    }
    out + chars.as_str()
}

/// Rewrites the next run of lines that are indented with tabs, if it begins between brackets.
fn indent_with_spaces(text: &str, before_error: &str) -> Option<String> {
    let has_tab = |line: &&str| line.trim_start_matches(' ').starts_with('\t');
    let line_start = before_error.rfind('\n').map_or(0, |at| at + 1);
    let mut lines = text[line_start..].split_inclusive('\n').peekable();
    let mut out = text[..line_start].to_owned();
    out.extend(std::iter::from_fn(|| lines.next_if(|line| !has_tab(line))));
    if !matches!(first_error(&out)?.kind(), ErrorKind::UnclosedFlowCollection { .. }) {
        return None;
    }
    while let Some(line) = lines.next_if(has_tab) {
        let content = line.trim_start_matches([' ', '\t']);
        out.extend([&line[..line.len() - content.len()].replace('\t', "        "), content]);
    }
    out.extend(lines);
    Some(out)
}

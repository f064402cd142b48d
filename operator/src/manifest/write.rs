//! Writes YAML that kubectl reads back unchanged. The library's writer follows YAML 1.2, and kubectl doesn't, so text
//! is in double quotes unless it is known to be safe without.

use serde_json::Value;

use super::scalar::Scalar;

/// A key of more than 1,024 characters needs a `?` before it.
const MAX_SIMPLE_KEY: usize = 1_000;

/// The objects as a stream of YAML documents.
#[must_use]
pub fn to_yaml<'a>(objects: impl IntoIterator<Item = &'a Value>) -> String {
    let mut out = String::new();
    for object in objects {
        if !out.is_empty() {
            out.push_str("---\n");
        }
        write(&mut out, object, 0);
    }
    out
}

/// Continues the current line with `value`. Its further lines are indented by `indent`.
fn write(out: &mut String, value: &Value, indent: usize) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (index, (key, field)) in fields.iter().enumerate() {
                pad(out, if index == 0 { 0 } else { indent });
                write_field(out, key, field, indent);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                pad(out, if index == 0 { 0 } else { indent });
                out.push_str("- ");
                write(out, item, indent + 2);
            }
        }
        Value::String(text) if indent > 0 && fits_block(text) => {
            out.push_str(if text.ends_with('\n') { "|\n" } else { "|-\n" });
            for line in text.lines() {
                pad(out, if line.is_empty() { 0 } else { indent });
                out.extend([line, "\n"]);
            }
        }
        Value::String(text) => out.extend([&inline(text), "\n"]),
        other => out.extend([&other.to_string(), "\n"]),
    }
}

fn write_field(out: &mut String, key: &str, value: &Value, indent: usize) {
    let key = inline(key);
    if key.len() > MAX_SIMPLE_KEY {
        out.extend(["? ", &key, "\n"]);
        pad(out, indent);
        out.push_str(": ");
        return write(out, value, indent + 2);
    }
    out.push_str(&key);
    let below = match value {
        Value::Object(fields) if !fields.is_empty() => Some(indent + 2),
        Value::Array(items) if !items.is_empty() => Some(indent),
        _ => None,
    };
    out.push_str(if below.is_some() { ":\n" } else { ": " });
    pad(out, below.unwrap_or(0));
    write(out, value, below.unwrap_or(indent + 2));
}

fn pad(out: &mut String, spaces: usize) {
    out.extend(std::iter::repeat_n(' ', spaces));
}

/// The text on one line.
fn inline(text: &str) -> String {
    if fits_plain(text) {
        return text.to_owned();
    }
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            _ if is_printable(c) => quoted.push(c),
            _ => quoted.push_str(&format!("\\u{:04X}", u32::from(c))),
        }
    }
    quoted + "\""
}

/// Words, paths, options such as `--key`, and quantities such as `32Mi`.
fn fits_plain(text: &str) -> bool {
    let is_word = |text: &str| text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/');
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let is_quantity = !unit.is_empty() && unit.bytes().all(|byte| byte.is_ascii_alphabetic());
    (is_word(text.strip_prefix("--").unwrap_or(text)) || is_quantity)
        && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
        && !(text.contains(": ") || text.contains(" #") || text.ends_with([':', ' ']))
        && matches!(Scalar::plain(text), Scalar::Text(_))
}

/// A reader takes the indentation of a block from its first line, and drops empty lines at its end.
fn fits_block(text: &str) -> bool {
    text.contains('\n')
        && !text.starts_with([' ', '\t', '\n'])
        && !text.strip_suffix('\n').unwrap_or(text).ends_with([' ', '\t', '\n'])
        && text.chars().all(|c| is_printable(c) || matches!(c, '\n' | '\t'))
}

/// kubectl refuses the other characters, or takes them for line ends.
fn is_printable(c: char) -> bool {
    !c.is_control() && !matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

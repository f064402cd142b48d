//! Parsers for the values of options. An error says what the value must be.

use std::time::Duration;

use overlay_client::{ObjectName, Topic};
use overlay_formats::time::parse_duration;
use overlay_formats::value_json::key;

pub(super) fn one_key(text: &str) -> Result<Topic, String> {
    if text.ends_with('*') {
        return Err("must be one key, and no prefix. To have many files in one key, sync their folder to it".to_owned());
    }
    key(text)
}

pub(super) fn content_name(text: &str) -> Result<ObjectName, &'static str> {
    text.parse().map_err(|_| "must be the whole name that 'value sync' prints: 'b3:' and 64 hexadecimal digits")
}

/// An unset variable must not turn a check into one that accepts everything.
pub(super) fn script(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("must not be empty") } else { Ok(text.to_owned()) }
}

pub(super) fn follower_name(text: &str) -> Result<String, &'static str> {
    let is_valid = (1..=253).contains(&text.len()) && !text.contains(|it: char| it.is_control() || "/*".contains(it));
    is_valid
        .then(|| overlay_files::follower_name(text))
        .ok_or("must have 1 to 253 bytes, without '/', '*' and control characters")
}

pub(super) fn report_ttl(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_secs(3)..=Duration::from_secs(3_600);
    parse_duration(text).ok().filter(|ttl| allowed.contains(ttl)).ok_or("must be 3s to 1h")
}

/// Reads a mode as chmod does. The follower must be able to read its own files.
pub(super) fn mode(text: &str) -> Result<u32, &'static str> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| (0o400..=0o777).contains(mode));
    mode.ok_or("must be an octal number from 400 to 777, such as 640")
}

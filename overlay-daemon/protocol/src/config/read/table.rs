//! Reads typed values from a TOML table, and collects everything that is wrong with them.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use toml::de::{DeTable, DeValue};

use super::syntax::name_invisible_characters;

/// Fields that had a meaning once.
pub(super) const IGNORED: [&str; 1] = ["gossip.max_hops"];

/// An error in a configuration file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    /// The line, from 1. A missing field has the line of its table, and a missing table the first line.
    pub line: usize,
    /// The field with its table, as in `overlay.listen`. Empty if the text is not TOML.
    pub field: String,
    /// What is wrong, and what is valid.
    pub message: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: ", self.line)?;
        if !self.field.is_empty() {
            // A quoted key may have any character.
            write!(f, "{}: ", self.field.escape_debug())?;
        }
        f.write_str(&self.message)
    }
}

/// The errors that were found in a file.
pub(super) struct Errors<'t> {
    text: &'t str,
    /// Lines that are not TOML. Other errors on these lines are ignored, since they follow from that.
    broken: Vec<usize>,
    found: Vec<ConfigError>,
}

impl<'t> Errors<'t> {
    /// Parses `text`, as far as it is TOML.
    pub(super) fn parse(text: &'t str) -> (Self, DeTable<'t>) {
        let (table, syntax) = DeTable::parse_recoverable(text);
        let mut errors = Self { text, broken: Vec::new(), found: Vec::new() };
        for error in syntax {
            let line = errors.line(error.span().map_or(0, |span| span.start));
            errors.broken.push(line);
            // One mistake may cause several errors. The first is the useful one.
            if errors.found.last().is_none_or(|last: &ConfigError| last.line != line) {
                let message = error.message().replace('\n', ", ");
                errors.found.push(ConfigError { line, field: String::new(), message });
            }
        }
        if !errors.found.is_empty() {
            name_invisible_characters(text, errors.found.iter_mut().map(|error| (error.line, &mut error.message)));
        }
        (errors, table.into_inner())
    }

    fn line(&self, offset: usize) -> usize {
        let before = self.text.as_bytes().get(..offset).unwrap_or(self.text.as_bytes());
        before.iter().filter(|b| **b == b'\n').count() + 1
    }

    /// Adds an error.
    pub(super) fn push(&mut self, line: usize, field: impl Into<String>, message: impl Into<String>) {
        if !self.broken.contains(&line) {
            self.found.push(ConfigError { line, field: field.into(), message: message.into() });
        }
    }

    /// Adds an error for a missing field, unless it may be on a line that is not TOML.
    fn missing(&mut self, line: usize, field: String) {
        if self.broken.is_empty() {
            self.push(line, field, "is required");
        }
    }

    /// The fields in `table` that are ignored.
    pub(super) fn ignored(&self, table: &DeTable<'_>) -> Vec<ConfigError> {
        let mut found = Vec::new();
        for name in IGNORED {
            let (section, key) = name.split_once('.').unwrap_or_default();
            let Some(DeValue::Table(entries)) = table.get(section).map(|value| value.get_ref()) else { continue };
            if let Some((key, _)) = entries.get_key_value(key) {
                let line = self.line(key.span().start);
                let message = "has no effect any more: remove it".to_owned();
                found.push(ConfigError { line, field: name.to_owned(), message });
            }
        }
        found
    }

    /// Returns `value`, or every error by line.
    pub(super) fn finish<T>(mut self, value: Option<T>) -> Result<T, Vec<ConfigError>> {
        match value {
            Some(value) if self.found.is_empty() => Ok(value),
            _ => {
                self.found.sort_by_key(|error| error.line);
                Err(self.found)
            }
        }
    }
}

/// A value and its line.
type Found<'a, 'i> = (usize, &'a DeValue<'i>);

/// A table of the file. Getters return the default for a missing value. For an invalid one they add an error and
/// return None.
pub(super) struct TomlTable<'a, 'i> {
    path: String,
    line: usize,
    entries: Option<&'a DeTable<'i>>,
    known: Vec<&'static str>,
}

impl<'a, 'i> TomlTable<'a, 'i> {
    /// The whole file.
    pub(super) fn root(entries: &'a DeTable<'i>) -> Self {
        Self { path: String::new(), line: 1, entries: Some(entries), known: Vec::new() }
    }

    /// The table `key`, or an empty one.
    pub(super) fn table(&mut self, key: &'static str, errors: &mut Errors<'_>) -> TomlTable<'a, 'i> {
        let path = self.field(key);
        let (line, entries) = match self.value(key, errors) {
            None => (1, None),
            Some((line, DeValue::Table(entries))) => (line, Some(entries)),
            Some((line, other)) => {
                errors.push(line, path.clone(), wrong_type("a table", other));
                (line, None)
            }
        };
        TomlTable { path, line, entries, known: Vec::new() }
    }

    /// The array of tables `key`, with at most `most` entries.
    pub(super) fn tables(&mut self, key: &'static str, most: usize, errors: &mut Errors<'_>) -> Vec<TomlTable<'a, 'i>> {
        let mut tables = Vec::new();
        let Some((line, items)) = self.array(key, 0..=most, errors) else { return tables };
        for (index, item) in items.iter().enumerate() {
            let path = format!("{}[{index}]", self.field(key));
            let at = errors.line(item.span().start).max(line);
            match item.get_ref() {
                DeValue::Table(entries) => {
                    tables.push(TomlTable { path, line: at, entries: Some(entries), known: Vec::new() });
                }
                other => errors.push(at, path, wrong_type("a table", other)),
            }
        }
        tables
    }

    /// The full name of `key`.
    pub(super) fn field(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }
    }

    /// The line of `key`, or of its table if it is missing.
    pub(super) fn line_of(&self, key: &str, errors: &Errors<'_>) -> usize {
        let entry = self.entries.and_then(|entries| entries.get_key_value(key));
        entry.map_or(self.line, |(name, _)| errors.line(name.span().start))
    }

    /// Adds an error at `key`.
    pub(super) fn error(&self, key: &str, message: impl Into<String>, errors: &mut Errors<'_>) {
        errors.push(self.line_of(key, errors), self.field(key), message);
    }

    /// Reports a field that belongs elsewhere, if this table has it.
    pub(super) fn refuse(&mut self, key: &'static str, message: &str, errors: &mut Errors<'_>) {
        if self.contains(key) {
            self.known.push(key);
            self.error(key, message, errors);
        }
    }

    fn contains(&self, key: &str) -> bool {
        self.entries.is_some_and(|entries| entries.contains_key(key))
    }

    fn value(&mut self, key: &'static str, errors: &Errors<'_>) -> Option<Found<'a, 'i>> {
        self.known.push(key);
        let value = self.entries?.get(key)?;
        Some((self.line_of(key, errors), value.get_ref()))
    }

    /// An integer in `range`.
    pub(super) fn integer<N>(
        &mut self,
        key: &'static str,
        range: RangeInclusive<N>,
        default: N,
        errors: &mut Errors<'_>,
    ) -> Option<N>
    where
        N: TryFrom<i128> + PartialOrd + fmt::Display,
    {
        let Some((line, value)) = self.value(key, errors) else { return Some(default) };
        integer(value, &range).map_err(|message| errors.push(line, self.field(key), message)).ok()
    }

    /// An integer in `range`, or `Some(None)` if it is missing.
    pub(super) fn optional_integer(
        &mut self,
        key: &'static str,
        range: RangeInclusive<u64>,
        errors: &mut Errors<'_>,
    ) -> Option<Option<u64>> {
        let is_present = self.contains(key);
        self.integer(key, range, 0, errors).map(|value| is_present.then_some(value))
    }

    /// `true` or `false`.
    pub(super) fn boolean(&mut self, key: &'static str, default: bool, errors: &mut Errors<'_>) -> Option<bool> {
        match self.value(key, errors) {
            None => Some(default),
            Some((_, DeValue::Boolean(value))) => Some(*value),
            Some((line, other)) => {
                errors.push(line, self.field(key), wrong_type("true or false", other));
                None
            }
        }
    }

    /// One of the words in `choices`.
    pub(super) fn choice<T: Copy>(
        &mut self,
        key: &'static str,
        choices: &[(&str, T)],
        default: T,
        errors: &mut Errors<'_>,
    ) -> Option<T> {
        let (line, value) = match self.value(key, errors) {
            None => return Some(default),
            Some(found) => found,
        };
        let words = choices.iter().map(|(word, _)| *word).collect::<Vec<_>>();
        let message = match value {
            DeValue::String(text) => match choices.iter().find(|(word, _)| word == text) {
                Some((_, choice)) => return Some(*choice),
                None => format!("must be {}, is {text:?}", words.join(" or ")),
            },
            other => wrong_type(&words.join(" or "), other),
        };
        errors.push(line, self.field(key), message);
        None
    }

    /// A string that is parsed as `T`. It is required if there is no default.
    pub(super) fn parsed<T: FromStr>(
        &mut self,
        key: &'static str,
        shape: &str,
        default: Option<T>,
        errors: &mut Errors<'_>,
    ) -> Option<T> {
        let Some((line, value)) = self.value(key, errors) else {
            if default.is_none() {
                errors.missing(self.line, self.field(key));
            }
            return default;
        };
        parse(value, shape).map_err(|message| errors.push(line, self.field(key), message)).ok()
    }

    /// A string that is parsed as `T`, or `Some(None)` if it is missing.
    pub(super) fn optional<T: FromStr>(
        &mut self,
        key: &'static str,
        shape: &str,
        errors: &mut Errors<'_>,
    ) -> Option<Option<T>> {
        let Some((line, value)) = self.value(key, errors) else { return Some(None) };
        parse(value, shape).map(Some).map_err(|message| errors.push(line, self.field(key), message)).ok()
    }

    fn array(
        &mut self,
        key: &'static str,
        count: RangeInclusive<usize>,
        errors: &mut Errors<'_>,
    ) -> Option<(usize, &'a toml::de::DeArray<'i>)> {
        let (line, value) = self.value(key, errors)?;
        let message = match value {
            DeValue::Array(items) if count.contains(&items.len()) => return Some((line, items)),
            DeValue::Array(items) => {
                format!("must have {} to {} entries, has {}", count.start(), count.end(), items.len())
            }
            other => wrong_type("a list", other),
        };
        errors.push(line, self.field(key), message);
        None
    }

    /// A list without duplicates, whose members are parsed by `read`.
    pub(super) fn list<T: PartialEq>(
        &mut self,
        key: &'static str,
        count: RangeInclusive<usize>,
        default: Vec<T>,
        read: impl Fn(&DeValue<'i>) -> Result<T, String>,
        errors: &mut Errors<'_>,
    ) -> Option<Vec<T>> {
        if !self.contains(key) {
            self.known.push(key);
            return Some(default);
        }
        let (_, items) = self.array(key, count, errors)?;
        let mut list = Vec::with_capacity(items.len());
        for (index, item) in items.iter().enumerate() {
            let problem = match read(item.get_ref()) {
                Ok(value) if !list.contains(&value) => {
                    list.push(value);
                    continue;
                }
                Ok(_) => "is listed twice".to_owned(),
                Err(message) => message,
            };
            let line = errors.line(item.span().start);
            errors.push(line, format!("{}[{index}]", self.field(key)), problem);
        }
        (list.len() == items.len()).then_some(list)
    }

    /// As [`Self::list`], or `Some(None)` if it is missing.
    pub(super) fn optional_list<T: PartialEq>(
        &mut self,
        key: &'static str,
        count: RangeInclusive<usize>,
        read: impl Fn(&DeValue<'i>) -> Result<T, String>,
        errors: &mut Errors<'_>,
    ) -> Option<Option<Vec<T>>> {
        let is_present = self.contains(key);
        self.list(key, count, Vec::new(), read, errors).map(|list| is_present.then_some(list))
    }

    /// Adds an error for every key that no getter was called for.
    pub(super) fn finish(self, errors: &mut Errors<'_>) {
        for (key, _) in self.entries.into_iter().flatten() {
            let name = key.get_ref().as_ref();
            if self.known.contains(&name) || IGNORED.contains(&self.field(name).as_str()) {
                continue;
            }
            let line = errors.line(key.span().start);
            let message = match nearest(name, &self.known) {
                Some(known) => format!("is not a known field; did you mean {known}?"),
                None => format!("is not a known field; known here: {}", self.known.join(", ")),
            };
            errors.push(line, self.field(name), message);
        }
    }
}

/// Parses an integer in `range`.
pub(super) fn integer<N>(value: &DeValue<'_>, range: &RangeInclusive<N>) -> Result<N, String>
where
    N: TryFrom<i128> + PartialOrd + fmt::Display,
{
    let DeValue::Integer(number) = value else { return Err(wrong_type("a whole number", value)) };
    let inside = i128::from_str_radix(number.as_str(), number.radix()).ok().and_then(|n| N::try_from(n).ok());
    match inside {
        Some(n) if range.contains(&n) => Ok(n),
        _ if range.start() == range.end() => Err(format!("must be {}, is {number}", range.start())),
        _ => Err(format!("must be {} to {}, is {number}", range.start(), range.end())),
    }
}

/// Parses a string as `T`.
pub(super) fn parse<T: FromStr>(value: &DeValue<'_>, shape: &str) -> Result<T, String> {
    match value {
        DeValue::String(text) => text.parse().map_err(|_| format!("must be {shape}, is {text:?}")),
        other => Err(wrong_type(&format!("a string: {shape}"), other)),
    }
}

fn wrong_type(want: &str, value: &DeValue<'_>) -> String {
    let article = if matches!(value, DeValue::Integer(_) | DeValue::Array(_)) { "an" } else { "a" };
    format!("must be {want}, is {article} {}", value.type_str())
}

/// The known name that is most similar to `name`, if it is a likely misspelling.
fn nearest<'k>(name: &str, known: &[&'k str]) -> Option<&'k str> {
    let close = |known_name: &str| (known_name.len() / 3).max(1);
    let ranked = known.iter().map(|known_name| (distance(name, known_name), *known_name));
    ranked.filter(|(far, known_name)| *far <= close(known_name)).min().map(|(_, known_name)| known_name)
}

/// The Levenshtein distance.
fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    // Longer names are not misspellings. This bounds the time.
    for (i, from) in a.chars().take(128).enumerate() {
        let mut diagonal = i;
        let mut left = i + 1;
        for (cell, to) in row.iter_mut().skip(1).zip(&b) {
            let replaced = diagonal + usize::from(from != *to);
            diagonal = *cell;
            left = replaced.min(*cell + 1).min(left + 1);
            *cell = left;
        }
        if let Some(first) = row.first_mut() {
            *first = i + 1;
        }
    }
    row.last().copied().unwrap_or(usize::MAX)
}

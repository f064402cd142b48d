//! Errors in manifests, and where they are.

use std::fmt;

/// One error in a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestError {
    /// The file name, or `standard input`.
    pub source: String,
    /// The number of the document in the file, from 1. 0 if the error concerns the whole file.
    pub document: usize,
    /// The line in the file, from 1, if it is known.
    pub line: Option<usize>,
    /// The field, such as `spec.limits.inflight`. Empty if the error concerns no single field.
    pub field: String,
    /// What is wrong, and what to write instead.
    pub message: String,
}

impl ManifestError {
    /// An error that concerns a whole file.
    pub fn file(source: &str, message: impl Into<String>) -> Self {
        Self { source: source.to_owned(), document: 0, line: None, field: String::new(), message: message.into() }
    }
}

impl fmt::Display for ManifestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source)?;
        if self.document > 0 {
            write!(f, ", document {}", self.document)?;
        }
        if let Some(line) = self.line {
            write!(f, ", line {line}")?;
        }
        if !self.field.is_empty() {
            write!(f, ": {}", self.field)?;
        }
        write!(f, ": {}", self.message)
    }
}

impl std::error::Error for ManifestError {}

/// An error or a warning about the text of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Remark {
    pub(super) line: usize,
    message: String,
}

impl Remark {
    pub(super) fn new(line: usize, message: impl Into<String>) -> Self {
        Self { line, message: message.into() }
    }

    /// Adds the file, and the number of the document or 0.
    pub(super) fn locate(self, source: &str, document: usize) -> ManifestError {
        ManifestError { document, line: Some(self.line), ..ManifestError::file(source, self.message) }
    }
}

/// A field that breaks the schema or a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Violation {
    /// The field, such as `spec.limits.inflight`. Empty for the whole object.
    pub(super) field: String,
    /// What is wrong, and what to write instead.
    pub(super) message: String,
}

impl Violation {
    pub(super) fn new(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self { field: field.into(), message: message.into() }
    }
}

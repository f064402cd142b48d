//! The findings of `overlay-operator check`, and how they are printed.
//!
//! Each check begins a section of the `Report`, and adds its findings. The report is printed as text, or its findings
//! as JSON.

use std::fmt;

use serde::Serialize;

use super::request::{Known, Unknown};

const LEVEL_WIDTH: usize = 8;
const CHECK_WIDTH: usize = 13;

/// The severity of a finding. Only `Error` makes the command fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    Ok,
    /// The check was not made, for example because the user may not read what it needs.
    Skipped,
    Warning,
    Error,
}

/// One result of a check. The names of the fields appear in the JSON output.
#[derive(Debug, Serialize)]
pub(super) struct Finding {
    /// The name of the section.
    pub check: &'static str,
    pub level: Level,
    pub message: String,
    /// What the user can do about a warning or an error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

/// Findings in sections. Every warning and error has a remedy.
#[derive(Default)]
pub(super) struct Report {
    /// The section to which new findings are added.
    section: &'static str,
    findings: Vec<Finding>,
}

impl Report {
    /// Begins the section to which the next findings belong.
    pub(super) fn section(&mut self, name: &'static str) -> &mut Self {
        self.section = name;
        self
    }

    pub(super) fn ok(&mut self, message: impl AsRef<str>) {
        self.add(Level::Ok, message.as_ref(), None);
    }

    pub(super) fn skipped(&mut self, message: impl AsRef<str>) {
        self.add(Level::Skipped, message.as_ref(), None);
    }

    pub(super) fn warning(&mut self, message: impl AsRef<str>, remedy: impl AsRef<str>) {
        self.add(Level::Warning, message.as_ref(), Some(remedy.as_ref()));
    }

    pub(super) fn error(&mut self, message: impl AsRef<str>, remedy: impl AsRef<str>) {
        self.add(Level::Error, message.as_ref(), Some(remedy.as_ref()));
    }

    /// Returns the fact if it is known. Otherwise reports that `action`, such as "read the Lease", is forbidden or has
    /// failed.
    pub(super) fn value_or_finding<'a, T>(&mut self, action: &str, fact: &'a Known<T>) -> Option<&'a T> {
        match fact {
            Ok(_) => {}
            // The user's own lack of permissions says nothing about the installation, so this is no error.
            Err(Unknown::Forbidden) => self.skipped(format!("you may not {action}")),
            Err(error) => self.error(format!("cannot {action}: {error}"), "see whether kubectl can, and try again"),
        }
        fact.as_ref().ok()
    }

    pub(super) fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Whether the command exits with success. Warnings and skipped checks don't prevent that.
    pub(super) fn is_ok(&self) -> bool {
        self.count(Level::Error) == 0
    }

    fn count(&self, level: Level) -> usize {
        self.findings.iter().filter(|finding| finding.level == level).count()
    }

    fn add(&mut self, level: Level, message: &str, remedy: Option<&str>) {
        // Messages quote objects that other people can edit, and must not send control characters to the terminal.
        let plain = |text: &str| text.replace(char::is_control, " ");
        self.findings.push(Finding { check: self.section, level, message: plain(message), remedy: remedy.map(plain) });
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Finding { check, level, message, remedy } in &self.findings {
            let level = match level {
                Level::Ok => "ok",
                Level::Skipped => "skipped",
                Level::Warning => "WARNING",
                Level::Error => "ERROR",
            };
            writeln!(f, "{level:LEVEL_WIDTH$} {check:CHECK_WIDTH$} {message}")?;
            if let Some(remedy) = remedy {
                writeln!(f, "{:LEVEL_WIDTH$} {:CHECK_WIDTH$} -> {remedy}", "", "")?;
            }
        }
        let [errors, warnings, skipped] = [Level::Error, Level::Warning, Level::Skipped].map(|level| self.count(level));
        writeln!(f, "\nerrors: {errors}, warnings: {warnings}, skipped: {skipped}")
    }
}

/// Joins the first five names, and says how many more there are.
pub(super) fn short_list(names: &[String]) -> String {
    overlay_api::short_list::short_list(names, 5)
}

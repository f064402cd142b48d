//! Parses other files that kubectl reads, such as kubeconfigs. They may have secrets, so an error is only a line number.

use std::rc::Rc;

use serde_json::Value;

use super::node::Node;
use super::text;
use super::yaml::Parser;

/// A document without a schema.
pub(crate) struct UntypedDocument {
    root: Rc<Node>,
    first_line: usize,
}

impl UntypedDocument {
    /// The documents of a file, or the line of its first error.
    pub(crate) fn parse_all(bytes: &[u8]) -> Result<Vec<Self>, usize> {
        let mut warnings = Vec::new();
        let mut parser = Parser::default();
        let mut documents = Vec::new();
        let text = text::decode(bytes, &mut warnings).map_err(|error| error.line)?;
        for raw in text::split(&text) {
            let root = parser.parse(raw, &mut warnings).map_err(|error| error.line)?;
            documents.push(Self { root, first_line: raw.first_line });
        }
        Ok(documents)
    }

    pub(crate) fn to_value(&self) -> Value {
        self.root.to_value()
    }

    /// The line of a field, such as `users[0].name`, or of the nearest field that contains it.
    pub(crate) fn line_of(&self, path: &str) -> usize {
        self.root.line_of(path).unwrap_or(self.first_line)
    }
}

//! Parses a document as kubectl does. The library checks the syntax; values, merges and limits are decided here.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::Value;
use serde_saphyr::granit_parser::{self, ErrorKind, Event, ScalarStyle, ScanError, StrInput, Tag};

use super::dialect;
use super::error::Remark;
use super::node::{Child, Content, Node};
use super::scalar::Scalar;
use super::text::{RawDocument, false_space, is_false_space};

/// Levels of lists and maps. The largest CRDs have about 40.
const MAX_DEPTH: usize = 250;
/// What the aliases of all documents may stand for, in [`Node::bytes`]: two million values, or as much text.
const MAX_ALIAS_BYTES: usize = 64 << 20;
/// What may be read again to rewrite kubectl's dialect, in all documents. Beyond it, the syntax error is reported.
const MAX_REREAD_BYTES: usize = 64 << 20;

/// Parses documents. They share its limits.
#[derive(Debug)]
pub(super) struct Parser {
    alias_bytes: usize,
    reread_budget: usize,
}

impl Default for Parser {
    fn default() -> Self {
        Self { alias_bytes: 0, reread_budget: MAX_REREAD_BYTES }
    }
}

impl Parser {
    /// Parses one document. Adds its first warning of each kind to `warnings`.
    pub(super) fn parse(&mut self, raw: RawDocument<'_>, warnings: &mut Vec<Remark>) -> Result<Rc<Node>, Remark> {
        self.parse_standard(raw, warnings).or_else(|error| {
            // Some JSON is not YAML, such as a key of more than 1,024 characters.
            if let Ok(value) = serde_json::from_str(raw.text) {
                return Ok(Node::new(Content::Leaf(value)));
            }
            let text = dialect::standardize(raw.text, &mut self.reread_budget).ok_or(error)?;
            self.parse_standard(RawDocument { text: &text, first_line: raw.first_line }, warnings)
        })
    }

    fn parse_standard(&mut self, raw: RawDocument<'_>, warnings: &mut Vec<Remark>) -> Result<Rc<Node>, Remark> {
        let mut document = Document {
            raw,
            events: dialect::events(raw.text),
            anchors: BTreeMap::new(),
            alias_bytes: &mut self.alias_bytes,
            repeated_key: None,
            false_space: None,
        };
        let root = document.root()?;
        warnings.extend(document.false_space.into_iter().chain(document.repeated_key));
        Ok(root)
    }
}

/// A document that is being parsed.
struct Document<'a> {
    raw: RawDocument<'a>,
    events: granit_parser::Parser<'a, StrInput<'a>>,
    /// The finished nodes that have an anchor, by the library's number for it.
    anchors: BTreeMap<usize, Rc<Node>>,
    alias_bytes: &'a mut usize,
    repeated_key: Option<Remark>,
    false_space: Option<Remark>,
}

impl<'a> Document<'a> {
    fn root(&mut self) -> Result<Rc<Node>, Remark> {
        let mut root = None;
        loop {
            match self.next()? {
                (Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::DocumentEnd { .. }, _) => {}
                (Event::StreamEnd { .. }, _) => {
                    return Ok(root.unwrap_or_else(|| Node::new(Content::Leaf(Value::Null))));
                }
                (event, line) if root.is_none() => root = Some(self.node(event, line, 0)?),
                (_, line) => {
                    return Err(Remark::new(line, "another document begins: put a line with only --- before it"));
                }
            }
        }
    }

    /// The next event, and its line in the file.
    fn next(&mut self) -> Result<(Event<'a>, usize), Remark> {
        match self.events.next() {
            Some(Ok((event, span))) => Ok((event, self.line(span.start.line()))),
            Some(Err(error)) => Err(self.syntax_error(&error)),
            None => Err(Remark::new(self.raw.first_line, "invalid YAML: the document ends too early")),
        }
    }

    fn line(&self, in_document: usize) -> usize {
        self.raw.first_line + in_document.saturating_sub(1)
    }

    fn syntax_error(&self, error: &ScanError) -> Remark {
        let line = self.line(error.marker().line());
        if matches!(error.kind(), ErrorKind::RecursionLimitExceeded) {
            return too_deep(line);
        }
        let advice =
            if error.info().contains("anchor or alias") { ": put quotes around a text that begins with *" } else { "" };
        self.raw
            .invisible_cause(line)
            .unwrap_or_else(|| Remark::new(line, format!("invalid YAML: {}{advice}", error.info())))
    }

    /// The node that begins with `event`, inside `depth` lists and maps.
    fn node(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<Rc<Node>, Remark> {
        let (content, anchor) = match event {
            Event::Alias { anchor_id, .. } => return self.alias(anchor_id, line, depth),
            Event::Scalar { value: text, style, anchor_id, tag, .. } => {
                let value = self.scalar(&text, style, tag.as_deref(), line).and_then(Scalar::into_value);
                (Content::Leaf(value.map_err(|message| Remark::new(line, message))?), anchor_id)
            }
            _ if depth >= MAX_DEPTH => return Err(too_deep(line)),
            Event::SequenceStart { anchor_id, .. } => (self.list(depth + 1)?, anchor_id),
            Event::MappingStart { anchor_id, .. } => (self.map(depth + 1)?, anchor_id),
            _ => return Err(Remark::new(line, "invalid YAML: a value is missing")),
        };
        let node = Node::new(content);
        if anchor != 0 {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        Ok(node)
    }

    fn alias(&mut self, anchor: usize, line: usize, depth: usize) -> Result<Rc<Node>, Remark> {
        let Some(node) = self.anchors.get(&anchor) else {
            return Err(Remark::new(line, "the alias is inside the value of its own anchor: move or remove it"));
        };
        *self.alias_bytes = self.alias_bytes.saturating_add(node.bytes());
        if *self.alias_bytes > MAX_ALIAS_BYTES {
            let limit = MAX_ALIAS_BYTES >> 20;
            return Err(Remark::new(line, format!("the aliases (*name) stand for more than {limit} MiB: use fewer")));
        }
        if depth + node.depth() > MAX_DEPTH { Err(too_deep(line)) } else { Ok(Rc::clone(node)) }
    }

    fn scalar(&mut self, text: &str, style: ScalarStyle, tag: Option<&Tag>, line: usize) -> Result<Scalar, String> {
        match (tag, style) {
            (Some(tag), _) => Scalar::tagged(&tag.suffix_in_namespace("tag:yaml.org,2002:").unwrap_or_default(), text),
            (None, ScalarStyle::Plain { .. }) => {
                if self.false_space.is_none() && !text.is_ascii() {
                    self.false_space = false_space(text).map(|message| Remark::new(line, message));
                }
                Ok(Scalar::plain(text))
            }
            (None, _) => Ok(Scalar::Text(text.to_owned())),
        }
    }

    fn list(&mut self, depth: usize) -> Result<Content, Remark> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd { .. }, _) => return Ok(Content::List(items)),
                (event, line) => items.push(Child { line, node: self.node(event, line, depth)? }),
            }
        }
    }

    /// Later fields replace earlier ones, also those that `<<` merges.
    fn map(&mut self, depth: usize) -> Result<Content, Remark> {
        let mut fields = BTreeMap::new();
        let mut written = BTreeSet::new();
        loop {
            let (key, line) = match self.next()? {
                (Event::MappingEnd { .. }, _) => return Ok(Content::Map(fields)),
                (event, line) => (self.key(event, line, depth)?, line),
            };
            let (event, value_line) = self.next()?;
            let node = self.node(event, value_line, depth)?;
            let Some(key) = key else {
                merge(&mut fields, &node).ok_or_else(|| Remark::new(line, "<< needs a map, or a list of maps"))?;
                continue;
            };
            if !written.insert(key.clone()) && self.repeated_key.is_none() {
                let message = format!("the key {key} is used twice, and only its last value counts: remove one");
                self.repeated_key = Some(Remark::new(line, message));
            }
            fields.insert(key, Child { line, node });
        }
    }

    /// The key that begins with `event`. None for the merge key `<<`.
    fn key(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<Option<String>, Remark> {
        let key = match event {
            Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } if value == "<<" => return Ok(None),
            // It was meant as indentation, so the field is in the wrong map.
            Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } if value.starts_with(is_false_space) => {
                Err(false_space(&value).unwrap_or_default())
            }
            Event::Scalar { value, style, anchor_id: 0, tag, .. } => {
                self.scalar(&value, style, tag.as_deref(), line).and_then(Scalar::into_key)
            }
            other => match self.node(other, line, depth)?.content() {
                Content::Leaf(Value::String(text)) => Ok(text.clone()),
                Content::Leaf(value) => Scalar::plain(&value.to_string()).into_key(),
                _ => Err("a key is a list or a map, as in {{ name }}: render the template, or use quotes".to_owned()),
            },
        };
        key.map(Some).map_err(|message| Remark::new(line, message))
    }
}

/// Adds the fields of a map, or of a list of maps, of which the first wins. None if `from` is neither.
fn merge(fields: &mut BTreeMap<String, Child>, from: &Node) -> Option<()> {
    let mut add = |node: &Node| {
        let Content::Map(more) = node.content() else { return None };
        fields.extend(more.clone());
        Some(())
    };
    match from.content() {
        Content::List(maps) => maps.iter().rev().try_for_each(|map| add(&map.node)),
        _ => add(from),
    }
}

fn too_deep(line: usize) -> Remark {
    Remark::new(
        line,
        format!("lists and maps are nested more than {MAX_DEPTH} levels deep: look for unclosed brackets"),
    )
}

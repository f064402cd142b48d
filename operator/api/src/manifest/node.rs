//! A parsed document, whose fields know their lines. An alias shares the node of its anchor, so its size is known
//! before anything is copied.

use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::Value;

/// What a value counts for in [`Node::bytes`], besides its text.
const VALUE_BYTES: usize = size_of::<Value>();

/// A YAML value.
#[derive(Debug)]
pub(super) struct Node {
    content: Content,
    bytes: usize,
    depth: usize,
}

/// What a [`Node`] contains.
#[derive(Debug)]
pub(super) enum Content {
    /// A value whose parts have no lines of their own.
    Leaf(Value),
    List(Vec<Child>),
    Map(BTreeMap<String, Child>),
}

/// An element of a list, or the value of a field.
#[derive(Clone, Debug)]
pub(super) struct Child {
    /// The line of the element or key in the file, from 1.
    pub(super) line: usize,
    pub(super) node: Rc<Node>,
}

impl Node {
    pub(super) fn new(content: Content) -> Rc<Self> {
        let add = |(bytes, depth): (usize, usize), key: usize, child: &Child| {
            (bytes.saturating_add(key + child.node.bytes), depth.max(child.node.depth + 1))
        };
        let (bytes, depth) = match &content {
            Content::Leaf(value) => (VALUE_BYTES + value.as_str().map_or(0, str::len), 0),
            Content::List(items) => items.iter().fold((VALUE_BYTES, 1), |sum, item| add(sum, 0, item)),
            Content::Map(fields) => {
                fields.iter().fold((VALUE_BYTES, 1), |sum, (key, field)| add(sum, VALUE_BYTES + key.len(), field))
            }
        };
        Rc::new(Self { content, bytes, depth })
    }

    pub(super) fn content(&self) -> &Content {
        &self.content
    }

    /// About the memory that [`Self::to_value`] takes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The levels of lists and maps.
    pub(super) fn depth(&self) -> usize {
        self.depth
    }

    /// The node as JSON, with a copy for each alias.
    pub(super) fn to_value(&self) -> Value {
        match &self.content {
            Content::Leaf(value) => value.clone(),
            Content::List(items) => items.iter().map(|item| item.node.to_value()).collect(),
            Content::Map(fields) => fields.iter().map(|(key, field)| (key.clone(), field.node.to_value())).collect(),
        }
    }

    /// The field `key` of a map.
    pub(super) fn field(&self, key: &str) -> Option<&Child> {
        let Content::Map(fields) = &self.content else { return None };
        fields.get(key)
    }

    /// The line of a field, such as `spec.auth.tenants[0]`, or of the nearest field that contains it.
    pub(super) fn line_of(&self, path: &str) -> Option<usize> {
        let (child, rest) = match &self.content {
            Content::Leaf(_) => return None,
            Content::List(items) => {
                let (index, rest) = path.strip_prefix('[')?.split_once(']')?;
                (items.get(index.parse::<usize>().ok()?)?, rest)
            }
            // Keys can contain dots.
            Content::Map(fields) => {
                let ends = path.match_indices(['.', '[']).map(|(end, _)| end);
                ends.chain([path.len()]).find_map(|end| Some((fields.get(&path[..end])?, &path[end..])))?
            }
        };
        child.node.line_of(rest.strip_prefix('.').unwrap_or(rest)).or(Some(child.line))
    }
}

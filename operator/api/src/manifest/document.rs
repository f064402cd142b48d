//! Parses files into `OverlayNode`s, or into objects of any kind.

use serde_json::Value;

use super::error::{ManifestError, Violation};
use super::node::{Child, Content};
use super::yaml::Parser;
use super::{schema, text};
use crate::build::names::DEFAULT_NAMESPACE;
use crate::build::{self, BuildError, Layout};
use crate::resource::{API_VERSION, GROUP, InvalidSize, KIND, NullSwitch, OverlayNode, TlsSource};

/// A valid manifest.
#[derive(Clone, Debug, PartialEq)]
pub struct Manifest {
    /// The OverlayNode, with its namespace and all defaults filled in.
    pub node: OverlayNode,
    /// The number of its document in the file, from 1.
    pub document: usize,
    /// The first line of that document in the file, from 1.
    pub line: usize,
}

/// An object of any kind, which is not validated.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    /// Its file and first line, for messages.
    pub location: String,
    /// Its fields.
    pub value: Value,
}

/// Parses and validates every document of `text`. Errors call the text `source`.
///
/// # Errors
/// Returns all errors of all documents.
pub fn parse(text: &str, source: &str) -> Result<Vec<Manifest>, Vec<ManifestError>> {
    let mut reader = Reader::default();
    let manifests = reader.manifests(text.as_bytes(), source)?;
    if manifests.is_empty() { Err(reader.take_passed_over()) } else { Ok(manifests) }
}

/// Reads the files of one command, and collects warnings about them.
#[derive(Debug, Default)]
pub(super) struct Reader {
    parser: Parser,
    warnings: Vec<ManifestError>,
    passed_over: Vec<ManifestError>,
    config_maps: Vec<Object>,
}

impl Reader {
    /// The OverlayNodes in a file, or all errors of all its documents.
    pub(super) fn manifests(&mut self, bytes: &[u8], source: &str) -> Result<Vec<Manifest>, Vec<ManifestError>> {
        let mut manifests = Vec::new();
        let mut errors = Vec::new();
        let mut passed_over = Vec::new();
        let mut config_maps = Vec::new();
        self.for_each_document(bytes, source, |number, document| match document {
            Ok(root) => {
                for item in items(&root) {
                    if type_of(item).is_some_and(|(_, kind)| resembles_config_map(kind)) {
                        config_maps.push(object(item, source));
                    }
                    match validate(item, source, number) {
                        Ok(manifest) => manifests.push(manifest),
                        Err(more) if is_foreign(item) => passed_over = more,
                        Err(more) => errors.extend(more),
                    }
                }
            }
            Err(error) => errors.push(error),
        });
        self.config_maps.extend(config_maps);
        if !passed_over.is_empty() {
            self.passed_over = passed_over;
        } else if manifests.is_empty() && errors.is_empty() {
            let message = format!("there is no document; expected at least one {KIND} of {API_VERSION}");
            errors.push(ManifestError::file(source, message));
        }
        if errors.is_empty() { Ok(manifests) } else { Err(errors) }
    }

    /// Each document of a file as an object of any kind.
    pub(super) fn objects(&mut self, bytes: &[u8], source: &str) -> Vec<Result<Object, ManifestError>> {
        let mut objects = Vec::new();
        self.for_each_document(bytes, source, |_, document| objects.push(document.map(|root| object(&root, source))));
        objects
    }

    /// Why the last object of another API group is no OverlayNode.
    pub(super) fn take_passed_over(&mut self) -> Vec<ManifestError> {
        std::mem::take(&mut self.passed_over)
    }

    /// The ConfigMaps among the objects that were passed over.
    pub(super) fn take_config_maps(&mut self) -> Vec<Object> {
        std::mem::take(&mut self.config_maps)
    }

    pub(super) fn warnings(&self) -> &[ManifestError] {
        &self.warnings
    }

    /// Calls `visit` with the number and content of each document that is not null.
    fn for_each_document(
        &mut self,
        bytes: &[u8],
        source: &str,
        mut visit: impl FnMut(usize, Result<Child, ManifestError>),
    ) {
        let mut warnings = Vec::new();
        let text = match text::decode(bytes, &mut warnings) {
            Ok(text) => text,
            Err(error) => return visit(0, Err(error.locate(source, 0))),
        };
        self.warnings.extend(warnings.drain(..).map(|warning| warning.locate(source, 0)));
        for (number, raw) in (1..).zip(text::split(&text)) {
            match self.parser.parse(raw, &mut warnings) {
                Ok(node) if matches!(node.content(), Content::Leaf(Value::Null)) => {}
                Ok(node) => {
                    let root = Child { line: raw.first_line, node };
                    self.warnings.extend(null_switches(&root, source, number));
                    visit(number, Ok(root));
                }
                Err(error) => visit(number, Err(error.locate(source, number))),
            }
            self.warnings.extend(warnings.drain(..).map(|warning| warning.locate(source, number)));
        }
    }
}

/// A warning for each [`NullSwitch`] in the OverlayNodes of a document.
fn null_switches(root: &Child, source: &str, document: usize) -> Vec<ManifestError> {
    let mut warnings = Vec::new();
    for item in items(root).iter().filter(|item| type_of(item) == Some((API_VERSION, KIND))) {
        for switch in NullSwitch::in_manifest(&item.node.to_value()) {
            let field = switch.field();
            let line = item.node.line_of(&field);
            let message = format!("{}: {}", NullSwitch::PROBLEM, switch.remedy());
            warnings.push(ManifestError { document, line, field, ..ManifestError::file(source, message) });
        }
    }
    warnings
}

/// The items of a list, as `kubectl get -o yaml` prints it, or else the document itself.
fn items(root: &Child) -> &[Child] {
    let field = |key| root.node.field(key).map(|field| field.node.content());
    match (field("kind"), field("items")) {
        (Some(Content::Leaf(Value::String(kind))), Some(Content::List(items))) if kind.ends_with("List") => items,
        _ => std::slice::from_ref(root),
    }
}

fn object(root: &Child, source: &str) -> Object {
    Object { location: format!("{source}, line {}", root.line), value: root.node.to_value() }
}

/// The `apiVersion` and `kind` of an object.
fn type_of(root: &Child) -> Option<(&str, &str)> {
    let text = |key| match root.node.field(key)?.node.content() {
        Content::Leaf(Value::String(text)) => Some(text.as_str()),
        _ => None,
    };
    text("apiVersion").zip(text("kind"))
}

/// Whether it is an object such as a Deployment. One with only our group or only our kind is a mistake.
fn is_foreign(root: &Child) -> bool {
    type_of(root).is_some_and(|(version, kind)| !version.starts_with(GROUP) && kind != KIND)
}

fn resembles_config_map(kind: &str) -> bool {
    strsim::damerau_levenshtein(&kind.to_lowercase(), "configmap") <= 2
}

/// Errors are in the order of their lines.
fn validate(root: &Child, source: &str, number: usize) -> Result<Manifest, Vec<ManifestError>> {
    let locate = |violations: Vec<Violation>| {
        let with_line = violations.into_iter().map(|Violation { field, message }| {
            let line = root.node.line_of(&field).or(Some(root.line));
            ManifestError { source: source.to_owned(), document: number, line, field, message }
        });
        let mut errors: Vec<_> = with_line.collect();
        errors.sort_by_key(|error| error.line);
        errors
    };
    let object = check_kind(root.node.to_value()).map_err(|violation| locate(vec![violation]))?;
    let object = schema::validate(object).map_err(locate)?;
    let mut node: OverlayNode =
        serde_json::from_value(object).map_err(|e| locate(vec![Violation::new("", e.to_string())]))?;
    node.spec.check_sizes().map_err(|error| locate(vec![Violation::new(error.field, InvalidSize::RULE)]))?;
    check_pod_overrides(&node).map_err(|violation| locate(vec![violation]))?;
    let namespace = node.metadata.namespace.take().filter(|ns| !ns.is_empty());
    node.metadata.namespace = Some(namespace.unwrap_or_else(|| DEFAULT_NAMESPACE.to_owned()));
    Ok(Manifest { node, document: number, line: root.line })
}

/// Checks `spec.podOverrides` as the operator does: the schema can't tell what they must not change.
fn check_pod_overrides(node: &OverlayNode) -> Result<(), Violation> {
    let source = TlsSource::SelfManaged;
    let config = build::daemon_config(node, &Layout::pod(node, source));
    match build::pod_template(node, &config, "", None, source, false) {
        Err(BuildError::PodOverrides(error)) => Err(Violation::new(error.field, error.message)),
        _ => Ok(()),
    }
}

/// Checks that the document is an `OverlayNode`, and drops its status.
fn check_kind(mut value: Value) -> Result<Value, Violation> {
    let Some(object) = value.as_object_mut() else {
        let message = format!("must be an object with apiVersion: {API_VERSION} and kind: {KIND}");
        return Err(Violation::new("", message));
    };
    // Whoever forgets one of the two in another object must not be told to make that an OverlayNode.
    let text = |field| object.get(field).and_then(Value::as_str);
    match (text("apiVersion"), text("kind")) {
        (None, Some(kind)) if resembles_config_map(kind) => {
            return Err(Violation::new("apiVersion", "is required: v1"));
        }
        (Some("v1"), None) => return Err(Violation::new("kind", "is required, such as ConfigMap")),
        _ => {}
    }
    for (field, want) in [("apiVersion", API_VERSION), ("kind", KIND)] {
        let message = match object.get(field).and_then(Value::as_str) {
            Some(found) if found == want => continue,
            Some(found) if field == "apiVersion" && found.starts_with(GROUP) => {
                format!("version {found:?} does not exist, use {want}")
            }
            Some(found) => format!("must be {want}, not {found:?}: this command needs at least one {KIND}"),
            None => format!("is required: {want}"),
        };
        return Err(Violation::new(field, message));
    }
    if object.get("metadata").and_then(|m| m.get("generateName")).is_some_and(|name| !name.is_null()) {
        return Err(Violation::new("metadata.generateName", "is not supported, set metadata.name"));
    }
    object.remove("status");
    Ok(value)
}

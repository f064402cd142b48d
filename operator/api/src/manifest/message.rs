//! Turns errors of the JSON Schema validator into messages that name the field and the fix.

use jsonschema::error::{TypeKind, ValidationErrorKind as Kind};
use jsonschema::{JsonType, ValidationError};
use serde_json::{Map, Value};

use super::error::Violation;

/// A keyword of our schema: what a value must be, such as "must be a number". Messages use it instead of a type,
/// pattern or maximum.
pub(super) const EXPECTED: &str = "x-expected";

/// Adds the violations that `error` stands for to `out`.
pub(super) fn describe(error: &ValidationError<'_>, schema: &Value, out: &mut Vec<Violation>) {
    let field = field_path(error.instance_path().as_str());
    if let Kind::AdditionalProperties { unexpected } = error.kind() {
        let known = known_fields(schema, error.instance_path().as_str());
        out.extend(unexpected.iter().map(|name| {
            Violation::new(child_path(&field, name), format!("unknown field{}", suggestion(name, &known)))
        }));
        return;
    }
    if let Kind::Required { property } = error.kind() {
        out.push(Violation::new(child_path(&field, property.as_str().unwrap_or_default()), "is required"));
        return;
    }
    out.push(Violation::new(field, describe_value(error, schema)));
}

fn describe_value(error: &ValidationError<'_>, schema: &Value) -> String {
    let value = excerpt(error.instance());
    if let (Kind::Pattern { .. } | Kind::AnyOf { .. } | Kind::Type { .. } | Kind::Maximum { .. }, Some(expected)) =
        (error.kind(), expected(error, schema))
    {
        return format!("{expected}, not {value}");
    }
    match error.kind() {
        Kind::Pattern { pattern } => format!("must match {pattern}, not {value}"),
        Kind::Type { kind: TypeKind::Single(JsonType::String) }
            if error.instance().is_number() || error.instance().is_boolean() =>
        {
            format!("must be a string, not {value}: use quotes")
        }
        Kind::Type { kind: TypeKind::Single(wanted) } => format!("must be {}, not {value}", type_name(*wanted)),
        Kind::Enum { options } => format!("must be one of {}, not {value}", list(options)),
        Kind::Minimum { limit } => format!("must be at least {limit}, not {value}"),
        Kind::Maximum { limit } => format!("must be at most {limit}, not {value}"),
        Kind::MinItems { limit } => format!("must have at least {limit} {}", plural(*limit, "element")),
        Kind::MaxItems { limit } => format!("must have at most {limit} {}", plural(*limit, "element")),
        Kind::MaxProperties { limit } => format!("must have at most {limit} entries"),
        Kind::MinLength { limit } => format!("must have at least {limit} {}", plural(*limit, "character")),
        Kind::MaxLength { limit } => format!("must have at most {limit} characters"),
        Kind::UniqueItems => "must not contain the same element twice".to_owned(),
        Kind::PropertyNames { error } => format!(
            "{} is not a valid key: use letters, digits, '-', '_' and '.', optionally after a domain and '/'",
            excerpt(error.instance())
        ),
        _ => error.to_string(),
    }
}

/// The value of [`EXPECTED`] beside the keyword that failed.
fn expected<'a>(error: &ValidationError<'_>, schema: &'a Value) -> Option<&'a str> {
    let (parent, _) = error.schema_path().as_str().rsplit_once('/')?;
    schema.pointer(parent)?.get(EXPECTED)?.as_str()
}

/// Converts `/spec/auth/tenants/0` to `spec.auth.tenants[0]`.
fn field_path(pointer: &str) -> String {
    let mut path = String::new();
    for segment in segments(pointer) {
        if segment.bytes().all(|b| b.is_ascii_digit()) {
            path.push_str(&format!("[{segment}]"));
        } else {
            path = child_path(&path, &segment);
        }
    }
    path
}

fn segments(pointer: &str) -> impl Iterator<Item = String> {
    pointer.split('/').skip(1).map(|s| s.replace("~1", "/").replace("~0", "~"))
}

fn child_path(parent: &str, name: &str) -> String {
    if parent.is_empty() { name.to_owned() } else { format!("{parent}.{name}") }
}

fn known_fields(schema: &Value, pointer: &str) -> Vec<String> {
    let mut at = schema.clone();
    for segment in segments(pointer) {
        let next = at.pointer_mut("/properties").and_then(|p| p.get_mut(&segment)).map(Value::take);
        at = next.or_else(|| at.get_mut("items").map(Value::take)).unwrap_or_default();
    }
    at.get("properties").and_then(Value::as_object).map_or_else(Vec::new, |p: &Map<_, _>| p.keys().cloned().collect())
}

/// Names the most similar known field, or lists all of them if none is similar.
pub fn suggestion(name: &str, known: &[String]) -> String {
    let lower = name.to_lowercase();
    let nearest = known.iter().map(|k| (strsim::damerau_levenshtein(&lower, &k.to_lowercase()), k)).min();
    match nearest {
        Some((distance, field)) if distance <= 2.min(name.len() / 3 + 1) => format!(", did you mean {field}?"),
        _ if known.is_empty() => String::new(),
        _ => format!("; known fields: {}", known.join(", ")),
    }
}

fn type_name(wanted: JsonType) -> &'static str {
    match wanted {
        JsonType::Array => "a list",
        JsonType::Boolean => "true or false",
        JsonType::Integer => "a whole number",
        JsonType::Null => "null",
        JsonType::Number => "a number",
        JsonType::Object => "an object",
        JsonType::String => "a string",
    }
}

/// A value as shown in a message. Long strings are cut.
fn excerpt(value: &Value) -> String {
    const MAX_CHARS: usize = 64;
    match value {
        Value::Object(_) => "an object".into(),
        Value::Array(_) => "a list".into(),
        Value::String(text) if text.chars().count() > MAX_CHARS => {
            format!("\"{}…\"", text.chars().take(MAX_CHARS).collect::<String>())
        }
        other => other.to_string(),
    }
}

fn list(options: &Value) -> String {
    let items = options.as_array().map(Vec::as_slice).unwrap_or_default();
    items.iter().map(|o| o.as_str().map_or_else(|| o.to_string(), str::to_owned)).collect::<Vec<_>>().join(", ")
}

fn plural(count: u64, noun: &str) -> String {
    if count == 1 { noun.to_owned() } else { format!("{noun}s") }
}

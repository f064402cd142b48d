//! Writes YAML that kubectl reads back unchanged.

use serde_json::Value;
use serde_saphyr::{ser, ser_options};

/// The objects as a stream of YAML documents.
///
/// # Errors
/// The library cannot write a value.
pub fn to_yaml<'a>(objects: impl IntoIterator<Item = &'a Value>) -> Result<String, ser::Error> {
    let mut documents = Vec::new();
    for object in objects {
        let options = ser_options! { prefer_block_scalars: fits_blocks(object), folded_wrap_chars: usize::MAX };
        documents.push(serde_saphyr::to_string_with_options(object, options)?);
    }
    Ok(documents.join("---\n"))
}

/// Whether all texts can be written as blocks (`|`). kubectl refuses a block that begins with a tab.
fn fits_blocks(value: &Value) -> bool {
    match value {
        Value::String(text) => !text.trim_start_matches('\n').starts_with('\t'),
        Value::Array(items) => items.iter().all(fits_blocks),
        Value::Object(fields) => fields.values().all(fits_blocks),
        _ => true,
    }
}

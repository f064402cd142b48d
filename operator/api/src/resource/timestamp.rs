//! The schema of a point in time.

use schemars::{Schema, SchemaGenerator, json_schema};

pub(super) fn time(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "string", "format": "date-time" })
}

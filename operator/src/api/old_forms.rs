//! The statuses that earlier operators have stored.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;

/// Adds the members that only the operator of 0.11 writes to the schema of the `status`.
///
/// helm replaces the CRD while that operator still runs, and the API server refuses an apply with an undeclared member.
pub(super) fn declare_retired_members(status: &mut JSONSchemaProps) {
    declare(status, &[], "oldestDaemon", "string");
    declare(status, &["effective", "limits"], "maxHops", "integer");
}

fn declare(status: &mut JSONSchemaProps, parents: &[&str], name: &str, type_: &str) {
    let mut object = status;
    for parent in parents {
        object = object.properties.get_or_insert_default().entry((*parent).to_owned()).or_default();
    }
    let member = JSONSchemaProps {
        type_: Some(type_.to_owned()),
        description: Some("Unused. Only an operator of version 0.11 or earlier writes it.".to_owned()),
        ..JSONSchemaProps::default()
    };
    object.properties.get_or_insert_default().insert(name.to_owned(), member);
}

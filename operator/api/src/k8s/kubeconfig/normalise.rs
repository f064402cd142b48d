//! Rewrites a kubeconfig so that it means to kube what it means to kubectl. The rules follow client-go's packages
//! `tools/clientcmd` and `transport`.

use std::path::Path;

use serde_json::{Map, Value};

type Fields = Map<String, Value>;

/// Normalises one document of a file in `folder`. Fields of a wrong type stay, for the caller to report.
pub(super) fn normalise(document: &mut Value, folder: &Path) {
    if document.is_null() {
        *document = Fields::new().into();
    }
    remove_empty_fields(document);
    for_each_entry(document, "clusters", "cluster", |cluster| {
        resolve_path(cluster, "certificate-authority", folder);
        join_lines(cluster, "certificate-authority-data");
    });
    for_each_entry(document, "contexts", "context", |context| {
        // An empty name is a name like any other.
        default_to_empty(context, "cluster");
        default_to_empty(context, "user");
    });
    for_each_entry(document, "users", "user", |user| {
        normalise_user(user, folder);
        remove_unused_credentials(user);
    });
}

/// In Go, null and an empty string are the same as an absent field.
fn remove_empty_fields(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_empty_fields),
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null() && field.as_str() != Some(""));
            for (name, field) in fields {
                match field {
                    // A credential plugin gets the content of an extension as it is.
                    Value::Array(items) if name == "extensions" => {
                        items.retain(|item| item["name"].is_string() && !item["extension"].is_null());
                    }
                    _ => remove_empty_fields(field),
                }
            }
        }
        _ => {}
    }
}

/// Gives each entry of `list` a name, and passes its field `body` to `change`.
fn for_each_entry(document: &mut Value, list: &str, body: &str, change: impl Fn(&mut Fields)) {
    let Some(Value::Array(entries)) = document.get_mut(list) else { return };
    entries.retain(|entry| !entry.is_null());
    for entry in entries.iter_mut().filter_map(Value::as_object_mut) {
        default_to_empty(entry, "name");
        if let Some(Value::Object(fields)) = entry.get_mut(body) {
            change(fields);
        }
    }
}

fn normalise_user(user: &mut Fields, folder: &Path) {
    for name in ["client-certificate", "client-key", "tokenFile"] {
        resolve_path(user, name, folder);
    }
    for name in ["client-certificate-data", "client-key-data"] {
        join_lines(user, name);
    }
    if let Some(Value::Object(provider)) = user.get_mut("auth-provider") {
        default_to_empty(provider, "name");
    }
    // A command without a slash is looked up in PATH.
    if let Some(Value::Object(exec)) = user.get_mut("exec")
        && exec.get("command").and_then(Value::as_str).is_some_and(|command| command.contains('/'))
    {
        resolve_path(exec, "command", folder);
    }
}

/// Leaves only the credentials that kubectl would send.
fn remove_unused_credentials(user: &mut Fields) {
    let has_certificate = user.contains_key("client-certificate") || user.contains_key("client-certificate-data");
    let has_token = user.contains_key("token") || user.contains_key("tokenFile");
    let has_name = user.contains_key("username");
    if !has_certificate {
        user.remove("client-key");
        user.remove("client-key-data");
    }
    if has_name && !has_token {
        default_to_empty(user, "password");
    }
    if has_token || has_name {
        user.remove("auth-provider");
    }
    if has_token || has_name || has_certificate || user.contains_key("auth-provider") {
        user.remove("exec");
    }
}

fn default_to_empty(fields: &mut Fields, name: &str) {
    fields.entry(name).or_insert_with(|| "".into());
}

fn resolve_path(fields: &mut Fields, name: &str, folder: &Path) {
    if let Some(Value::String(path)) = fields.get_mut(name) {
        *path = folder.join(&*path).to_string_lossy().into_owned();
    }
}

/// Go's base64 decoder skips line ends. YAML may have folded them into spaces.
fn join_lines(fields: &mut Fields, name: &str) {
    if let Some(Value::String(text)) = fields.get_mut(name) {
        text.retain(|c| !c.is_ascii_whitespace());
    }
}

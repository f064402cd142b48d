//! `spec.values.configMaps` and `spec.sidecar.applications[].files`: where files come from, and which pods get them.

use overlay_protocol::identity::TopicFilter;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::rollout::Rollout;
use super::size::{Size, from_one_kibibyte};

/// The most items of `spec.values.configMaps`.
pub(super) const MAX_CONFIG_MAPS: usize = 32;
/// The default of `maxSize`, which is the most that a ConfigMap holds.
const DEFAULT_MAX_BYTES: u64 = 1 << 20;

/// A ConfigMap in the namespace of the OverlayNode, and where its content is in the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = require_key_or_keys)]
pub struct ConfigMapSource {
    /// The name of the ConfigMap. At most 253 characters.
    #[schemars(schema_with = "config_map_name")]
    pub name: String,
    /// The key in the mesh under which the whole ConfigMap is stored as one folder, such as conf/prometheus. Set
    /// exactly one of the fields key and keys. At most 255 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "source_key")]
    pub key: Option<TopicFilter>,
    /// A prefix of keys in the mesh, such as flags/*. Each entry of the ConfigMap becomes a key under this prefix. The
    /// operator deletes any other key under the prefix. You need not list the prefix in values.sources. At most 255
    /// bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "prefix")]
    pub keys: Option<TopicFilter>,
    /// Gives each change of the ConfigMap to a few running pods (the canaries) first, and rolls the change back if they
    /// refuse it, crash or turn unready. A rollout needs the field key, and does not work with keys. To turn rollouts
    /// on, write `rollout: {newTemplates: Latest}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Rollout>,
}

impl ConfigMapSource {
    /// The key or the prefix. The schema makes sure that there is one.
    #[must_use]
    pub fn target(&self) -> Option<&TopicFilter> {
        self.key.as_ref().or(self.keys.as_ref())
    }

    /// Whether it writes `key`, or would if the ConfigMap had such an entry.
    #[must_use]
    pub fn covers(&self, key: &TopicFilter) -> bool {
        self.target().is_some_and(|target| target.covers(key))
    }
}

/// A folder in the pods of an application that is kept equal to a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileMount {
    /// The key in the mesh whose value the pods get as files, such as conf/prometheus. The pods may read it even if the
    /// application's values.read does not list it. At most 255 bytes.
    #[schemars(schema_with = "followed_key")]
    pub key: TopicFilter,
    /// The folder in which every container of the pods gets the files, such as /etc/prometheus. If the key's value is a
    /// single file, that file is named after the last part of the key. Leave this field out if the key comes from a
    /// ConfigMap that the pods already mount as a volume. The files then appear at that mount. At most 255 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "mount_path")]
    pub mount_path: Option<String>,
    /// Whether the application starts even if these files are missing. If the pod mounts the key's ConfigMap itself,
    /// the field optional of that volume decides instead. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// The HTTP endpoint in the pod that gets a POST after each change of the files. If the application answers with
    /// an error, the previous version of the files is put back. After 503, the new version stays, and the POST is
    /// repeated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notify: Option<Notify>,
    /// A signal that the program gets after each change of the files, as an alternative to the HTTP request of notify.
    /// The pod's containers then see each other's processes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<Signal>,
    /// The maximum size of one version of the files. The pods refuse a larger version. With amnesia, the files are in
    /// memory, and each pod requests enough for three versions of this size. If there are more than about 1,000 files,
    /// set this field to their total size plus 8Ki for each file. Default: 1Mi. Range: 1Ki to 999Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "from_one_kibibyte")]
    pub max_size: Option<Size>,
    /// Whether the previous version of the files stays in the folder until the next change, for a program that reads
    /// slowly. Set this field to false if your program watches a single file, because that watch fires only when the
    /// old file is deleted. Also set it to false if your program scans all subfolders, or it loads both versions.
    /// Default: true if the files have more than 1Mi in total, and otherwise false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_previous: Option<bool>,
    /// The permissions of the files, like defaultMode of a volume: 0440 in YAML, or 288 in JSON. In a pod, the files'
    /// owner and group always get read permission. If the mode is not world-readable, set fsGroup or runAsGroup in the
    /// pod's securityContext, so that your program is in the files' group. Default: 0644, and 0755 for executables.
    /// Range: 0 to 511, which is 0777.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "mode")]
    pub mode: Option<u32>,
}

impl FileMount {
    /// The most files of one version. No field raises it, so it is above the entries that fit into etcd's 1.5 MiB.
    pub const MAX_FILES: u64 = 200_000;

    /// The most bytes of one version.
    #[must_use]
    pub fn max_bytes(&self) -> u64 {
        self.max_size.as_ref().and_then(Size::bytes).unwrap_or(DEFAULT_MAX_BYTES)
    }
}

/// An HTTP endpoint of the application, on 127.0.0.1.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Notify {
    /// The port, as a number. Range: 1 to 65535.
    #[schemars(range(min = 1, max = 65_535))]
    pub port: i32,
    /// The path, such as /-/reload. Default: /. At most 255 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "url_path")]
    pub path: Option<String>,
}

impl Notify {
    /// The URL that gets the POST.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://localhost:{}{}", self.port, self.path.as_deref().unwrap_or("/"))
    }
}

/// A signal, and the program that gets it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Signal {
    /// The signal to send.
    pub name: SignalName,
    /// The program's name as ps shows it, such as haproxy. Its children with that name get no signal. At most 255 characters.
    #[schemars(schema_with = "process_name")]
    pub process: String,
    /// The program's user id, as which the container overlay-files then runs. Default: runAsUser of the pod's first
    /// container, or of the pod. Range: 0 to 2147483647.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub user: Option<i64>,
    /// By default, a process gets the signal only if it has installed a handler. Set this field to true for a program
    /// that uses sigwait instead of a handler. Beware that the signal then kills a process of the same name that does
    /// not expect a signal. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub assume_handler: bool,
}

/// The signals on which programs reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
#[allow(missing_docs)] // they would become alternatives in the schema
pub enum SignalName {
    Hup,
    Usr1,
    Usr2,
}

/// The schema of `spec.values.configMaps`. The rules that also involve `sources` are in `values.rs`.
pub(super) fn config_maps(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array", "maxItems": MAX_CONFIG_MAPS, "items": generator.subschema_for::<ConfigMapSource>(),
        "x-kubernetes-validations": [
            {
                "rule": "self.all(a, !has(a.key) || self.exists_one(b, has(b.key) && b.key == a.key))",
                "message": "must not have a key twice, since a key has only one source: give each ConfigMap its own key",
            },
            {
                "rule": format!(
                    "self.all(a, !has(a.keys) || self.exists_one(b, has(b.keys) && {}) && !self.exists(b, has(b.key) && {}))",
                    is_within("b.keys", "a.keys"),
                    is_within("b.key", "a.keys"),
                ),
                "message": "must not have a key or prefix within the prefix of another entry, since a key has only one \
                            source: use separate ones, such as conf/app and flags/*",
            },
        ],
    })
}

/// A CEL expression that is true if `keys` begins with what `prefix` has before its `*`.
pub(super) fn is_within(keys: &str, prefix: &str) -> String {
    format!("({keys} + '*').startsWith({prefix}.substring(0, size({prefix}) - 1))")
}

/// The schema of `files` in an entry of `spec.sidecar.applications`.
pub(super) fn files(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array", "maxItems": 16, "items": generator.subschema_for::<FileMount>(),
        "x-kubernetes-validations": [
            {
                "rule": "self.all(a, self.exists_one(b, b.key == a.key))",
                "message": "must not have a key twice: every container of the pod gets the one mountPath",
            },
            {
                "rule": "self.all(a, !has(a.mountPath) || self.exists_one(b, has(b.mountPath) && (b.mountPath + '/').startsWith(a.mountPath + '/')))",
                "message": "must not have a mountPath twice, or one within another: give each key its own folder",
            },
            {
                "rule": "self.all(a, !has(a.notify) || !has(a.signal))",
                "message": "must not have both notify and signal in one entry: keep notify, which lets the program refuse",
            },
            {
                "rule": "self.all(a, !has(a.signal) || !has(a.signal.user) || self.all(b, !has(b.signal) || !has(b.signal.user) || b.signal.user == a.signal.user))",
                "message": "must have the same signal.user in all entries, since one container sends all signals",
            },
        ],
    })
}

fn require_key_or_keys(schema: &mut Schema) {
    let rule = json!([{
        "rule": "has(self.key) != has(self.keys)",
        "message": "must have either key, such as key: conf/app for one folder, or keys, such as keys: \"flags/*\" for a key \
                    for each entry",
    }, {
        "rule": "!has(self.rollout) || !has(self.keys)",
        "message": "must have key, such as key: conf/app, instead of keys to have rollout, since pods try one whole folder",
    }]);
    schema.insert("x-kubernetes-validations".to_owned(), rule);
}

fn config_map_name(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "string", "maxLength": 253,
        "x-kubernetes-validations": [{
            "rule": "self.matches('^[a-z0-9]+((-+|[.])[a-z0-9]+)*$')",
            "message": "must be the name of a ConfigMap in the namespace of the OverlayNode: lowercase letters, digits, '-' and '.'",
        }],
    })
}

fn source_key(_: &mut SchemaGenerator) -> Schema {
    key("must be one key without '*', such as conf/app. For a key for each entry, write keys instead of key")
}

fn followed_key(_: &mut SchemaGenerator) -> Schema {
    key(
        "must be one key without '*', such as conf/app. To get all entries of a ConfigMap, give it a key in values.configMaps",
    )
}

fn key(wildcard_message: &str) -> Schema {
    json_schema!({
        "type": "string", "minLength": 1, "maxLength": 255,
        "x-kubernetes-validations": [
            { "rule": "!self.contains('*')", "message": wildcard_message },
            {
                "rule": r"size(bytes(self)) <= 255 && !self.matches('^[.]overlay/|\\p{Cc}')",
                "message": "must have at most 255 bytes and no control characters, and must not begin with .overlay/",
            },
        ],
    })
}

fn prefix(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "string", "minLength": 1, "maxLength": 255,
        "x-kubernetes-validations": [{
            "rule": r"size(bytes(self)) <= 255 && self.matches('^[^.*\\p{Cc}][^*\\p{Cc}]*[*]$')",
            "message": "must be the beginning of keys followed by '*', such as flags/*, in at most 255 bytes, and must not \
                        begin with '.'. For one folder, write key instead of keys",
        }],
    })
}

fn mount_path(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "string", "maxLength": 255,
        "x-kubernetes-validations": [
            {
                "rule": r"self.matches('^(/[^/:\\p{Cc}]+)+$') && !self.matches('/[.][.]?(/|$)')",
                "message": "must be the absolute path of a folder, such as /etc/app, without ':', '.', '..' and a '/' at its end",
            },
            {
                "rule": "!self.matches('^(/etc|/var|(/var)?/run(/secrets(/(overlay[.]rustyonions|kubernetes)[.]io(/.*)?)?)?|/(dev|proc|sys)(/.*)?)$')",
                "message": "must not hide the pod's tokens or what the container runtime mounts: use a folder of its own, such as /etc/app",
            },
        ],
    })
}

fn mode(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "integer", "format": "int32", "minimum": 0, "maximum": 0o777,
        "x-kubernetes-validations": [{
            "rule": "self >= 0 && self <= 511",
            "message": "must be an octal number up to 0777 with a leading zero and without quotes, such as 0640, or in \
                        JSON its decimal value",
        }],
    })
}

fn process_name(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "string", "minLength": 1, "maxLength": 255,
        "x-kubernetes-validations": [{
            "rule": "!self.contains('/')",
            "message": "must be the name of a program without its folder, such as haproxy",
        }],
    })
}

fn url_path(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "string", "maxLength": 255,
        "x-kubernetes-validations": [{
            "rule": "self.matches('^/[-A-Za-z0-9._~/?=&%:+,@]*$')",
            "message": "must be the path of a URL, such as /-/reload, with other characters than -._~/?=&:+,@ percent-encoded",
        }],
    })
}

//! Access to Kubernetes that controllers and commands share.
//!
//! | Module | Role |
//! | --- | --- |
//! | `kubeconfig` | finds, reads and merges kubeconfig files as kubectl does |
//! | `client_error` | errors of the connection, with their causes and without secrets |
//! | `service` | the tower service below each client |
//! | `credentials` | bearer tokens, token files and credential plugins |
//! | `time_limit`, `connections` | limit how long a request takes, and how long an idle connection is kept |
//! | `cluster` | chooses the cluster, and builds its clients |
//! | `backoff`, `retry` | growing delays, and a watch that goes on after errors |
//! | `read_retry` | repeats a read that has failed |
//! | `read`, `cache` | live and cached reads, which tell an absent object from an unknown one |
//! | `namespace`, `scope` | the namespaces that the operator manages, and their watches joined into one stream |
//! | `shutdown` | ends a controller that is stopped before its first list, for which kube would wait forever |
//! | `paging` | reads a long list in pages |
//! | `shared_query`, `nodes` | a query whose answer concurrent callers share, and the list of nodes as such a query |
//! | `owners`, `pods` | the owner that controls an object, and the state of a pod |
//! | `placement` | names pods with their nodes and zones, for messages |
//! | `server_version` | behaviour of the API server that only its version reveals |
//! | `time` | times as the API server stores them |
//! | `kind` | the kinds of object that an OverlayNode owns |
//! | `foreign_fields` | removes fields that others have added to our objects, which server-side apply would keep |
//! | `foreign_text` | escapes or replaces characters that YAML forbids, since the body of an apply is parsed as YAML |
//! | `config_map` | reads a ConfigMap as files |
//! | `pod_json` | reads a pod or pod template as JSON, since a user's manifest may not fit the type `Pod` |
//! | `certificate_request` | the type PodCertificateRequest, with which a kubelet requests a pod's certificate |

mod kubeconfig;
pub(crate) mod client_error;
pub(crate) mod service;
mod credentials;
pub(crate) mod time_limit;
mod connections;
pub(crate) mod cluster;
pub(crate) mod backoff;
pub(crate) mod retry;
pub(crate) mod read_retry;
pub(crate) mod read;
pub(crate) mod cache;
pub(crate) mod namespace;
pub(crate) mod scope;
pub(crate) mod shutdown;
pub(crate) mod paging;
pub(crate) mod shared_query;
pub(crate) mod nodes;
pub(crate) mod owners;
pub(crate) mod pods;
pub(crate) mod placement;
pub(crate) mod server_version;
pub(crate) mod time;
pub(crate) mod kind;
pub(crate) mod foreign_fields;
pub(crate) mod foreign_text;
pub(crate) mod config_map;
pub(crate) mod pod_json;
pub(crate) mod certificate_request;

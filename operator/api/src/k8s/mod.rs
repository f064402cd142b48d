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
//! | `read` | reads an object, and tells an absent one from an unknown one |
//! | `namespace` | finds out whether a namespace is deleted |
//! | `paging` | reads a long list in pages |
//! | `owners`, `pods` | the owner that controls an object, and the state of a pod |
//! | `placement` | names pods with their nodes and zones, for messages |
//! | `server_version` | behaviour of the API server that only its version reveals |
//! | `config_map` | reads a ConfigMap as files |
//! | `pod_json` | reads a pod or pod template as JSON, since a user's manifest may not fit the type `Pod` |

mod kubeconfig;
pub mod client_error;
pub mod service;
mod credentials;
pub mod time_limit;
mod connections;
pub mod cluster;
pub mod read;
pub mod namespace;
pub mod paging;
pub mod owners;
pub mod pods;
pub mod placement;
pub mod server_version;
pub mod config_map;
pub mod pod_json;

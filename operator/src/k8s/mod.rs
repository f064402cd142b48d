//! Access to Kubernetes that controllers and commands share.
//!
//! | Module | Role |
//! | --- | --- |
//! | `cluster`, `time_limit` | connect to the API server, and limit how long a request takes |
//! | `backoff`, `retry` | growing delays, and a watch that goes on after errors |
//! | `namespace`, `scope` | the managed namespaces, and one watch over all of them |
//! | `shutdown` | stops a controller whose cache was never filled |
//! | `paging` | reads a long list in pages |
//! | `owners`, `pods` | the controller of an object, and the state of a pod |
//! | `time` | times as the API server stores them |
//! | `kind` | the kinds of object that an OverlayNode owns |
//! | `foreign_fields`, `foreign_text` | server-side apply: fields that others have set, and text that YAML forbids |
//! | `config_map`, `pod_json` | read a ConfigMap as files, and a pod's spec as JSON |
//! | `certificate_request` | the type PodCertificateRequest |

pub(crate) mod cluster;
pub(crate) mod time_limit;
pub(crate) mod backoff;
pub(crate) mod retry;
pub(crate) mod namespace;
pub(crate) mod scope;
pub(crate) mod shutdown;
pub(crate) mod paging;
pub(crate) mod owners;
pub(crate) mod pods;
pub(crate) mod time;
pub(crate) mod kind;
pub(crate) mod foreign_fields;
pub(crate) mod foreign_text;
pub(crate) mod config_map;
pub(crate) mod pod_json;
pub(crate) mod certificate_request;

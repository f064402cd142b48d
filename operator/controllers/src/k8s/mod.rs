//! Access to Kubernetes that only the controllers need. [`overlay_api::k8s`] has the rest.
//!
//! | Module | Role |
//! | --- | --- |
//! | `backoff`, `retry` | growing delays, and a watch that goes on after errors |
//! | `read_retry` | repeats a read that has failed |
//! | `cache` | cached reads, which tell an absent object from an unknown one |
//! | `scope` | the namespaces that the operator manages, and their watches joined into one stream |
//! | `shutdown` | ends a controller that is stopped before its first list, for which kube would wait forever |
//! | `shared_query`, `nodes` | a query whose answer concurrent callers share, and the list of nodes as such a query |
//! | `time` | times as the API server stores them |
//! | `kind` | the kinds of object that an OverlayNode owns |
//! | `foreign_fields` | removes fields that others have added to our objects, which server-side apply would keep |
//! | `foreign_text` | escapes or replaces characters that YAML forbids, since the body of an apply is parsed as YAML |
//! | `certificate_request` | the type PodCertificateRequest, with which a kubelet requests a pod's certificate |

pub(crate) mod backoff;
pub(crate) mod retry;
pub(crate) mod read_retry;
pub(crate) mod cache;
pub(crate) mod scope;
pub(crate) mod shutdown;
pub(crate) mod shared_query;
pub(crate) mod nodes;
pub(crate) mod time;
pub(crate) mod kind;
pub(crate) mod foreign_fields;
pub(crate) mod foreign_text;
pub(crate) mod certificate_request;

//! Access to Kubernetes that controllers and commands share.

pub(crate) mod cluster;
pub(crate) mod time_limit;
pub(crate) mod backoff;
pub(crate) mod retry;
pub(crate) mod namespace;
pub(crate) mod scope;
pub(crate) mod shutdown;
pub(crate) mod kind;
pub(crate) mod foreign_fields;
pub(crate) mod foreign_text;
pub(crate) mod config_map;
pub(crate) mod pod_json;
pub(crate) mod certificate_request;

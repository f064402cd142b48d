//! The `OverlayNode` resource: its spec, its status, and the CustomResourceDefinition generated
//! from them.
//!
//! These types define fields, defaults and bounds. The doc comment of a field is its description in
//! the CRD, which `kubectl explain` prints. A setting whose default depends on the profile is an
//! `Option` here; `status.effective` shows the value in use.
//!
//! | Modules | Content |
//! | --- | --- |
//! | `object_rules` | the rules that read the name of the resource |
//! | `spec` | the resource, and the top level of its spec |
//! | `pod` to `logging` | the sections of the spec |
//! | `duration`, `size`, `size_check`, `timestamp` | amounts with units, and times |
//! | `trust`, `warning`, `file_status`, `availability`, `findings`, `versions`, `status` | the status |
//! | `old_forms` | the statuses that earlier operators have stored |
//! | `generation` | whether the status is about the latest spec |
//! | `null_switches` | fields of a manifest that are `null` where `{}` was meant |
//! | `empty_objects` | defaults that let a server-side apply empty an object |
//! | `crd` | the CustomResourceDefinition |

// The KubeSchema derive puts a public copy of the struct inside a function.
#![allow(unreachable_pub)]

mod object_rules;
mod spec;
mod pod;
mod transports;
mod service;
mod security;
mod rollout;
mod files;
mod client_lifetime;
mod clients;
mod network_policy;
mod peers;
mod address;
mod limits;
mod gossip;
mod objects;
mod values;
mod readiness;
mod logging;
mod duration;
mod size;
mod size_check;
mod timestamp;
mod trust;
mod warning;
mod file_status;
mod availability;
mod findings;
mod versions;
mod status;
mod old_forms;
mod generation;
mod null_switches;
mod empty_objects;
mod crd;

pub use availability::{DaemonLoss, ZoneProtection, ZoneStatus};
pub use clients::{Application, Client, ObjectAction, OctetStream, Permissions, Sidecar, ValuePermissions};
pub use crd::crd_schema;
pub use crd::{CrdError, crd, crd_json, crd_yaml};
pub use duration::{Duration, DurationError};
pub use file_status::{
    ConfigMapState, ConfigMapStatus, FileChange, FileEntry, FileFailure, FileState, FileStatus, MessageKind, PodBehind,
    SignalSender, Takeover,
};
pub use files::{ConfigMapSource, FileMount, Notify, Signal, SignalName};
pub use findings::{Finding, FindingKind};
pub use gossip::{Dedupe, Gossip};
pub use limits::{Limits, Timeouts};
pub use logging::{LogFormat, LogLevel, Logging};
pub use network_policy::{NetworkPeer, NetworkPolicy};
pub use null_switches::{LAST_APPLIED, NullSwitch};
pub(crate) use object_rules::ObjectRule;
pub use objects::{Cache, Storage};
pub use overlay_process::quantity::{equal as equal_quantities, nanos as quantity_nanos, units as quantity_units};
pub use peers::{MAX_PEERS, PeerTransport, Peers, StaticPeer};
pub use pod::{Image, PodMetadata, PodOverrides, PullPolicy, QUANTITY_PATTERN, Resources, SecretName};
pub use readiness::{Drain, Readiness};
pub use rollout::{
    NewTemplates, RETRY_ROLLOUT, Rollout, RolloutState, RolloutStatus, SKIP_ROLLOUT, mistyped, requested, ways_on,
};
pub use security::{Auth, CertificateSource, KeyExchange, Tls};
pub use service::{ClientService, ServiceType};
pub use size::{InvalidSize, Size};
pub use spec::{MAX_SMALL_MESH, OverlayNode, OverlayNodeSpec, Profile};
pub use status::{
    ApplicationFiles, ApplicationSidecar, ApplicationStatus, Effective, EffectiveLimits, OverlayNodeStatus,
    SidecarStatus, TlsSource, TlsStatus, Upgrade, UpgradePhase, ValuesStatus,
};
pub use transports::{Quic, Tcp, Tor, TorTimeouts, Transports};
pub use trust::{KeyStatus, RotationPhase, TrustStatus};
pub use values::Values;
pub use versions::Versions;
pub use versions::minor_version;
pub use warning::{Warning, WarningKind};

/// The API group.
pub const GROUP: &str = "overlay.rustyonions.io";
/// `apiVersion` of a manifest.
pub const API_VERSION: &str = "overlay.rustyonions.io/v1alpha1";
/// `kind` of a manifest.
pub const KIND: &str = "OverlayNode";

#[cfg(test)]
mod tests;

//! The options of `overlay-operator run`.
//!
//! Some help texts mention the installation's two signing keys. The *CA* signs the certificates of all meshes, and the
//! *token root* signs their tokens. The *trust domain* is the first part of each identity, as in `spiffe://DOMAIN/...`.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::time::Duration;

use overlay_api::build::{labels, names};
use overlay_api::k8s::cluster::ClusterArgs;
use overlay_api::resource::PullPolicy;
use overlay_process::duration;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;

/// `overlay-operator run`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The operator's own namespace, which contains the installation's CA and token root
    #[arg(long, env = "POD_NAMESPACE", default_value = "overlay-system")]
    pub namespace: String,
    /// Manage only these namespaces, separated by commas [default: all]
    #[arg(long, env = "OVERLAY_WATCH_NAMESPACES", value_delimiter = ',', value_name = "NAMESPACES")]
    pub watch_namespaces: Vec<String>,
    /// Time in which a changed Secret reaches every pod. A new CA or token root is trusted for so long before it signs
    #[arg(long, env = "OVERLAY_TRUST_PROPAGATION", default_value = "5m", value_name = "DURATION", value_parser = duration::parse_any)]
    pub trust_propagation: Duration,
    /// Elect a leader among several operators by a Lease; false if only one runs
    #[arg(
        long, env = "OVERLAY_LEADER_ELECT", default_value_t = true, value_name = "BOOL", num_args = 0..=1,
        require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set
    )]
    pub leader_elect: bool,
    /// Name of the Lease in the operator's namespace
    #[arg(long, env = "OVERLAY_LEASE_NAME", default_value = labels::OPERATOR)]
    pub lease_name: String,
    /// Name of the operator's pod, which identifies the leader in the Lease
    #[arg(long, env = "POD_NAME", default_value = labels::OPERATOR)]
    pub pod_name: String,
    /// Trust domain of all identities. After a change, tokens are invalid, and all daemons of a mesh must be replaced
    /// together, so that the mesh loses its data
    #[arg(long, env = "OVERLAY_TRUST_DOMAIN", default_value = names::DEFAULT_TRUST_DOMAIN, value_parser = names::trust_domain)]
    pub trust_domain: String,
    /// Image of the daemons, for OverlayNodes without spec.image
    #[arg(long, env = "OVERLAY_DAEMON_IMAGE", default_value = concat!("overlay-daemon:", env!("CARGO_PKG_VERSION")))]
    pub daemon_image: String,
    /// When to pull it, for OverlayNodes without spec.image.pullPolicy: Always, IfNotPresent or Never
    #[arg(long, env = "OVERLAY_DAEMON_IMAGE_PULL_POLICY", value_name = "POLICY")]
    pub daemon_image_pull_policy: Option<PullPolicy>,
    /// How many meshes change to a new --daemon-image at the same time
    #[arg(long, env = "OVERLAY_MAX_CONCURRENT_UPGRADES", default_value = "1", value_name = "MESHES")]
    pub max_concurrent_upgrades: NonZeroUsize,
    /// Address of the HTTP server for /metrics, /healthz, /readyz and /version
    #[arg(long, env = "OVERLAY_ADMIN_ADDR", default_value = "[::]:8080")]
    pub admin_addr: SocketAddr,
    /// Lowest level to log: error, warn, info, debug, trace, or a filter of tracing-subscriber
    #[arg(long, env = "OVERLAY_LOG_LEVEL", default_value = "info")]
    pub log_level: LogFilter,
    /// Format of the log: one JSON object per line, or text
    #[arg(long, env = "OVERLAY_LOG_FORMAT", value_enum, default_value_t = LogFormat::Json)]
    pub log_format: LogFormat,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// The format of the operator's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// One JSON object per line.
    Json,
    /// Text for people.
    Text,
}

/// A valid filter of tracing-subscriber. It is kept as text, so that `to_filter` can put a default in front of it.
#[derive(Clone, Debug)]
pub struct LogFilter(String);

impl LogFilter {
    /// Builds the filter for the operator's log. Parsing the command line has already validated the text.
    #[must_use]
    pub(crate) fn to_filter(&self) -> EnvFilter {
        // Silence kube's warnings about failed watches, because the operator logs each failed watch itself.
        EnvFilter::new(format!("kube_runtime::watcher=error,{}", self.0))
    }
}

impl std::str::FromStr for LogFilter {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        EnvFilter::try_new(text).map(|_| Self(text.to_owned()))
    }
}

//! Command line of `overlay-operator token`.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use overlay_api::build::names;
use overlay_api::k8s::cluster::ClusterArgs;
use overlay_api::resource;
use overlay_protocol::identity::{SpiffeId, TenantId, TopicFilter};

/// The longest lifetime of a token.
const MAX_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// Create capability tokens
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Clone, Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Print a new token for the daemons of one OverlayNode, or for those that you run by hand
    #[command(after_long_help = CREATE_HELP)]
    Create(Box<CreateArgs>),
    /// Create a key for tokens, and print the public keys for daemons that you run by hand
    #[command(after_long_help = KEYS_HELP)]
    Keys(KeysArgs),
}

const KEYS_HELP: &str = "\
Prints a JSON Web Key Set, for the file that token.keys names in a daemon's overlay.toml. The daemon accepts the \
tokens that one of the keys has signed. 'token create --key' signs them.

Examples:
  overlay-operator token keys --new token.key > token-keys.json
  overlay-operator token keys token.key --new next.key > token-keys.json

Exit codes: 0 success, 1 error, 2 wrong arguments.";

/// Arguments of `overlay-operator token keys`.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct KeysArgs {
    /// Files with private keys
    #[arg(value_name = "FILE", required_unless_present = "new")]
    pub(super) keys: Vec<PathBuf>,
    /// Create this file with a new private key. Its public key is printed after the others
    #[arg(long, value_name = "FILE")]
    pub(super) new: Option<PathBuf>,
}

const CREATE_HELP: &str = "\
Without --namespace, the token is for daemons that 'overlay-operator local' runs on this machine.

With --namespace, it is for a cluster. Your kubeconfig must allow you to read the Secret overlay-token-root in that \
namespace. The manifest must have the namespace of the OverlayNode (no namespace means 'default'). To be sure, take \
it from the cluster, as in the third example.

With --key, it is for daemons that you run by hand. 'overlay-operator token keys' creates the key.

A token works in one place: over HTTP with --sidecar, over TLS with --client or --principal, and otherwise on a \
daemon's Unix socket.

Everybody who has the token can use it. Keep it in a file with mode 0600, or in a Secret.

Examples:
  overlay-operator token create --file mesh.yaml --sidecar \\
      --subscribe news --ttl 1h
  overlay-operator token create --file mesh.yaml --publish 'log.*,news' \\
      --namespace overlay-system --client collector
  kubectl get overlaynode mesh -n prod -o yaml |
      overlay-operator token create --file - --publish news \\
      --namespace overlay-system --client collector
  overlay-operator token create --file mesh.yaml --publish '*' --subscribe '*' |
      overlay-daemon token inspect -
  overlay-operator token create --key token.key --subscribe news \\
      --audience spiffe://example.org/ns/default/overlaynode/mesh \\
      --principal spiffe://example.org/ns/default/client/laptop

Exit codes: 0 success, 1 error, 2 wrong arguments.";

/// Arguments of `overlay-operator token create`.
#[derive(Clone, Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("source").required(true).args(["file", "key"])))]
#[command(group(clap::ArgGroup::new("allowed").required(true).multiple(true).args(["publish", "subscribe", "objects", "read", "write", "admin"])))]
#[command(group(clap::ArgGroup::new("cluster").multiple(true).args(["kubeconfig", "context"]).requires("namespace").conflicts_with("key")))]
pub struct CreateArgs {
    /// Manifest of the OverlayNode: a file, a directory, or - for standard input
    #[arg(long, short = 'f', value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Private key that signs the token, if no operator runs the daemons
    #[arg(long, value_name = "FILE", requires = "audience", conflicts_with_all = ["name", "client", "namespace"])]
    pub key: Option<PathBuf>,
    /// With --key: the SPIFFE ID in the daemons' certificates, without /pod/POD
    #[arg(long, value_name = "SPIFFE-ID", requires = "key", conflicts_with = "file")]
    pub audience: Option<SpiffeId>,
    /// Name of the OverlayNode, if the manifest has several
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Topics on which the holder may publish: exact, or a prefix followed by *. At most 64
    #[arg(long, value_delimiter = ',', value_name = "TOPIC,…", value_parser = TopicFilter::from_input)]
    pub publish: Vec<TopicFilter>,
    /// Topics to which the holder may subscribe: exact, or a prefix followed by *
    #[arg(long, value_delimiter = ',', value_name = "TOPIC,…", value_parser = TopicFilter::from_input)]
    pub subscribe: Vec<TopicFilter>,
    /// What the holder may do with objects (stored blobs). The action put also allows removing them
    #[arg(long, value_enum, value_delimiter = ',', value_name = "ACTION,…")]
    pub objects: Vec<resource::ObjectAction>,
    /// Keys of values that the holder may read and watch: exact, or a prefix followed by *. At most 64
    #[arg(long, value_delimiter = ',', value_name = "KEY,…")]
    pub read: Vec<TopicFilter>,
    /// Keys of values that the holder may set and delete: exact, or a prefix followed by *
    #[arg(long, value_delimiter = ',', value_name = "KEY,…")]
    pub write: Vec<TopicFilter>,
    /// Allow reading the daemon's state, for 'overlay-daemon status'. Only on its Unix socket
    #[arg(long, conflicts_with_all = ["client", "principal"])]
    pub admin: bool,
    /// Refused, with a message that names the replacement
    #[arg(long, alias = "actions", hide = true, value_parser = refuse_topics)]
    pub topics: Option<Infallible>,
    /// Lifetime, such as 30m or 24h. At most 8760h
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = lifetime)]
    pub ttl: Duration,
    /// Tenants that the token allows, from spec.auth.tenants
    #[arg(long, value_delimiter = ',', default_value = "0", value_name = "TENANT,…")]
    pub tenant: Vec<TenantId>,
    /// Only this client, from spec.auth.clients, can use the token [default: every client on a daemon's Unix socket]
    #[arg(long, value_name = "NAME", conflicts_with = "principal")]
    pub client: Option<String>,
    /// The token is for applications that use HTTP, through a sidecar of the OverlayNode
    #[arg(long, conflicts_with_all = ["client", "principal", "admin", "key"])]
    pub sidecar: bool,
    /// Only certificates with this SPIFFE ID, or one below it, can use the token
    #[arg(long, value_name = "SPIFFE-ID", visible_alias = "holder")]
    pub principal: Option<SpiffeId>,
    /// Create the token for a cluster whose operator runs in this namespace
    #[arg(long, value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// Trust domain of the cluster, as in the chart's value trustDomain
    #[arg(long, value_name = "DOMAIN", default_value = names::DEFAULT_TRUST_DOMAIN, value_parser = names::trust_domain,
          requires = "namespace")]
    pub trust_domain: String,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

fn refuse_topics(_: &str) -> Result<Infallible, &'static str> {
    Err("--topics and --actions no longer exist: pass the topics to --publish and --subscribe, and use --objects and \
         --admin for the other actions. For a client that spec.auth.clients does not list, pass --principal")
}

fn lifetime(text: &str) -> Result<Duration, String> {
    let duration = overlay_process::duration::parse_any(text).map_err(|error| error.to_string())?;
    if (Duration::from_secs(1)..=MAX_LIFETIME).contains(&duration) {
        Ok(duration)
    } else {
        Err("must be 1s to 8760h".to_owned())
    }
}

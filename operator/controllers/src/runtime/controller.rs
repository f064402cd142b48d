//! Wires up the three control loops of a leading operator: meshes, files and the signer.
//!
//! The loops share the caches and the `Installation`. Only the mesh loop writes the status of an OverlayNode, so news
//! about files and keys reaches it through channels.

use std::sync::Arc;

use futures::channel::mpsc;
use tokio_util::sync::CancellationToken;

use super::args::Args;
use super::clients::Clients;
use crate::capabilities::CapabilityCache;
use crate::dereference::Reader;
use crate::events::Events;
use crate::files::Bridges;
use crate::installation::Installation;
use crate::k8s::nodes::NodeList;
use crate::k8s::scope::Scope;
use crate::mesh::{self, ConfigChecks, Context, Diagnoses, NodeZones, Polls, Triggers};
use crate::signer::Signer;
use crate::telemetry::health::Health;
use crate::telemetry::metrics::Metrics;
use crate::watch;
use crate::writer::Writer;

/// Reconciles OverlayNodes and signs pod certificates until `stop` is triggered, and then finishes
/// what has begun.
pub(super) async fn run(
    clients: Clients,
    args: Args,
    metrics: Arc<Metrics>,
    health: Arc<Health>,
    stop: CancellationToken,
) {
    let client = clients.general;
    let scope = Scope::new(&args.watch_namespaces);
    // The watches fill the caches, but only once they are polled. The mesh loop does that.
    let (watches, caches) = watch::start(&client, &scope, &health, &metrics);
    let nodes = caches.nodes.last_seen().clone();
    // The metrics about OverlayNodes are read from this cache.
    metrics.observe(nodes.clone());
    let reader = Reader { client: client.clone(), scope, caches };
    let events = Arc::new(Events::new(client.clone(), args.pod_name, metrics.clone()));
    let writer = Writer::new(client.clone(), metrics.clone(), events);
    let namespace = args.namespace;
    let propagation = args.trust_propagation;
    let installation = Arc::new(Installation::new(reader.clone(), writer.clone(), namespace.clone(), propagation));

    let signer = Signer {
        reader: reader.clone(),
        writer: writer.clone(),
        trust_domain: args.trust_domain.clone(),
        installation: installation.clone(),
        metrics: metrics.clone(),
    };

    // The files controller has no `run` to call: the mesh loop starts a bridge when it reconciles a mesh. A bridge
    // sends its OverlayNode through this channel to have it reconciled, which copies the bridge's result into the
    // status.
    let (files_changed, file_changes) = mpsc::channel(0);
    let bridges =
        Arc::new(Bridges::new(client.clone(), clients.contents, &writer, args.trust_domain.clone(), files_changed));

    let node_list = Arc::new(NodeList::new(client.clone()));
    let context = Context {
        lease: args.leader_elect.then(|| format!("{namespace}/{}", args.lease_name)),
        namespace,
        trust_domain: args.trust_domain,
        daemon_image: args.daemon_image,
        daemon_pull_policy: args.daemon_image_pull_policy,
        max_concurrent_upgrades: args.max_concurrent_upgrades.get(),
        reader,
        writer,
        installation: installation.clone(),
        capabilities: CapabilityCache::new(client, node_list.clone()),
        node_zones: NodeZones::new(node_list),
        diagnoses: Diagnoses::default(),
        config_checks: ConfigChecks::new(),
        polls: Polls::default(),
        bridges: bridges.clone(),
        metrics: metrics.clone(),
    };
    // A message on this channel reconciles every mesh, because all meshes depend on the signing keys.
    let (keys_changed, key_changes) = mpsc::channel(0);
    let triggers = Triggers { watches, key_changes, file_changes };

    // `follow` advances the rotations of the signing keys, and `sweep` ends the bridges of deleted meshes. Neither ever
    // returns, so both are dropped when the mesh loop ends. The signer watches `stop` itself, and is awaited.
    let meshes_and_files = async {
        tokio::select! {
            () = mesh::run(context, triggers, stop.clone()) => {}
            never = installation.follow(keys_changed, &metrics) => match never {},
            never = bridges.sweep(&nodes) => match never {},
        }
    };
    futures::join!(meshes_and_files, signer.run(stop.clone()));
}

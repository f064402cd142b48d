//! Wires up the three control loops of a leading operator: meshes, files and the signer.
//!
//! The loops share the caches and the keys that sign certificates and tokens. Only the mesh loop writes the status of
//! an OverlayNode, so news about files and keys reaches it through channels.

use std::sync::Arc;

use futures::channel::mpsc;
use kube::Client;
use tokio_util::sync::CancellationToken;

use super::args::Args;
use crate::controllers::capabilities::CapabilityCache;
use crate::controllers::dereference::Reader;
use crate::controllers::events::Events;
use crate::controllers::files::Links;
use crate::controllers::installation::Installation;
use crate::controllers::mesh::{self, Context, Diagnoses, RolloutChecks, Triggers, ValuePolls};
use crate::controllers::signer::Signer;
use crate::controllers::watch;
use crate::controllers::writer::Writer;
use crate::k8s::scope::Scope;
use crate::telemetry::health::Health;
use crate::telemetry::metrics::Metrics;

/// The controller's clients of the API server. Each has its own connections.
pub(super) struct Clients {
    pub general: Client,
    /// Carries users' ConfigMaps, up to 1 MiB each, so that these delay no other request.
    pub contents: Client,
}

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
    let (watches, caches) = watch::start(&client, &scope, &health, &metrics);
    let nodes = caches.nodes.clone();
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

    // A *link* is the files controller's task for one mesh with ConfigMaps or files. The mesh loop starts the links.
    let (files_changed, file_changes) = mpsc::channel(0);
    let links =
        Arc::new(Links::new(client.clone(), clients.contents, &writer, args.trust_domain.clone(), files_changed));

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
        capabilities: CapabilityCache::new(client),
        diagnoses: Diagnoses::default(),
        rollouts: RolloutChecks::new(),
        values: ValuePolls::default(),
        links: links.clone(),
        metrics: metrics.clone(),
    };
    let (keys_changed, key_changes) = mpsc::channel(0);
    let triggers = Triggers { watches, key_changes, file_changes };

    // Following the keys and removing the links of deleted meshes never end by themselves: they end with the mesh loop.
    let meshes_and_files = async {
        tokio::select! {
            () = mesh::run(context, triggers, stop.clone()) => {}
            never = installation.follow(keys_changed, &metrics) => match never {},
            never = links.sweep(&nodes) => match never {},
        }
    };
    futures::join!(meshes_and_files, signer.run(stop.clone()));
}

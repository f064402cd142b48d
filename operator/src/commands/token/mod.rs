//! `overlay-operator token create`: signs a capability token for the daemons of one `OverlayNode`.
//!
//! The key is the token root of a cluster, or of a run of `overlay-operator local`, or one's own for daemons that are
//! run by hand. Standard output has only the token.

mod args;
mod error;
mod keys;

use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

pub use args::{Args, CreateArgs};
pub use error::TokenError;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use overlay_api::build::{TOKEN_ROOT_KEY, names};
use overlay_api::k8s::client_error::describe;
use overlay_api::k8s::cluster::ClusterArgs;
use overlay_api::manifest::{self, Manifest};
use overlay_api::resource::OverlayNode;
use overlay_api::trust::{TokenRoot, Zeroizing};
use overlay_process::stderr::print_line;
use overlay_process::stdout::write_text;
use overlay_protocol::frame::MAX_TOKEN_BYTES;
use overlay_protocol::grant::{Claims, LOCAL_SUBJECT, MAX_CLAIM_ENTRIES};
use overlay_protocol::identity::SpiffeId;

use self::error::option;
use crate::commands::local;

/// Runs the command to its end. Prints errors to standard error.
pub async fn run(args: Args) -> ExitCode {
    let output = match args.command {
        args::Command::Create(args) => create(&args).await,
        args::Command::Keys(args) => keys::key_set(&args).map(Zeroizing::new),
    };
    let print = |text: Zeroizing<String>| {
        let line = Zeroizing::new(format!("{}\n", *text));
        write_text(&mut io::stdout(), &line).map_err(TokenError::Output)
    };
    match output.and_then(print) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            for line in error.to_string().lines() {
                print_line(format_args!("error: {line}"));
            }
            ExitCode::FAILURE
        }
    }
}

async fn create(args: &CreateArgs) -> Result<Zeroizing<String>, TokenError> {
    // Check all arguments before reading a key.
    check_counts(args)?;
    let (token_root, audience) = match (&args.file, &args.key, &args.audience) {
        (_, Some(key), Some(audience)) => own_token_root(key, audience)?,
        (file, ..) => overlay_node_token_root(args, file.as_deref().unwrap_or(Path::new("-"))).await?,
    };
    sign(args, &token_root, audience, SystemTime::now())
}

/// The key of daemons that are run by hand, and their audience.
fn own_token_root(key: &Path, audience: &SpiffeId) -> Result<(TokenRoot, SpiffeId), TokenError> {
    if audience.is_client() {
        return Err(option("--audience", format!("{audience} is a client, must be a daemon: …/overlaynode/NAME")));
    }
    Ok((keys::read(key)?, audience.without_pod()))
}

/// The key and the audience of the OverlayNode in a manifest.
async fn overlay_node_token_root(args: &CreateArgs, file: &Path) -> Result<(TokenRoot, SpiffeId), TokenError> {
    let node = load(args, file)?;
    check(args, &node)?;
    match &args.namespace {
        None => Ok(local::token_root(&node)?),
        Some(namespace) => {
            let audience = names::identity(&node, &args.trust_domain)
                .map_err(|error| option("--trust-domain", format!("{}: {error}", args.trust_domain)))?;
            Ok((cluster_token_root(&args.cluster, namespace).await?, audience))
        }
    }
}

/// Loads the OverlayNode from the manifest.
fn load(args: &CreateArgs, file: &Path) -> Result<OverlayNode, TokenError> {
    let manifest::Loaded { manifests, .. } = manifest::load(&[file.to_owned()]).map_err(|errors| {
        TokenError::Manifest(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
    })?;
    choose(manifests, args.name.as_deref())
}

fn choose(manifests: Vec<Manifest>, name: Option<&str>) -> Result<OverlayNode, TokenError> {
    let all: Vec<String> = manifests.iter().map(|manifest| names::name(&manifest.node).to_owned()).collect();
    let mut nodes =
        manifests.into_iter().map(|manifest| manifest.node).filter(|node| name.is_none_or(|n| n == names::name(node)));
    match (nodes.next(), nodes.next()) {
        (Some(node), None) => Ok(node),
        (None, _) => {
            let message =
                format!("no OverlayNode {} in the manifest, which has {}", name.unwrap_or_default(), all.join(", "));
            Err(option("--name", message))
        }
        (Some(_), Some(_)) => Err(option(
            "--name",
            format!("is required because the manifest has several OverlayNodes: {}", all.join(", ")),
        )),
    }
}

/// The claim `sub`: who can use the token. `mesh` is the identity of the daemons.
fn subject(args: &CreateArgs, mesh: &SpiffeId) -> Result<String, TokenError> {
    match (&args.client, &args.principal) {
        (None, None) if args.sidecar => names::client_identity(mesh, names::SIDECAR_CLIENT)
            .map(Into::into)
            .map_err(|error| option("--sidecar", error)),
        (None, None) => Ok(LOCAL_SUBJECT.to_owned()),
        (None, Some(id)) => Ok(id.to_string()),
        (Some(name), _) => match names::client_identity(mesh, name) {
            Ok(id) => Ok(id.into()),
            Err(error) => Err(option("--client", format!("{name}: {error}"))),
        },
    }
}

fn check_counts(args: &CreateArgs) -> Result<(), TokenError> {
    let counts =
        [("--publish", args.publish.len()), ("--subscribe", args.subscribe.len()), ("--tenant", args.tenant.len())];
    for (name, count) in counts {
        if count > MAX_CLAIM_ENTRIES {
            return Err(option(name, format!("has {count} entries, but a token holds at most {MAX_CLAIM_ENTRIES}")));
        }
    }
    Ok(())
}

/// Checks the arguments that depend on the OverlayNode.
fn check(args: &CreateArgs, node: &OverlayNode) -> Result<(), TokenError> {
    let id = || names::mesh_id(node);
    let clients: Vec<&str> = node.spec.auth.clients.iter().map(|client| client.name.as_str()).collect();
    if let Some(name) = args.client.as_deref().filter(|name| !clients.contains(name)) {
        let advice = match &clients[..] {
            _ if name == names::SIDECAR_CLIENT => "for applications that use HTTP, pass --sidecar instead".to_owned(),
            [] => "it has no clients yet, so add this one there".to_owned(),
            _ => clients.join(", "),
        };
        return Err(option(
            "--client",
            format!("{name} is not in spec.auth.clients of OverlayNode {}: {advice}", id()),
        ));
    }
    if args.sidecar && node.spec.sidecar.is_none() {
        return Err(option("--sidecar", format!("OverlayNode {} has no sidecars: add spec.sidecar", id())));
    }
    if args.sidecar && node.spec.sidecar.as_ref().is_some_and(|sidecar| sidecar.permissions.is_empty()) {
        let advice = "pass --principal with the identity that `overlay-daemon status` shows for its sessions";
        return Err(option("--sidecar", format!("each sidecar of OverlayNode {} is an application's: {advice}", id())));
    }
    let allowed = &node.spec.auth.tenants;
    if let Some(tenant) = args.tenant.iter().find(|tenant| !allowed.contains(tenant)) {
        let allowed: Vec<String> = allowed.iter().map(ToString::to_string).collect();
        let message = format!("{tenant} is not in spec.auth.tenants of OverlayNode {}: {}", id(), allowed.join(", "));
        return Err(option("--tenant", message));
    }
    Ok(())
}

fn sign(
    args: &CreateArgs,
    token_root: &TokenRoot,
    audience: SpiffeId,
    now: SystemTime,
) -> Result<Zeroizing<String>, TokenError> {
    let seconds = |at: SystemTime| at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let claims = Claims {
        sub: subject(args, &audience)?,
        aud: audience,
        tenants: args.tenant.clone(),
        publish: args.publish.clone(),
        subscribe: args.subscribe.clone(),
        objects: overlay_api::resource::ObjectAction::rights(&args.objects),
        values: overlay_protocol::grant::ValueRights { read: args.read.clone(), write: args.write.clone() },
        admin: args.admin,
        nbf: seconds(now),
        exp: seconds(now + args.ttl),
    };
    let token = token_root.mint(&claims)?;
    if token.len() > MAX_TOKEN_BYTES {
        let length = token.len();
        let message = format!(
            "the token would have {length} bytes, at most {MAX_TOKEN_BYTES} are allowed: use fewer topics or a prefix"
        );
        let longest = if args.publish.len() > args.subscribe.len() { "--publish" } else { "--subscribe" };
        return Err(option(longest, message));
    }
    Ok(token)
}

/// Reads the token root of a cluster, with the user's kubeconfig.
async fn cluster_token_root(cluster: &ClusterArgs, namespace: &str) -> Result<TokenRoot, TokenError> {
    let wrong = |message: String| TokenError::Cluster { namespace: namespace.to_owned(), message };
    let client = cluster.client().await.map_err(|error| wrong(format!("cannot connect to a cluster: {error}")))?;
    let secret =
        overlay_api::k8s::read::get(&Api::<Secret>::namespaced(client, namespace), names::TOKEN_ROOT_SECRET).await;
    let secret = secret.map_err(|error| wrong(format!("cannot be read: {}", describe(&error))))?;
    let secret =
        secret.ok_or_else(|| wrong("does not exist: is the operator installed in this namespace?".to_owned()))?;
    let key = secret.data.as_ref().and_then(|data| data.get(TOKEN_ROOT_KEY));
    let key = key.and_then(|key| String::from_utf8(key.0.clone()).ok()).map(Zeroizing::new);
    let key = key.ok_or_else(|| wrong(format!("has no key {TOKEN_ROOT_KEY}")))?;
    TokenRoot::from_pem(&key).map_err(|error| wrong(error.to_string()))
}

#[cfg(test)]
mod tests;

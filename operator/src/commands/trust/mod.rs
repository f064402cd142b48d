//! `overlay-operator trust`: replaces the keys of an installation, and shows how far that is. It only writes the desired
//! keys: the operator in the cluster does the rest.

mod copies;
mod progress;

use std::io;
use std::process::ExitCode;
use std::time::SystemTime;

use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, PostParams};
use kube::{Client, ResourceExt};
use overlay_api::build::{TLS_CERTIFICATE, names};
use overlay_api::k8s::client_error::{self, ConnectError};
use overlay_api::k8s::cluster::ClusterArgs;
use overlay_api::key_secrets::{KeyKind, TRUST_ONLY, TRUST_ONLY_SOON, TrustState, text};
use overlay_api::trust::{Ca, TrustError};
use overlay_process::stderr::print_line;
use overlay_process::stdout::write_text;

use self::copies::{Change, Goal};

const ONCE_REPLACED: &str = "once it has replaced the daemons that have pod certificates of an old one";
const BACK_UP: &str = "Save it: see charts/overlay-operator/docs/keys.md#back-up-and-restore";

/// Rotate the CA and the token root of a cluster
///
/// Your kubeconfig must allow you to get and update the Secrets in the operator's namespace. If you may also list
/// all OverlayNodes, the commands name the clients whose Secrets you have to copy again.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// The operator's namespace
    #[arg(long, short, global = true, default_value = "overlay-system")]
    namespace: String,
    /// Act only on this key, the CA or the token root [default: both]
    #[arg(long, global = true, value_name = "KEY")]
    only: Option<KeyKind>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Clone, Copy, Debug, clap::Subcommand)]
enum Command {
    /// Replace the keys. Without --leaked, no message or value is lost
    ///
    /// All meshes first trust both the old and the new key. Some minutes later the new key begins to sign, and a day
    /// later the old key is dropped. Clients outside the cluster need a new copy of their Secret in both phases, so
    /// raise the chart's trustPropagation first.
    Rotate {
        /// Drop the old keys at once. Meshes are interrupted until their pods have new credentials. Daemons that have a
        /// pod certificate of the old CA are replaced together, so their mesh loses its data: values, messages and objects
        #[arg(long)]
        leaked: bool,
    },
    /// End a rotation early: trust only the newest keys. Clients that still use an old one are interrupted
    ///
    /// Daemons that have a pod certificate of the old CA are first replaced, one at a time, so that nothing is lost.
    /// The rotation still waits for meshes that the operator can't read or write.
    DropOld {
        /// Drop the old keys at once. Daemons that have a pod certificate of the old CA are then replaced together, so
        /// their mesh loses its data: values, messages and objects
        #[arg(long)]
        leaked: bool,
    },
    /// Show the progress of a key rotation
    Status,
}

#[derive(Debug, thiserror::Error)]
enum RotateError {
    #[error("cannot connect to a cluster: {0}")]
    Client(#[source] ConnectError),
    #[error("Secret {0}: {cause}", cause = client_error::describe(.1))]
    Request(&'static str, #[source] kube::Error),
    #[error(
        "Secret {0} does not exist: --namespace must be that of the operator, which creates it with the first OverlayNode"
    )]
    Missing(&'static str),
    #[error("Secret {0}: {1}")]
    Key(&'static str, #[source] TrustError),
    #[error(
        "the CA in Secret overlay-ca is your own: put the next one there, or let cert-manager renew it, which starts the rotation. For the other key, pass --only token-root"
    )]
    OwnCa,
    #[error(
        "the CA in Secret overlay-ca is your own, and is still trusted: put the next one there, or let cert-manager renew it. Then run `overlay-operator trust drop-old --leaked --only ca`"
    )]
    OwnCaLeaked,
    #[error("no key was dropped")]
    NothingToDrop,
    #[error("cannot write to standard output: {0}")]
    Output(#[from] io::Error),
}

/// Runs the command to its end. Prints errors to standard error.
pub async fn run(args: Args) -> ExitCode {
    let Err(error) = execute(&args).await else { return ExitCode::SUCCESS };
    print_line(format_args!("error: {error}"));
    ExitCode::FAILURE
}

async fn execute(args: &Args) -> Result<(), RotateError> {
    let client = args.cluster.client().await.map_err(RotateError::Client)?;
    let mut goals = Vec::new();
    let result = handle_keys(args, &client, &mut goals).await;
    // One key may have changed although the other has failed.
    if !goals.is_empty() {
        for line in copies::advice(&Api::all(client), &goals).await {
            write_text(&mut io::stdout(), &format!("{line}\n"))?;
        }
    }
    result
}

/// Runs the command for each key, and adds those that it has changed or described to `goals`.
async fn handle_keys(args: &Args, client: &Client, goals: &mut Vec<Goal>) -> Result<(), RotateError> {
    let api = &Api::namespaced(client.clone(), &args.namespace);
    let state = TrustState::parse(&read(api, names::TRUST_SECRET).await?);
    let state = state.map_err(|error| RotateError::Key(names::TRUST_SECRET, error))?;
    let status = state.status();
    // `copies::advice` says why this list fails.
    let meshes = if matches!(args.command, Command::Status) { progress::meshes(client).await.ok() } else { None };
    // An own CA ends the command: after a leak only once the token root is replaced, else before anything changes.
    let is_leaked = matches!(args.command, Command::Rotate { leaked: true });
    let kinds = if is_leaked { [KeyKind::TokenRoot, KeyKind::Ca] } else { KeyKind::ALL };
    for kind in kinds.into_iter().filter(|kind| args.only.is_none_or(|only| only == *kind)) {
        let name = kind.secret();
        let now = SystemTime::now();
        let mut secret = read(api, name).await?;
        if let Command::Rotate { .. } = args.command {
            if kind == KeyKind::Ca && !Ca::is_generated(text(&secret, TLS_CERTIFICATE)) {
                return Err(if is_leaked { RotateError::OwnCaLeaked } else { RotateError::OwnCa });
            }
            secret.data = kind.generate(now).map_err(|error| RotateError::Key(name, error))?.data;
            secret.annotations_mut().remove(TRUST_ONLY);
        }
        let key = kind.parse(&secret, now).map_err(|error| RotateError::Key(name, error))?;
        let id = &key.public.id;
        let report = match args.command {
            Command::Status => progress::describe(&key, &state, meshes.as_deref()),
            Command::Rotate { leaked: false } => format!("the operator now rotates to key {id}. {BACK_UP}"),
            Command::DropOld { .. }
                if key.is_urgent || kind.status(&status).trusted.iter().all(|other| other == id) =>
            {
                let report = format!("nothing to drop, and key {id} stays trusted. If it has leaked, replace it first");
                write_text(&mut io::stdout(), &format!("{name}: {report}\n"))?;
                continue;
            }
            Command::DropOld { leaked: false } => {
                let when = if kind == KeyKind::Ca { ONCE_REPLACED } else { "once every mesh has that key" };
                secret.annotations_mut().insert(TRUST_ONLY_SOON.to_owned(), id.clone());
                format!("the operator now drops every key but {id}, {when}. If one has leaked, add --leaked. {BACK_UP}")
            }
            Command::Rotate { leaked: true } | Command::DropOld { leaked: true } => {
                secret.annotations_mut().insert(TRUST_ONLY.to_owned(), id.clone());
                format!("the operator now drops every key but {id}. {BACK_UP}")
            }
        };
        if !matches!(args.command, Command::Status) {
            api.replace(name, &PostParams::default(), &secret).await.map_err(|e| RotateError::Request(name, e))?;
        }
        let change = match args.command {
            Command::Status => Change::None,
            Command::Rotate { leaked: false } => Change::Rotate,
            Command::DropOld { leaked: false } => Change::DropOld,
            Command::Rotate { leaked: true } | Command::DropOld { leaked: true } => Change::Revoke,
        };
        goals.push(Goal { kind, id: id.clone(), change });
        write_text(&mut io::stdout(), &format!("{name}: {report}\n"))?;
    }
    if matches!(args.command, Command::DropOld { .. }) && goals.is_empty() {
        return Err(RotateError::NothingToDrop);
    }
    Ok(())
}

async fn read(api: &Api<Secret>, name: &'static str) -> Result<Secret, RotateError> {
    let found = overlay_api::k8s::read::get(api, name).await;
    found.map_err(|error| RotateError::Request(name, error))?.ok_or(RotateError::Missing(name))
}

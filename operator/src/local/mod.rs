//! `overlay-operator local`: runs the daemons of `OverlayNode` manifests as child processes on this
//! machine.
//!
//! It validates manifests with [`crate::manifest`], and builds the daemons' configuration with
//! [`crate::build`], as in a cluster. Nothing starts before all manifests are valid, and nothing is left
//! when it returns.
//!
//! [`run`] composes the steps: load manifests → find the daemon program → plan the daemons → acquire the
//! runtime directory → write credentials → supervise.

mod args;
mod daemon_program;
mod ports;
mod plan;
mod program;
mod process_record;
mod runtime_dir;
mod credentials;
mod token_root;
mod log;
mod child;
mod probe;
mod lifecycle;
mod events;
mod table;
mod output;
mod supervisor;

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::time::SystemTime;

use kube::ResourceExt;
use overlay_service::signals::Signals;
use overlay_service::stderr::print_line;
use overlay_service::stdout::write_text;
use tokio::signal::unix::SignalKind;

use self::events::Event;
use self::output::Output;
use self::program::Program;
use self::runtime_dir::RuntimeDir;
use self::supervisor::{Outcome, StopCondition, Supervisor};
use crate::api::{CertificateSource, OverlayNode};
use crate::build::names;
use crate::manifest::{self, Manifest, ManifestError};

pub use args::Args;
pub use output::OutputFormat;
pub use token_root::{TokenRootError, token_root};

/// The signals that stop a run: Ctrl-C, `kill`, and the end of the terminal.
const STOP_SIGNALS: [SignalKind; 3] = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];

/// The run cannot start.
#[derive(Debug, thiserror::Error)]
enum LocalError {
    #[error("{}", lines(.0))]
    Manifests(Vec<ManifestError>),
    #[error(transparent)]
    Program(#[from] daemon_program::NotFound),
    #[error(transparent)]
    RuntimeDir(#[from] runtime_dir::RuntimeDirError),
    #[error(transparent)]
    Plan(#[from] plan::PlanError),
    #[error(transparent)]
    Credentials(#[from] credentials::CredentialsError),
    #[error("cannot write to standard output: {0}")]
    Output(#[source] io::Error),
    #[error("not enough free ports on 127.0.0.1: {0}")]
    Ports(#[source] io::Error),
    #[error("too few files may be open for so many daemons: run `ulimit -n {0}` first")]
    OpenFiles(usize),
    #[error("cannot catch signals: {0}")]
    Signals(#[source] io::Error),
}

fn lines(errors: &[ManifestError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// Runs the command to its end. Prints errors to standard error.
pub async fn run(args: Args) -> ExitCode {
    match try_run(&args).await {
        Ok(Outcome::Success) => ExitCode::SUCCESS,
        Ok(Outcome::Failure) => ExitCode::FAILURE,
        Err(error) => {
            for line in error.to_string().lines() {
                print_line(format_args!("error: {line}"));
            }
            ExitCode::FAILURE
        }
    }
}

async fn try_run(args: &Args) -> Result<Outcome, LocalError> {
    let manifests = load(args)?;
    if args.dry_run {
        print_valid(&manifests).map_err(LocalError::Output)?;
        return Ok(Outcome::Success);
    }
    let nodes: Vec<OverlayNode> = manifests.into_iter().map(|manifest| manifest.node).collect();
    let program = daemon_program::find()?;
    // From here on a signal stops the run in order.
    let mut signals = Signals::catch(&STOP_SIGNALS).map_err(LocalError::Signals)?;
    let uid = rustix::process::geteuid().as_raw();
    let root = runtime_dir::root(std::env::var_os("XDG_RUNTIME_DIR").as_deref(), uid)?;
    let mut dir = RuntimeDir::acquire(&root, &nodes, uid)?;
    for orphan in dir.killed_orphans() {
        print_line(format_args!("killed a daemon that an earlier run left behind, in {}", orphan.display()));
    }
    let count = plan::port_count(&nodes);
    let ports =
        ports::find_free(count, &(&root, full_names(&nodes))).map_err(
            |error| match rustix::io::Errno::from_io_error(&error) {
                Some(rustix::io::Errno::MFILE) => LocalError::OpenFiles((3 * count).next_power_of_two().max(1_024)),
                _ => LocalError::Ports(error),
            },
        )?;
    let daemons = plan::plan(&nodes, &root, &args.trust_domain, &ports)?;
    let sidecars = plan::sidecars(&nodes, &daemons, &root, &ports)?;
    let tokens = credentials::write(&mut dir, &nodes, &daemons, &sidecars, SystemTime::now())?;

    let programs = daemons.into_iter().map(Program::Daemon).chain(sidecars.into_iter().map(Program::Sidecar)).collect();
    let output = Output::new(output_format(args.output), args.quiet, io::stdout(), io::stderr())
        .with_terminal(io::stderr().is_terminal());
    let stop = if args.exit_when_ready { StopCondition::Ready(args.ready_timeout) } else { StopCondition::Signal };
    let (supervisor, lines) = Supervisor::new(programs, tokens, program, stop, output);
    let (outcome, mut output) = supervisor.run(lines, &mut signals).await;
    dir.remove()?;
    output.report("stopped", Some(&Event::Stopped));
    Ok(outcome)
}

/// Namespaces and names. No other run in the same folder has one of them.
fn full_names(nodes: &[OverlayNode]) -> Vec<(Option<String>, String)> {
    nodes.iter().map(|node| (node.namespace(), node.name_any())).collect()
}

/// Loads the manifests, and rejects what only a cluster can run.
fn load(args: &Args) -> Result<Vec<Manifest>, LocalError> {
    let manifests = manifest::load(&args.inputs).map_err(LocalError::Manifests)?;
    let errors: Vec<_> = manifests.iter().filter_map(needs_cluster).collect();
    for Manifest { node, .. } in &manifests {
        for warning in crate::build::warnings(node) {
            let (namespace, name) = (names::namespace(node), names::name(node));
            overlay_service::stderr::print_line(format_args!("warning: OverlayNode {namespace}/{name}: {warning}"));
        }
    }
    if errors.is_empty() { Ok(manifests) } else { Err(LocalError::Manifests(errors)) }
}

fn needs_cluster(manifest: &Manifest) -> Option<ManifestError> {
    let node = &manifest.node;
    (node.spec.tls.source == CertificateSource::PodCertificate).then(|| ManifestError {
        source: format!("OverlayNode {}/{}", names::namespace(node), names::name(node)),
        document: 0,
        line: None,
        field: "spec.tls.source".to_owned(),
        message: "PodCertificate works only in a cluster: use Auto or SelfManaged".to_owned(),
    })
}

fn print_valid(manifests: &[Manifest]) -> io::Result<()> {
    let line = |Manifest { node, .. }: &Manifest| {
        let (namespace, name, replicas) = (names::namespace(node), names::name(node), node.spec.replicas);
        format!("OverlayNode {namespace}/{name} is valid: {replicas} replicas\n")
    };
    write_text(&mut io::stdout(), &manifests.iter().map(line).collect::<String>())
}

fn output_format(argument: Option<OutputFormat>) -> OutputFormat {
    let can_draw = || io::stdout().is_terminal() && output::terminal_size().is_some();
    argument.unwrap_or_else(|| if can_draw() { OutputFormat::Table } else { OutputFormat::Plain })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_certificates_need_a_cluster() {
        for (source, needs) in [("Auto", false), ("SelfManaged", false), ("PodCertificate", true)] {
            let node: OverlayNode = serde_json::from_value(serde_json::json!({
                "apiVersion": "overlay.rustyonions.io/v1alpha1", "kind": "OverlayNode",
                "metadata": { "namespace": "a", "name": "mesh" }, "spec": { "tls": { "source": source } },
            }))
            .unwrap();
            let error = needs_cluster(&Manifest { node, document: 1, line: 1 }).map(|error| error.to_string());
            assert_eq!(error.is_some(), needs, "{source}");
            assert!(error.is_none_or(|e| e.starts_with("OverlayNode a/mesh: spec.tls.source: PodCertificate")));
        }
    }
}

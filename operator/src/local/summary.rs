//! What is said about a mesh that is ready: its addresses, and how to use it.

use std::path::Path;

use super::events::{ReadyDaemon, ReadySidecar};
use super::members::Member;
use super::plan::{Daemon, Sidecar};
use super::table::{self, Row};

pub(super) fn addresses(members: &[Member]) -> (Vec<ReadyDaemon<'_>>, Vec<ReadySidecar<'_>>) {
    let daemons = members.iter().filter_map(|member| member.program.daemon()).map(ready_daemon);
    (daemons.collect(), members.iter().filter_map(|member| member.program.sidecar()).map(ready_sidecar).collect())
}

/// Tells the user how to send a first message.
pub(super) fn next_steps(members: &[Member], daemon_program: &Path) -> Vec<String> {
    let mut daemons = members.iter().filter_map(|member| member.program.daemon());
    let Some(first) = daemons.next() else { return Vec::new() };
    // Both daemons must belong to the same mesh.
    let publisher = daemons.rfind(|daemon| daemon.node == first.node).unwrap_or(first);
    let [subscribe, publish] = table::example_commands(daemon_program, &first.socket, &publisher.socket);
    let mut lines = vec![
        String::new(),
        "Subscribe in another shell, then publish in a third:".to_owned(),
        format!("  {subscribe}"),
        format!("  {publish}"),
    ];
    for Member { program, label, .. } in members {
        let Some(sidecar) = program.sidecar() else { continue };
        lines.push(format!("Or over HTTP, like an application with {label}:"));
        let files = sidecar.files_if_any();
        let commands = table::application_commands(sidecar.listen, &sidecar.token, files.as_deref());
        lines.extend(commands.iter().map(|command| format!("  {command}")));
        if let (Some(application), Some(files)) = (&sidecar.application, files) {
            lines.push(format!("{application} has its files in {}", files.display()));
        }
    }
    lines.push("Ctrl-C stops everything.".to_owned());
    lines
}

fn ready_daemon(daemon: &Daemon) -> ReadyDaemon<'_> {
    ReadyDaemon {
        namespace: &daemon.namespace,
        name: &daemon.name,
        socket: &daemon.socket,
        address: daemon.address,
        admin: daemon.admin,
    }
}

fn ready_sidecar(sidecar: &Sidecar) -> ReadySidecar<'_> {
    ReadySidecar {
        namespace: &sidecar.namespace,
        name: &sidecar.name,
        url: sidecar.url(),
        token_file: &sidecar.token,
        files: sidecar.files_if_any(),
    }
}

pub(super) fn rows(members: &[Member]) -> Vec<Row<'_>> {
    let mut rows = Vec::new();
    for Member { program, lifecycle, label, .. } in members {
        let (address, admin, socket) = program.addresses();
        rows.push(Row { name: label, lifecycle, address, admin, socket });
    }
    rows
}

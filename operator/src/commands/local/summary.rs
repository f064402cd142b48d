//! What is said about a mesh that is ready: its addresses, and how to use it.

use std::path::Path;

use super::events::{ReadyDaemon, ReadySidecar};
use super::members::Member;
use super::plan::{Daemon, Sidecar};
use super::table::{self, Row};

const FIRST_MESSAGE: &str = "Subscribe in another shell, then publish in a third:";

pub(super) fn addresses(members: &[Member]) -> (Vec<ReadyDaemon<'_>>, Vec<ReadySidecar<'_>>) {
    let daemons = members.iter().filter_map(|member| member.program.daemon()).map(ready_daemon);
    (daemons.collect(), members.iter().filter_map(|member| member.program.sidecar()).map(ready_sidecar).collect())
}

/// Tells the user how to reach the mesh.
pub(super) fn next_steps(members: &[Member], daemon_program: &Path) -> Vec<String> {
    let mut daemons = members.iter().filter_map(|member| member.program.daemon());
    let Some(first) = daemons.next() else { return Vec::new() };
    let exports = exports(members);
    let first_message = if exports.is_empty() {
        // Both daemons must belong to the same mesh.
        let publisher = daemons.rfind(|daemon| daemon.node == first.node).unwrap_or(first);
        first_message_by_socket(daemon_program, first, publisher)
    } else {
        first_message_after_export(daemon_program)
    };

    let mut lines = vec![String::new()];
    lines.extend(exports);
    lines.push(format!("Each daemon serves /readyz and /metrics: http://{}/metrics", first.admin));
    lines.extend(first_message);
    lines.push("Ctrl-C stops everything.".to_owned());
    lines
}

/// A paragraph with the `export` command of each sidecar.
fn exports(members: &[Member]) -> Vec<String> {
    let mut lines = Vec::new();
    for Member { program, label, .. } in members {
        let Some(sidecar) = program.sidecar() else { continue };
        let export = table::export_command(sidecar.listen, &sidecar.token, sidecar.files_if_any().as_deref());
        lines.push(format!("Paste this into your other shells to use {label}:"));
        lines.push(format!("  {export}"));
        if let Some(url) = sidecar.metrics_url() {
            lines.push(format!("Its metrics are at {url}"));
        }
        lines.push(String::new());
    }
    lines
}

fn first_message_by_socket(program: &Path, subscriber: &Daemon, publisher: &Daemon) -> Vec<String> {
    let [subscribe, publish] = table::example_commands(program, &subscriber.socket, &publisher.socket);
    vec![FIRST_MESSAGE.to_owned(), format!("  {subscribe}"), format!("  {publish}")]
}

fn first_message_after_export(program: &Path) -> Vec<String> {
    let program = table::shell_quote(program);
    // With http_proxy set, curl would send the token there.
    let curl = "curl --noproxy '*' -H \"Authorization: Bearer $(cat $OVERLAY_TOKEN_FILE)\"";
    vec![
        FIRST_MESSAGE.to_owned(),
        format!("  {program} sub news"),
        format!("  {program} pub news hello"),
        "Or over HTTP, like an application:".to_owned(),
        format!("  {curl} -N \"$OVERLAY_URL/messages?topic=news\""),
        format!("  {curl} -d hello $OVERLAY_URL/topics/news"),
    ]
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
        metrics_url: sidecar.metrics_url(),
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

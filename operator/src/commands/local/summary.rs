//! What is said about a mesh that is ready: its addresses, and how to use it.

use std::path::Path;

use overlay_api::resource::Permissions;
use overlay_protocol::identity::TopicFilter;

use super::events::{ReadyDaemon, ReadySidecar};
use super::members::Member;
use super::plan::{Daemon, Sidecar};
use super::table::{self, Row};

pub(super) fn addresses(members: &[Member]) -> (Vec<ReadyDaemon<'_>>, Vec<ReadySidecar<'_>>) {
    let daemons = members.iter().filter_map(|member| member.program.daemon()).map(ready_daemon);
    (daemons.collect(), members.iter().filter_map(|member| member.program.sidecar()).map(ready_sidecar).collect())
}

/// Tells the user how to reach the mesh.
pub(super) fn next_steps(members: &[Member], daemon_program: &Path) -> Vec<String> {
    let mut daemons = members.iter().filter_map(|member| member.program.daemon());
    let Some(first) = daemons.next() else { return Vec::new() };
    let first_message = first_message_after_export(daemon_program, members).unwrap_or_else(|| {
        // Both daemons must belong to the same mesh.
        let publisher = daemons.rfind(|daemon| daemon.node == first.node).unwrap_or(first);
        first_message_by_socket(daemon_program, first, publisher)
    });

    let mut lines = vec![String::new()];
    lines.extend(exports(members));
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
    let heading = "Subscribe in another shell, then publish in a third:".to_owned();
    vec![heading, format!("  {subscribe}"), format!("  {publish}")]
}

/// The commands for a first message as an application. None unless a sidecar's permissions allow both.
fn first_message_after_export(program: &Path, members: &[Member]) -> Option<Vec<String>> {
    let (sidecar, topic) = members.iter().find_map(|member| {
        let topic = example_topic(&member.program.sidecar()?.permissions)?;
        Some((&member.label, topic))
    })?;
    let program = table::shell_quote(program);
    // With http_proxy set, curl would send the token there.
    let curl = "curl --noproxy '*' -H \"Authorization: Bearer $(cat $OVERLAY_TOKEN_FILE)\"";
    Some(vec![
        format!("As an application of {sidecar}, subscribe in one shell, then publish in another:"),
        format!("  {program} sub {topic}"),
        format!("  {program} pub {topic} hello"),
        "Or over HTTP:".to_owned(),
        format!("  {curl} -N \"$OVERLAY_URL/messages?topic={topic}\""),
        format!("  {curl} -d hello $OVERLAY_URL/topics/{topic}"),
    ])
}

/// A topic that is allowed for both publishing and subscribing: `news`, or else one that is made from a permission.
fn example_topic(Permissions { publish, subscribe, .. }: &Permissions) -> Option<String> {
    let is_allowed =
        |topic: TopicFilter| [publish, subscribe].iter().all(|list| list.iter().any(|filter| filter.covers(&topic)));
    let patterns = std::iter::once("*").chain(publish.iter().chain(subscribe).map(TopicFilter::as_str));
    let mut candidates = patterns.map(|pattern| pattern.replace('*', "news"));
    candidates.find(|topic| needs_no_escape(topic) && topic.parse().is_ok_and(is_allowed))
}

/// Whether the topic can stand as it is in a shell's command and in a URL.
fn needs_no_escape(topic: &str) -> bool {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "._-/:".contains(character);
    topic.chars().all(is_plain) && !topic.starts_with('-')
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_has_a_topic_that_the_sidecar_allows() {
        let filters = |list: &str| list.split_whitespace().map(|filter| filter.parse().unwrap()).collect();
        for (publish, subscribe, expected) in [
            ("orders news", "*", Some("news")),
            ("orders.*", "*", Some("orders.news")),
            ("audit orders.*", "orders.paid", Some("orders.paid")),
            ("$(id) a&b -q orders", "*", Some("orders")),
            ("news", "orders", None),
        ] {
            let permissions =
                Permissions { publish: filters(publish), subscribe: filters(subscribe), ..Permissions::default() };
            assert_eq!(example_topic(&permissions).as_deref(), expected, "{publish}; {subscribe}");
        }
    }
}

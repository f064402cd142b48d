//! Formats the table of daemons, and the commands to try.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use overlay_process::table;

use super::lifecycle::{Lifecycle, Phase};

const HEADINGS: [&str; 7] = ["NAME", "STATUS", "SESSIONS", "RESTARTS", "ADDRESS", "ADMIN", "SOCKET"];
/// The columns that a narrow terminal loses, in this order.
const OPTIONAL_COLUMNS: [&str; 4] = ["SOCKET", "SESSIONS", "RESTARTS", "ADDRESS"];
const GAP: usize = 3;

/// What the table shows of one daemon.
#[derive(Debug)]
pub(super) struct Row<'a> {
    pub(super) name: &'a str,
    pub(super) lifecycle: &'a Lifecycle,
    pub(super) address: SocketAddr,
    pub(super) admin: Option<SocketAddr>,
    pub(super) socket: Option<&'a Path>,
}

/// Returns the headings and a line for each row. Leaves out whole columns to fit into `width`, if there is one.
pub(super) fn render(rows: &[Row<'_>], now: Duration, width: Option<usize>) -> Vec<String> {
    let cells = rows.iter().map(|row| {
        let sessions = match row.lifecycle.phase() {
            Phase::Running { sessions: Some(sessions), .. } => sessions.to_string(),
            _ => "-".to_owned(),
        };
        let or_dash = |cell: Option<String>| cell.unwrap_or_else(|| "-".to_owned());
        let restarts = row.lifecycle.restarts().to_string();
        [
            row.name.to_owned(),
            status(row.lifecycle, now),
            sessions,
            restarts,
            row.address.to_string(),
            or_dash(row.admin.map(|admin| admin.to_string())),
            or_dash(row.socket.map(|socket| socket.display().to_string())),
        ]
    });
    let cells: Vec<_> = std::iter::once(HEADINGS.map(str::to_owned)).chain(cells).collect();

    let is_too_wide = |line: &String| width.is_some_and(|width| line.chars().count() > width);
    let mut lines = Vec::new();
    for hidden in 0..=OPTIONAL_COLUMNS.len() {
        lines = table::align(cells.iter().map(|row| without_columns(row, &OPTIONAL_COLUMNS[..hidden])), GAP);
        if !lines.iter().any(is_too_wide) {
            break;
        }
    }
    lines.iter().map(|line| fit(line, width)).collect()
}

fn without_columns(row: &[String], hidden: &[&str]) -> Vec<String> {
    let shown = row.iter().zip(HEADINGS).filter(|(_, heading)| !hidden.contains(heading));
    shown.map(|(cell, _)| cell.clone()).collect()
}

/// Cuts a line at `width`. A wrapped line would take two rows, and the table could not be redrawn in place.
pub(super) fn fit(line: &str, width: Option<usize>) -> String {
    match width {
        Some(width) if line.chars().count() > width => {
            line.chars().take(width.saturating_sub(1)).chain(std::iter::once('…')).collect()
        }
        _ => line.to_owned(),
    }
}

fn status(lifecycle: &Lifecycle, now: Duration) -> String {
    match lifecycle.phase() {
        Phase::Running { ready_since: Some(_), .. } => "Ready".to_owned(),
        Phase::Running { failed, .. } if failed.is_empty() => "Starting".to_owned(),
        Phase::Running { failed, .. } => {
            let names: Vec<_> = failed.iter().map(|condition| condition.name.as_str()).collect();
            format!("NotReady: {}", names.join(","))
        }
        Phase::Waiting { until } => {
            let wait = until.saturating_sub(now);
            format!("BackOff {}s", wait.as_secs() + u64::from(wait.subsec_nanos() > 0))
        }
        Phase::Stopping => "Stopping".to_owned(),
        Phase::Stopped => "Stopped".to_owned(),
    }
}

/// Returns two commands to paste into a shell: subscribe at one daemon, publish at another.
pub(super) fn example_commands(program: &Path, subscribe_at: &Path, publish_at: &Path) -> [String; 2] {
    let program = shell_quote(program);
    [
        format!("{program} sub news --socket {}", shell_quote(subscribe_at)),
        format!("{program} pub news hello --socket {}", shell_quote(publish_at)),
    ]
}

/// Returns the command that gives a shell the variables of an application's pod.
pub(super) fn export_command(listen: SocketAddr, token: &Path, files: Option<&Path>) -> String {
    let files = files.map(|files| format!(" OVERLAY_FILES={}", shell_quote(files))).unwrap_or_default();
    format!("export OVERLAY_URL=http://{listen} OVERLAY_TOKEN_FILE={}{files}", shell_quote(token))
}

/// Quotes a path for a POSIX shell, if it needs quotes.
pub(super) fn shell_quote(path: &Path) -> String {
    let text = path.display().to_string();
    let plain = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+:@%,=".contains(c));
    if plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::local::lifecycle::{FailedCondition, Gauges, ProbeResult};

    fn lifecycles() -> [Lifecycle; 6] {
        let running = || {
            let mut lifecycle = Lifecycle::new();
            assert!(lifecycle.poll_start(Duration::ZERO));
            lifecycle
        };
        let mut ready = running();
        ready.handle_probe(
            Duration::ZERO,
            ProbeResult::Ready { gauges: Some(Gauges { sessions: Some(2), unpaired_objects: 0 }) },
        );
        let mut not_ready = running();
        not_ready.handle_probe(
            Duration::ZERO,
            ProbeResult::NotReady {
                failed: ["peers", "kms"]
                    .map(|name| FailedCondition { name: name.into(), reason: "none".into() })
                    .into(),
                gauges: Some(Gauges { sessions: Some(0), unpaired_objects: 0 }),
            },
        );
        let mut exited = running();
        exited.handle_exit(Duration::from_millis(500), "killed".into());
        let mut stopping = running();
        stopping.handle_stop();
        let mut stopped = Lifecycle::new();
        stopped.handle_stop();
        [running(), ready, not_ready, exited, stopping, stopped]
    }

    #[test]
    fn the_table_has_a_row_for_each_daemon() {
        let lifecycles = lifecycles();
        let rows: Vec<_> = lifecycles
            .iter()
            .map(|lifecycle| Row {
                name: "mesh-0",
                lifecycle,
                address: "127.0.0.1:20000".parse().unwrap(),
                admin: Some("127.0.0.1:20001".parse().unwrap()),
                socket: Some(Path::new("/run/o.sock")),
            })
            .collect();
        let table = render(&rows, Duration::from_millis(600), None);
        let want = [
            "NAME     STATUS                SESSIONS   RESTARTS   ADDRESS           ADMIN             SOCKET",
            "mesh-0   Starting              -          0          127.0.0.1:20000   127.0.0.1:20001   /run/o.sock",
            "mesh-0   Ready                 2          0          127.0.0.1:20000   127.0.0.1:20001   /run/o.sock",
            "mesh-0   NotReady: peers,kms   0          0          127.0.0.1:20000   127.0.0.1:20001   /run/o.sock",
            "mesh-0   BackOff 1s            -          1          127.0.0.1:20000   127.0.0.1:20001   /run/o.sock",
            "mesh-0   Stopping              -          0          127.0.0.1:20000   127.0.0.1:20001   /run/o.sock",
            "mesh-0   Stopped               -          0          127.0.0.1:20000   127.0.0.1:20001   /run/o.sock",
        ];
        assert_eq!(table, want);
        let standard = render(&rows, Duration::ZERO, Some(80));
        assert_eq!(standard[2], "mesh-0   Ready                 0          127.0.0.1:20000   127.0.0.1:20001");
        let narrow = render(&rows, Duration::ZERO, Some(20));
        assert!(narrow.iter().all(|line| line.chars().count() <= 20), "{narrow:?}");
        assert_eq!(narrow[1], "mesh-0   Starting  …");
    }

    #[test]
    fn example_commands_are_quoted_for_a_shell() {
        let table = [
            ("/opt/overlay-daemon", "/opt/overlay-daemon sub news --socket /run/a.sock"),
            ("/my tools/overlay-daemon", "'/my tools/overlay-daemon' sub news --socket /run/a.sock"),
            ("/it's/overlay-daemon", r"'/it'\''s/overlay-daemon' sub news --socket /run/a.sock"),
        ];
        for (program, want) in table {
            let [sub, publish] =
                example_commands(Path::new(program), Path::new("/run/a.sock"), Path::new("/run/b.sock"));
            assert_eq!(sub, want);
            assert!(publish.ends_with(" pub news hello --socket /run/b.sock"));
        }
    }
}

//! The events that `--output json` prints, one JSON object per line.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Serialize, Serializer};

/// One line of output. The first one is always `ready`.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub(super) enum Event<'a> {
    /// All daemons are ready for the first time.
    Ready {
        /// In the order of the manifests, then by ordinal.
        daemons: Vec<ReadyDaemon<'a>>,
        /// In the order of the manifests. Left out if there are none.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        sidecars: Vec<ReadySidecar<'a>>,
    },
    /// An edit of the manifests has been applied, and all daemons are ready.
    Changed { daemons: Vec<ReadyDaemon<'a>>, sidecars: Vec<ReadySidecar<'a>> },
    /// A daemon exited although nothing stopped it.
    Exited {
        namespace: &'a str,
        name: &'a str,
        reason: &'a str,
        #[serde(rename = "restart_in_ms", serialize_with = "milliseconds")]
        restart_in: Duration,
    },
    /// A daemon was restarted.
    Started { namespace: &'a str, name: &'a str },
    /// All daemons have stopped. This is the last line.
    Stopped,
}

/// The addresses of a daemon.
#[derive(Debug, Serialize)]
pub(super) struct ReadyDaemon<'a> {
    pub(super) namespace: &'a str,
    pub(super) name: &'a str,
    pub(super) socket: &'a Path,
    pub(super) address: SocketAddr,
    pub(super) admin: SocketAddr,
}

/// What an application needs for a sidecar.
#[derive(Debug, Serialize)]
pub(super) struct ReadySidecar<'a> {
    pub(super) namespace: &'a str,
    pub(super) name: &'a str,
    pub(super) url: String,
    pub(super) token_file: &'a Path,
    /// The folder with its application's files, if that has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) files: Option<PathBuf>,
    /// Present with `spec.sidecar.metricsPort`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) metrics_url: Option<String>,
}

/// An event with the version of the output. New members don't change it.
#[derive(Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    event: &'a Event<'a>,
    format: u32,
}

impl Event<'_> {
    /// The event as one line of JSON, without a line break.
    pub(super) fn to_line(&self) -> Result<String, serde_json::Error> {
        serde_json::to_string(&Line { event: self, format: 1 })
    }
}

fn milliseconds<S: Serializer>(wait: &Duration, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scripts parse these lines, so their format must not change.
    #[test]
    fn events_have_a_fixed_format() {
        let namespace = "default";
        let name = "mesh-0";
        let daemon = ReadyDaemon {
            namespace,
            name,
            socket: Path::new("/run/user/1000/overlay/default.mesh-0/overlay.sock"),
            address: "127.0.0.1:21001".parse().unwrap(),
            admin: "127.0.0.1:21002".parse().unwrap(),
        };
        let sidecar = ReadySidecar {
            metrics_url: None,
            namespace,
            name: "mesh-sidecar",
            url: "http://127.0.0.1:1".to_owned(),
            token_file: Path::new("/t"),
            files: None,
        };
        let table = [
            (
                Event::Ready { daemons: vec![daemon], sidecars: vec![] },
                r#"{"event":"ready","daemons":[{"namespace":"default","name":"mesh-0","socket":"/run/user/1000/overlay/default.mesh-0/overlay.sock","address":"127.0.0.1:21001","admin":"127.0.0.1:21002"}],"format":1}"#,
            ),
            (
                Event::Ready { daemons: vec![], sidecars: vec![sidecar] },
                r#"{"event":"ready","daemons":[],"sidecars":[{"namespace":"default","name":"mesh-sidecar","url":"http://127.0.0.1:1","token_file":"/t"}],"format":1}"#,
            ),
            (
                Event::Exited {
                    namespace,
                    name,
                    reason: "killed by \"SIGKILL\"\nline",
                    restart_in: Duration::from_millis(1_500),
                },
                r#"{"event":"exited","namespace":"default","name":"mesh-0","reason":"killed by \"SIGKILL\"\nline","restart_in_ms":1500,"format":1}"#,
            ),
            (
                Event::Started { namespace, name },
                r#"{"event":"started","namespace":"default","name":"mesh-0","format":1}"#,
            ),
            (Event::Stopped, r#"{"event":"stopped","format":1}"#),
        ];
        for (event, want) in table {
            let line = event.to_line().unwrap();
            assert_eq!(line, want);
            assert!(!line.contains('\n'), "one line");
        }
    }
}

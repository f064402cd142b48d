//! The admin port of a daemon, for pods that have no kubelet.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::Result;
use serde_json::{Value, json};

use super::world::World;

const IDLE_DAEMON: &str = include_str!("../../../operator/api/src/daemon_admin/idle-daemon.prom");

/// What the daemon answers.
pub(crate) struct FakeDaemon<'a> {
    pub(crate) version: &'a str,
    /// The series in which it differs from an idle daemon.
    pub(crate) metrics: &'a str,
}

impl FakeDaemon<'_> {
    /// Runs `case` while the daemon answers for `pod`.
    pub(crate) fn run(
        &self,
        world: &World,
        namespace: &str,
        pod: &str,
        case: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        // The port is fixed, so each run takes its own address on loopback.
        let [.., high, low] = std::process::id().to_be_bytes();
        let address = Ipv4Addr::new(127, 201, high, low);
        let listener = TcpListener::bind((address, 9600))?;
        let container = json!({ "name": "overlay-daemon", "started": true, "state": { "running": {} } });
        let status = json!({ "podIP": address, "containerStatuses": [container] });
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                for stream in listener.incoming().flatten().take_while(|_| !is_over.load(Ordering::SeqCst)) {
                    self.respond(stream);
                }
            });
            let result = set_status(world, namespace, &format!("pod/{pod}"), &status).and_then(|()| case());
            is_over.store(true, Ordering::SeqCst);
            TcpStream::connect(listener.local_addr()?)?;
            result
        })
    }

    fn respond(&self, mut stream: TcpStream) {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let body = if head.first().is_some_and(|line| line.contains("/readyz")) {
            json!({ "config": "unknown", "peers": "unknown", "version": self.version }).to_string()
        } else {
            format!("{}\n{IDLE_DAEMON}", self.metrics)
        };
        write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).ok();
    }
}

/// Merges `status` into that of `object`, which is `KIND/NAME`.
pub(crate) fn set_status(world: &World, namespace: &str, object: &str, status: &Value) -> Result<()> {
    let patch = json!({ "status": status }).to_string();
    world
        .admin()
        .run(&["patch", "-n", namespace, object, "--subresource=status", "--type=merge", "-p", &patch])
        .map(drop)
}

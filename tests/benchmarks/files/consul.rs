//! Three Consul servers with their files in memory and without TLS, and instances of consul-template that ask them directly.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::{http, local_mesh, programs, wait};
use serde_json::json;
use tempfile::TempDir;

use super::arrival::{self, ensure_equal};

pub(super) struct Consul {
    // Fields drop in this order: the processes end before their files are removed.
    _templates: Vec<Process>,
    _servers: Vec<Process>,
    address: SocketAddr,
    copies: Vec<PathBuf>,
    _folders: [TempDir; 2],
}

impl Consul {
    pub(super) fn start(followers: usize) -> Result<Self> {
        let data = local_mesh::runtime_folder()?;
        let ports = free_ports::<9>()?;
        let addresses = [0, 1, 2].map(|index| SocketAddr::from(([127, 0, 0, 1], ports[index])));
        let mut servers = Vec::new();
        for index in 0..3 {
            let config = json!({
                "server": true, "bootstrap_expect": 3, "node_name": format!("server-{index}"), "log_level": "warn",
                "data_dir": data.path().join(index.to_string()), "bind_addr": "127.0.0.1",
                "retry_join": [format!("127.0.0.1:{}", ports[3])], "retry_interval": "1s",
                "disable_update_check": true, "performance": {"raft_multiplier": 1},
                "ports": {"http": ports[index], "serf_lan": ports[3 + index], "server": ports[6 + index], "serf_wan": -1, "dns": -1},
            });
            let file = data.path().join(format!("{index}.json"));
            fs::write(&file, config.to_string())?;
            servers.push(Process::start("consul", Path::new("consul"), &file.with_extension("log"), |command| {
                command.args(["agent", "-config-file"]).arg(&file);
            })?);
        }
        for address in addresses {
            let has_leader = || {
                servers.iter_mut().try_for_each(Process::check)?;
                Ok(http::get(address, "/v1/status/leader").is_ok_and(|answer| answer.body.contains(':')))
            };
            wait::until_true("a leader", has_leader).context("this benchmark needs consul in the PATH")?;
        }

        let folder = tempfile::tempdir()?;
        let template = folder.path().join("template");
        fs::write(&template, r#"{{ keyOrDefault "file" "none" }}"#)?;
        let copies: Vec<PathBuf> = (0..followers).map(|index| folder.path().join(index.to_string())).collect();
        let mut templates = Vec::new();
        for (copy, address) in copies.iter().zip(addresses.iter().cycle()) {
            let mut process = Process::start(
                "consul-template",
                Path::new("consul-template"),
                &copy.with_extension("log"),
                |command| {
                    command.arg(format!("-consul-addr={address}")).arg("-kill-signal=SIGTERM");
                    command.arg(format!("-template={}:{}", template.display(), copy.display()));
                },
            )?;
            let has_rendered = || process.check().map(|()| copy.exists());
            wait::until_true("a first file", has_rendered)
                .context("this benchmark needs consul-template in the PATH")?;
            templates.push(process);
        }
        Ok(Self { _templates: templates, _servers: servers, address: addresses[0], copies, _folders: [data, folder] })
    }

    /// The milliseconds until the last instance has a file. curl writes it, since it starts faster than `consul kv put`.
    pub(super) fn put_ms(&self, original: &Path) -> Result<f64> {
        let mut curl = programs::command("curl");
        curl.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--header", "Expect:", "--upload-file"]);
        curl.arg(original).arg(format!("http://{}/v1/kv/file", self.address));
        let elapsed = arrival::measure(&mut curl, &self.copies)?.since_start_ms;
        self.copies.iter().try_for_each(|copy| ensure_equal(original, copy))?;
        Ok(elapsed)
    }
}

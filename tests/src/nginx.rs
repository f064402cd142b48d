//! nginx with one process and one server.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;

use anyhow::{Context, Result};

use crate::ports::free_ports;
use crate::process::Process;
use crate::wait;

/// Starts it in a folder. `server` gets the address, and returns the content of the block `server`.
///
/// # Errors
/// nginx is not installed, or refuses the configuration.
pub fn start(folder: &Path, server: impl FnOnce(SocketAddr) -> String) -> Result<(Process, SocketAddr)> {
    let [port] = free_ports()?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path temp;")).concat();
    let config = format!(
        "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {temporary} server {{ {} }} }}",
        server(address)
    );
    fs::write(folder.join("nginx.conf"), config)?;
    let mut process = Process::start("nginx", Path::new("nginx"), &folder.join("nginx.log"), |command| {
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(folder);
    })?;
    let listens = || process.check().map(|()| TcpStream::connect(address).is_ok());
    wait::until_true("nginx to listen", listens).context("this needs nginx")?;
    Ok((process, address))
}

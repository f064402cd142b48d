//! nginx, which serves one file from memory over TLS 1.3.

use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use overlay_tests::process::Process;
use overlay_tests::{local_mesh, objects, wait};
use tempfile::TempDir;

pub(super) struct Server {
    _process: Process,
    folder: TempDir,
    address: SocketAddr,
}

impl Server {
    pub(super) fn start(size: u64) -> Result<Self> {
        let (folder, address) = (local_mesh::runtime_folder()?, TcpListener::bind("127.0.0.1:0")?.local_addr()?);
        let file = |name: &str| folder.path().join(name);
        let certified = rcgen::generate_simple_self_signed([address.ip().to_string()])?;
        fs::write(file("tls.crt"), certified.cert.pem())?;
        fs::write(file("tls.key"), certified.signing_key.serialize_pem())?;
        objects::write_file(&file("object"), size)?;
        let temporary =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path temp;")).concat();
        let config = format!(
            "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {temporary} server {{
               listen {address} ssl; ssl_protocols TLSv1.3; ssl_certificate tls.crt; ssl_certificate_key tls.key; root .;
             }} }}"
        );
        fs::write(file("nginx.conf"), config)?;
        let mut process = Process::start("nginx", Path::new("nginx"), &file("log"), |command| {
            command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(folder.path());
        })?;
        let listens = || process.check().map(|()| TcpStream::connect(address).is_ok());
        wait::until_true("nginx to listen", listens).context("this benchmark needs nginx and curl")?;
        Ok(Self { _process: process, folder, address })
    }

    pub(super) fn curl(&self) -> Command {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--cacert"])
            .arg(self.folder.path().join("tls.crt"));
        curl.arg(format!("https://{}/object", self.address));
        curl
    }
}

//! nginx, which serves one file from memory over TLS 1.3.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use anyhow::Result;
use overlay_tests::nginx;
use overlay_tests::process::Process;
use overlay_tests::{local_mesh, objects, programs};
use tempfile::TempDir;

pub(super) struct Server {
    _process: Process,
    folder: TempDir,
    address: SocketAddr,
}

impl Server {
    pub(super) fn start(size: u64) -> Result<Self> {
        let folder = local_mesh::runtime_folder()?;
        let file = |name: &str| folder.path().join(name);
        let certified = rcgen::generate_simple_self_signed([Ipv4Addr::LOCALHOST.to_string()])?;
        fs::write(file("tls.crt"), certified.cert.pem())?;
        fs::write(file("tls.key"), certified.signing_key.serialize_pem())?;
        objects::write_file(&file("object"), size)?;
        let (process, address) = nginx::start(folder.path(), |address| {
            format!(
                "listen {address} ssl; ssl_protocols TLSv1.3; ssl_certificate tls.crt; ssl_certificate_key tls.key; root .;"
            )
        })?;
        Ok(Self { _process: process, folder, address })
    }

    pub(super) fn curl(&self) -> Command {
        let mut curl = programs::command("curl");
        curl.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--cacert"])
            .arg(self.folder.path().join("tls.crt"));
        curl.arg(format!("https://{}/object", self.address));
        curl
    }
}

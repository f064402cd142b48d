//! A Kubernetes control plane: etcd, kube-apiserver and kube-controller-manager, with Node and RBAC
//! authorization. It has neither a scheduler nor a kubelet: pods are created and never run.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use tempfile::TempDir;

use crate::kubectl::Kubectl;
use crate::ports::free_ports;
use crate::process::Process;
use crate::programs::{Kubernetes, Parts};
use crate::wait::{self, Poll};

mod certificates;

pub use certificates::Authority;

/// Addresses of Services.
const SERVICE_RANGE: &str = "10.96.0.0/16";
/// More addresses of Services, if there is no node: its network has IPv4 only.
const SERVICE_RANGE_IPV6: &str = "fd00:96::/112";
/// First address of [`SERVICE_RANGE`], which is the API server's.
const SERVICE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);
/// The API server in the kubeconfigs of a cluster with nodes.
///
/// It is on loopback, because outside the cluster's network a private address may belong to another machine. It is not
/// 127.0.0.1, where this port is often a tunnel to a real cluster.
pub(crate) const CLUSTER_ENDPOINT: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 200, 0, 1), 6443);

/// Who can reach the API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Programs on this machine, on a free loopback port.
    Loopback,
    /// Kubelets and pods too. The Service `kubernetes` leads to this address, and no kubeconfig names it.
    Node(Ipv4Addr),
}

impl Reach {
    fn parts(self) -> Parts {
        match self {
            Self::Loopback => Parts::ControlPlane,
            Self::Node(_) => Parts::Cluster,
        }
    }

    /// The API server's address in kubeconfigs.
    const fn endpoint(self, free_port: u16) -> SocketAddrV4 {
        match self {
            Self::Loopback => SocketAddrV4::new(Ipv4Addr::LOCALHOST, free_port),
            Self::Node(_) => CLUSTER_ENDPOINT,
        }
    }
}

/// How the servers differ from their defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    Plain,
    /// As on OpenShift.
    ChecksOwners,
    Emulates(&'static str),
}

impl Variant {
    fn emulation(self) -> Option<String> {
        let Self::Emulates(version) = self else { return None };
        Some(format!("--emulated-version={version}"))
    }
}

/// A running control plane. It is stopped when dropped.
#[derive(Debug)]
pub struct ControlPlane {
    // Fields drop in this order: clients end before their server, and the folder is removed last.
    controllers: Process,
    api_server: Process,
    etcd: Process,
    endpoint: SocketAddrV4,
    authority: Authority,
    programs: Kubernetes,
    admin: Kubectl,
    folder: PathBuf,
    temporary: Option<TempDir>,
}

impl ControlPlane {
    /// Starts a control plane on loopback, in a temporary folder.
    pub fn start() -> Result<Self> {
        Self::start_on_loopback(Variant::Plain)
    }

    /// The same, with an API server that lets only those change the owners of an object who may delete it.
    pub fn start_like_openshift() -> Result<Self> {
        Self::start_on_loopback(Variant::ChecksOwners)
    }

    /// The same, with servers that behave as those of an earlier `version`, such as `1.36`.
    pub fn start_emulating(version: &'static str) -> Result<Self> {
        Self::start_on_loopback(Variant::Emulates(version))
    }

    fn start_on_loopback(variant: Variant) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("overlay-control-plane-").tempdir()?;
        let mut plane = Self::start_with(folder.path(), Reach::Loopback, variant)?;
        plane.temporary = Some(folder);
        Ok(plane)
    }

    /// Starts a control plane in the folder `at`, and waits until the API server and the controllers work.
    pub fn start_in(at: &Path, reach: Reach) -> Result<Self> {
        Self::start_with(at, reach, Variant::Plain)
    }

    fn start_with(at: &Path, reach: Reach, variant: Variant) -> Result<Self> {
        let programs = Kubernetes::find(reach.parts())?;
        let [etcd_client, etcd_peer, free] = free_ports()?;
        let endpoint = reach.endpoint(free);
        let authority = Authority::new("overlay-tests")?;
        write_credentials(&authority, *endpoint.ip(), at)?;
        let admin = Identity { endpoint, authority: &authority, folder: at }.client("admin", "system:masters")?;

        let etcd = start_etcd(&programs, at, etcd_client, etcd_peer)?;
        let mut api_server = start_api_server(&programs, at, etcd_client, reach, endpoint.port(), variant)?;
        let admin = Kubectl::new(programs.program("kubectl"), admin, at.join("kubectl-cache"));
        // The controller manager would wait for ten seconds only.
        wait::until("the API server", || {
            api_server.check()?;
            Ok(admin.get_raw("/readyz").map_or_else(|error| Poll::Pending(error.to_string()), Poll::Ready))
        })?;
        let controllers = start_controllers(&programs, at, admin.kubeconfig(), variant)?;
        let folder = at.to_owned();
        let mut plane =
            Self { controllers, api_server, etcd, endpoint, authority, programs, admin, folder, temporary: None };
        plane.wait_until_ready()?;
        Ok(plane)
    }

    /// kubectl as a cluster administrator.
    pub fn admin(&self) -> &Kubectl {
        &self.admin
    }

    /// Folder of all files.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Address and CA of the API server, for kubeconfigs.
    pub fn identity(&self) -> Identity<'_> {
        Identity { endpoint: self.endpoint, authority: &self.authority, folder: &self.folder }
    }

    /// Fails with the end of a log if a process has ended.
    pub fn check(&mut self) -> Result<()> {
        self.etcd.check()?;
        self.api_server.check()?;
        self.controllers.check()
    }

    /// The three processes.
    pub fn processes(&self) -> [&Process; 3] {
        [&self.etcd, &self.api_server, &self.controllers]
    }

    /// The Kubernetes programs.
    pub fn programs(&self) -> &Kubernetes {
        &self.programs
    }

    /// Stops the API server process (SIGSTOP): requests hang, and connections stay open.
    pub fn freeze_api_server(&self) {
        self.api_server.signal(rustix::process::Signal::STOP);
    }

    /// Continues the API server process.
    pub fn thaw_api_server(&self) {
        self.api_server.signal(rustix::process::Signal::CONT);
    }

    /// kubectl with a bearer token, for a service account.
    pub fn with_token(&self, name: &str, token: &str) -> Result<Kubectl> {
        let path = self.identity().kubeconfig(name, &json!({ "token": token }))?;
        Ok(Kubectl::new(self.programs.program("kubectl"), path, self.folder.join("kubectl-cache")))
    }

    fn wait_until_ready(&mut self) -> Result<()> {
        wait::until_true("the control plane", || {
            self.check()?;
            // The controller manager creates it, and pods need it.
            Ok(self.admin.get("default", "serviceaccount", "default")?.is_some())
        })
    }
}

fn start_etcd(programs: &Kubernetes, at: &Path, client: u16, peer: u16) -> Result<Process> {
    Process::start("etcd", &programs.program("etcd"), &at.join("etcd.log"), |command| {
        let client = format!("http://127.0.0.1:{client}");
        let peer = format!("http://127.0.0.1:{peer}");
        command
            .arg(format!("--data-dir={}", at.join("etcd").display()))
            .args(["--unsafe-no-fsync", "--log-level=warn"])
            .arg(format!("--listen-client-urls={client}"))
            .arg(format!("--advertise-client-urls={client}"))
            .arg(format!("--listen-peer-urls={peer}"))
            .arg(format!("--initial-advertise-peer-urls={peer}"))
            .arg(format!("--initial-cluster=default={peer}"));
    })
}

fn start_api_server(
    programs: &Kubernetes,
    at: &Path,
    etcd: u16,
    reach: Reach,
    secure: u16,
    variant: Variant,
) -> Result<Process> {
    let service_ranges = match reach {
        Reach::Loopback => format!("{SERVICE_RANGE},{SERVICE_RANGE_IPV6}"),
        Reach::Node(_) => SERVICE_RANGE.to_owned(),
    };
    Process::start("kube-apiserver", &programs.program("kube-apiserver"), &at.join("kube-apiserver.log"), |command| {
        command
            .arg(format!("--etcd-servers=http://127.0.0.1:{etcd}"))
            .arg(format!("--secure-port={secure}"))
            .arg("--authorization-mode=Node,RBAC")
            .arg(format!("--service-cluster-ip-range={service_ranges}"))
            .arg("--service-account-issuer=https://kubernetes.default.svc")
            .arg(flag(at, "client-ca-file", "ca.crt"))
            .arg(flag(at, "tls-cert-file", "server.crt"))
            .arg(flag(at, "tls-private-key-file", "server.key"))
            .arg(flag(at, "service-account-key-file", "service-accounts.pub"))
            .arg(flag(at, "service-account-signing-key-file", "service-accounts.key"))
            .args(variant.emulation());
        if variant == Variant::ChecksOwners {
            command.arg("--enable-admission-plugins=OwnerReferencesPermissionEnforcement");
        }
        match reach {
            Reach::Loopback => command.args(["--bind-address=127.0.0.1", "--endpoint-reconciler-type=none"]),
            Reach::Node(address) => command
                .args(["--bind-address=0.0.0.0", "--enable-admission-plugins=NodeRestriction"])
                .arg(format!("--advertise-address={address}"))
                // No DNS server knows the name of the node: logs and exec need its address.
                .arg("--kubelet-preferred-address-types=InternalIP")
                .arg(flag(at, "kubelet-client-certificate", "kubelet-client.crt"))
                .arg(flag(at, "kubelet-client-key", "kubelet-client.key")),
        };
    })
}

fn start_controllers(programs: &Kubernetes, at: &Path, kubeconfig: &Path, variant: Variant) -> Result<Process> {
    let program = programs.program("kube-controller-manager");
    Process::start("kube-controller-manager", &program, &at.join("kube-controller-manager.log"), |command| {
        command
            .arg(format!("--kubeconfig={}", kubeconfig.display()))
            .args(["--secure-port=0", "--leader-elect=false", "--use-service-account-credentials=true"])
            .arg(flag(at, "root-ca-file", "ca.crt"))
            .arg(flag(at, "service-account-private-key-file", "service-accounts.key"))
            .args(variant.emulation());
    })
}

fn flag(at: &Path, name: &str, file: &str) -> String {
    format!("--{name}={}", at.join(file).display())
}

fn write_credentials(authority: &Authority, address: Ipv4Addr, at: &Path) -> Result<()> {
    let server = authority.server(&[Ipv4Addr::LOCALHOST, SERVICE_ADDRESS, address])?;
    let kubelet_client = authority.client("kube-apiserver-kubelet-client", "system:masters")?;
    let (signing, verifying) = certificates::signing_keys()?;
    for (file, text) in [
        ("ca.crt", authority.certificate()),
        ("server.crt", &server.certificate),
        ("server.key", &server.key),
        ("kubelet-client.crt", &kubelet_client.certificate),
        ("kubelet-client.key", &kubelet_client.key),
        ("service-accounts.key", &signing),
        ("service-accounts.pub", &verifying),
    ] {
        fs::write(at.join(file), text)?;
    }
    Ok(())
}

/// Creates kubeconfigs for an API server.
#[derive(Clone, Copy, Debug)]
pub struct Identity<'a> {
    endpoint: SocketAddrV4,
    authority: &'a Authority,
    folder: &'a Path,
}

impl Identity<'_> {
    /// Creates a kubeconfig for a user in a group, with a client certificate.
    pub fn client(&self, user: &str, group: &str) -> Result<PathBuf> {
        let credentials = self.authority.client(user, group)?;
        let user_data = json!({
            "client-certificate-data": base64(&credentials.certificate),
            "client-key-data": base64(&credentials.key),
        });
        self.kubeconfig(&user.replace(':', "-"), &user_data)
    }

    /// Writes a kubeconfig. It is JSON, which is valid YAML.
    fn kubeconfig(&self, name: &str, user: &serde_json::Value) -> Result<PathBuf> {
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "tests",
            "clusters": [{"name": "tests", "cluster": {
                "server": format!("https://{}", self.endpoint),
                "certificate-authority-data": base64(self.authority.certificate()),
            }}],
            "users": [{"name": name, "user": user}],
            "contexts": [{"name": "tests", "context": {"cluster": "tests", "user": name}}],
        });
        let path = self.folder.join(format!("{name}.kubeconfig"));
        fs::write(&path, serde_json::to_vec_pretty(&config)?).with_context(|| format!("writing {}", path.display()))?;
        Ok(path)
    }
}

/// Standard base64.
fn base64(text: &str) -> serde_json::Value {
    json!(STANDARD.encode(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::node::CONTROL_PLANE_ADDRESS;

    /// It only reads the files: with a wrong address, a connection would reach another machine.
    #[test]
    fn kubeconfigs_name_only_loopback() -> Result<()> {
        let authority = Authority::new("tests")?;
        let folder = tempfile::tempdir()?;
        for reach in [Reach::Loopback, Reach::Node(CONTROL_PLANE_ADDRESS)] {
            let identity = Identity { endpoint: reach.endpoint(1), authority: &authority, folder: folder.path() };
            let with_certificate = identity.client("system:node:node-1", "system:nodes")?;
            let with_token = identity.kubeconfig("operator", &json!({ "token": "none" }))?;
            for file in [with_certificate, with_token] {
                let config: serde_json::Value = serde_json::from_slice(&fs::read(file)?)?;
                assert_eq!(config["clusters"].as_array().map(Vec::len), Some(1));
                let url = config["clusters"][0]["cluster"]["server"].as_str().context("no server")?;
                let server: SocketAddrV4 = url.trim_start_matches("https://").parse()?;
                assert!(server.ip().is_loopback(), "{reach:?}: {url}");
            }
        }
        Ok(())
    }
}

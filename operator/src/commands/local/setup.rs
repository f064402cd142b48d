//! Turns manifests into programs to run, with their ports and files. It does so again after each edit.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use std::{fs, io};

use jsonwebtoken::dangerous::insecure_decode_claims;
use overlay_api::resource::OverlayNode;
use overlay_protocol::grant::VersionedClaims;
use rustix::process::{Resource, getrlimit};

use super::args::Args;
use super::config_files::ConfigFiles;
use super::credentials::{Credentials, CredentialsError};
use super::file_jobs::{self, Job};
use super::growth::Growth;
use super::inputs::{Inputs, Invalid, Manifests};
use super::plan::{self, PlanError, Sidecar};
use super::ports::Ports;
use super::program::Program;
use super::runtime_dir::{self, RuntimeDir, RuntimeDirError};

/// How many files this process has open for each program: two pipes, a handle and a probe.
const FILES_PER_PROGRAM: usize = 4;

/// The manifests cannot be run, or an edit of them cannot be applied.
#[derive(Debug, thiserror::Error)]
pub(super) enum SetupError {
    #[error(transparent)]
    Manifests(#[from] Invalid),
    #[error(transparent)]
    RuntimeDir(#[from] RuntimeDirError),
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error("too few files may be open for so many daemons: run `ulimit -n {0}` first")]
    OpenFiles(usize),
    #[error("there is no sidecar for applications: add spec.sidecar, such as {{publish: [\"*\"], subscribe: [\"*\"]}}")]
    NoSidecar,
    #[error("choose one of the sidecars: --sidecar {0}")]
    WhichSidecar(String),
    #[error("--listen {0}: {1}")]
    Listen(SocketAddr, io::Error),
    #[error("--token-file {}: this would replace what is there, which is no token: name a new file", .0.display())]
    TokenFile(PathBuf),
}

/// What runs for some manifests.
pub(super) struct Work {
    pub(super) programs: Vec<Program>,
    pub(super) jobs: Vec<Job>,
}

pub(super) struct Setup {
    pub(super) inputs: Inputs,
    pub(super) dir: RuntimeDir,
    pub(super) credentials: Credentials,
    pub(super) config_files: ConfigFiles,
    /// The sidecar for the command, `--listen` and `--token-file`, if one of these is given.
    pub(super) chosen: Option<Sidecar>,
    args: Args,
    root: PathBuf,
    is_usual_root: bool,
    ports: Ports,
    /// The manifests that were applied last.
    manifests: Arc<Manifests>,
    growth: Growth,
}

impl Setup {
    pub(super) fn new(args: Args, inputs: Inputs, nodes: &[OverlayNode]) -> Result<Self, SetupError> {
        let uid = rustix::process::geteuid().as_raw();
        let usual_root = runtime_dir::root(uid)?;
        runtime_dir::clean_numbered_roots(&usual_root, uid);
        // A fixed address or file would still be the other run's.
        let is_self_contained = !args.command.is_empty() && args.listen.is_none() && args.token_file.is_none();
        let acquire = if is_self_contained { RuntimeDir::acquire_any } else { RuntimeDir::acquire };
        let dir = acquire(&usual_root, nodes, uid)?;
        let root = dir.root().to_owned();
        if let Some(address) = args.listen {
            overlay_transport::listen::tcp(address).map_err(|error| SetupError::Listen(address, error))?;
        }
        if let Some(file) = args.token_file.as_ref().filter(|file| !may_replace(file)) {
            return Err(SetupError::TokenFile(file.clone()));
        }
        let credentials = Credentials::new(SystemTime::now())?;
        Ok(Self {
            inputs,
            dir,
            credentials,
            config_files: ConfigFiles::default(),
            chosen: None,
            args,
            is_usual_root: root == usual_root,
            root,
            ports: Ports::new(),
            manifests: Arc::default(),
            growth: Growth::default(),
        })
    }

    /// The runtime directory, if other programs would not look there.
    pub(super) fn unusual_root(&self) -> Option<&Path> {
        (!self.is_usual_root).then_some(&self.root)
    }

    /// Writes the files of the programs, and returns what is to run. Programs that run already keep their ports and keys.
    pub(super) fn apply(&mut self, manifests: Manifests) -> Result<Work, SetupError> {
        let growth = self.growth.after(&manifests.nodes);
        self.write(Arc::new(manifests), growth)
    }

    /// Applies the same manifests again, with the newcomers as ordinary members.
    pub(super) fn promote_newcomers(&mut self) -> Result<Work, SetupError> {
        self.write(Arc::clone(&self.manifests), self.growth.without_newcomers())
    }

    fn write(&mut self, manifests: Arc<Manifests>, growth: Growth) -> Result<Work, SetupError> {
        let nodes = &manifests.nodes;
        let Self { args, root, ports, .. } = self;
        let needed = plan::program_count(nodes) * FILES_PER_PROGRAM;
        if getrlimit(Resource::Nofile).current.is_some_and(|limit| limit < needed as u64) {
            return Err(SetupError::OpenFiles((2 * needed).next_power_of_two().max(1_024)));
        }
        let mut port_of = |owner: &Path, index| ports.get(owner, index);
        let daemons = plan::plan(nodes, &growth, root, &args.trust_domain, &mut port_of)?;
        let mut sidecars = plan::sidecars(nodes, &daemons, root, &mut port_of)?;
        let mut chosen = None;
        if args.needs_sidecar() {
            let sidecar = choose(&mut sidecars, args.sidecar.as_deref())?;
            args.listen.into_iter().for_each(|address| sidecar.listen_on(address));
            sidecar.shared_token.clone_from(&args.token_file);
            chosen = Some(sidecar.clone());
        }
        self.dir.lock(nodes)?;
        self.credentials.write(&mut self.dir, nodes, &daemons, &sidecars, SystemTime::now())?;
        self.config_files.write(&daemons)?;
        let jobs = file_jobs::plan(&manifests, &daemons, &sidecars);
        self.chosen = chosen;
        self.manifests = manifests;
        self.growth = growth;
        let programs = daemons.into_iter().map(Program::Daemon).chain(sidecars.into_iter().map(Program::Sidecar));
        Ok(Work { programs: programs.collect(), jobs })
    }
}

/// Whether nothing is there, or a token such as a killed run leaves.
fn may_replace(file: &Path) -> bool {
    let is_token = |text: String| insecure_decode_claims::<VersionedClaims>(text.trim()).is_ok();
    fs::symlink_metadata(file).ok().is_none_or(|it| it.is_file() && fs::read_to_string(file).is_ok_and(is_token))
}

/// The sidecar with this `NAME` or `NAMESPACE/NAME`, or else the only one. The name of a mesh means its shared sidecar,
/// and the name of an application means that application's sidecar.
fn choose<'a>(sidecars: &'a mut [Sidecar], name: Option<&str>) -> Result<&'a mut Sidecar, SetupError> {
    let full_name = |sidecar: &Sidecar| format!("{}/{}", sidecar.namespace, sidecar.name);
    let all: Vec<_> = sidecars.iter().map(full_name).collect();
    let is_named = |own: &str| name.is_none_or(|name| own == name || own.strip_suffix("-sidecar") == Some(name));
    let mut named = sidecars.iter_mut().filter(|sidecar| {
        is_named(&sidecar.name) || is_named(&full_name(sidecar)) || sidecar.application.as_deref().is_some_and(is_named)
    });
    match (named.next(), named.next()) {
        (Some(sidecar), None) => Ok(sidecar),
        _ if all.is_empty() => Err(SetupError::NoSidecar),
        _ => Err(SetupError::WhichSidecar(all.join(", or --sidecar "))),
    }
}

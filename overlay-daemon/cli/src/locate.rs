//! Finds the daemon's socket and the token for it if the command line does not name them.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use overlay_client::{TokenFile, UnverifiedClaims};
use overlay_protocol::grant::LOCAL_SUBJECT;
use overlay_transport::credentials::KmsError;

use super::args::SocketArgs;
use super::inspect::key_id;

/// The daemon's socket in a pod.
const POD_SOCKET: &str = "/run/overlay/overlay.sock";
/// Name of the socket in the folder of a local daemon.
const SOCKET_NAME: &str = "overlay.sock";
/// Name of the token file, in the same folder.
pub(super) const TOKEN_NAME: &str = "token";
/// What errors call that token file.
const TOKEN_BESIDE_SOCKET: &str = "token beside the socket";
/// `f_type` of tmpfs and ramfs, see statfs(2).
const IN_MEMORY: [u64; 2] = [0x0102_1994, 0x8584_58f6];
/// Maximum number of entries of a runtime folder that are searched.
const MAX_ENTRIES: usize = 4_096;

/// Why there is no socket or no token.
#[derive(Debug, thiserror::Error)]
pub(super) enum LocateError {
    /// No daemon runs where local daemons have their sockets.
    #[error(
        "no daemon found on this machine. Searched:{}\nStart one with 'overlay-operator local FILE', set OVERLAY_URL to a \
         sidecar, or pass --socket PATH or --connect HOST:PORT",
        indent(.0)
    )]
    NoneFound(Vec<String>),
    /// Several daemons run.
    #[error("several daemons are running. Choose one:{}", indent(.0))]
    SeveralFound(Vec<String>),
    /// The token cannot be read.
    #[error(transparent)]
    Token(KmsError),
    /// There is no token beside the socket.
    #[error("no token at {}: pass --token-file PATH or set OVERLAY_TOKEN_FILE", .0.display())]
    NoTokenBesideSocket(PathBuf),
    /// A daemon elsewhere has no socket beside which a token could be.
    #[error("--connect and OVERLAY_URL need a token: pass --token-file PATH or set OVERLAY_TOKEN_FILE")]
    NoTokenGiven,
}

fn indent(lines: &[String]) -> String {
    lines.iter().map(|line| format!("\n  {line}")).collect()
}

/// What the search depends on besides the command line.
pub(super) struct Environment {
    /// `OVERLAY_SOCKET`.
    socket: Option<OsString>,
    /// `OVERLAY_TOKEN_FILE`.
    token_file: Option<OsString>,
    /// `OVERLAY_URL`.
    pub(super) url: Option<String>,
    /// `XDG_RUNTIME_DIR`.
    runtime_dir: Option<OsString>,
    /// `OVERLAY_RUNTIME_DIR`, which `overlay-operator local` sets for a command whose mesh has a folder of its own.
    named_root: Option<OsString>,
    uid: u32,
    /// [`POD_SOCKET`], except in tests.
    pod_socket: PathBuf,
    /// `/dev/shm`, except in tests.
    shared_memory: PathBuf,
}

impl Environment {
    pub(super) fn of_process() -> Self {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        Self {
            socket: variable("OVERLAY_SOCKET"),
            token_file: variable("OVERLAY_TOKEN_FILE"),
            url: variable("OVERLAY_URL").map(|url| url.to_string_lossy().into_owned()),
            runtime_dir: variable("XDG_RUNTIME_DIR"),
            named_root: variable("OVERLAY_RUNTIME_DIR"),
            uid: rustix::process::geteuid().as_raw(),
            pod_socket: POD_SOCKET.into(),
            shared_memory: "/dev/shm".into(),
        }
    }

    /// Whether the command runs as an application: it has a sidecar and a token for it, and no socket of its own.
    pub(super) fn is_application(&self, args: &SocketArgs) -> bool {
        let has_sidecar_token = || self.token_file(args, None).is_ok_and(|file| is_for_certificates(&file));
        self.url.is_some() && self.own_socket(args).is_none() && has_sidecar_token()
    }

    /// The socket that is named, else the pod's.
    fn own_socket(&self, args: &SocketArgs) -> Option<PathBuf> {
        let named = args.socket.clone().or_else(|| self.socket.clone().map(Into::into));
        named.or_else(|| self.pod_socket.exists().then(|| self.pod_socket.clone()))
    }

    /// The socket to connect to: the one that is named, else the pod's, else that of the only local
    /// daemon, or of one in the mesh that `OVERLAY_TOKEN_FILE` belongs to.
    pub(super) fn socket(&self, args: &SocketArgs) -> Result<PathBuf, LocateError> {
        if let Some(path) = self.own_socket(args) {
            return Ok(path);
        }
        let mut searched = vec![format!("{}: does not exist", self.pod_socket.display())];
        let mut live = Vec::new();
        for folder in self.runtime_folders(&mut searched) {
            match sockets(&folder, self.uid) {
                Ok(sockets) if sockets.is_empty() => {
                    searched.push(format!("{}/*/{SOCKET_NAME}: none", folder.display()));
                }
                Ok(sockets) => {
                    for socket in sockets {
                        match UnixStream::connect(&socket) {
                            Ok(_) => live.push(socket),
                            Err(error) => searched.push(format!("{}: {error}", socket.display())),
                        }
                    }
                }
                Err(reason) => searched.push(format!("{}: {reason}", folder.display())),
            }
        }
        live.sort();
        if let Some(socket) = self.choose_by_token(&live) {
            return Ok(socket.clone());
        }
        // The two variables name a sidecar, and these daemons are not of its mesh.
        live.retain(|_| self.url.is_none() || self.token_file.is_none());
        match live.len() {
            0 => Err(LocateError::NoneFound(searched)),
            1 => Ok(live.remove(0)),
            _ => {
                let options = live.iter().map(|path| format!("--socket {}", path.display()));
                Err(LocateError::SeveralFound(options.collect()))
            }
        }
    }

    /// One of `sockets` in the mesh that the token of the variable is for. Meshes of the same name differ in their keys.
    fn choose_by_token<'a>(&self, sockets: &'a [PathBuf]) -> Option<&'a PathBuf> {
        let read = |path| TokenFile { label: TOKEN_NAME, path }.read().ok();
        let own = read(self.token_file.as_ref()?.into())?;
        let audience = UnverifiedClaims::of(&own).aud?;
        let mut by_key = BTreeMap::new();
        for socket in sockets {
            let Some(beside) = read(socket.with_file_name(TOKEN_NAME)) else { continue };
            if UnverifiedClaims::of(&beside).aud.as_ref() == Some(&audience) {
                by_key.entry(key_id(&beside)).or_insert(socket);
            }
        }
        if let Some(socket) = by_key.get(&key_id(&own)) {
            return Some(socket);
        }
        // A token of an earlier run may choose by the name alone. But a URL may lead to another mesh of that name, such
        // as a cluster's through a forwarded port.
        let is_unambiguous = self.url.is_none() && by_key.len() == 1;
        if is_unambiguous { by_key.into_values().next() } else { None }
    }

    /// The folders in which `overlay-operator local` keeps its daemons. Both are searched, since it may
    /// have run with another `XDG_RUNTIME_DIR` than this process.
    fn runtime_folders(&self, searched: &mut Vec<String>) -> Vec<PathBuf> {
        let named = self.named_root.as_deref().map(Path::new);
        if let Some(root) = named.filter(|root| root.is_absolute() && is_in_memory(root)) {
            return vec![root.to_owned()];
        }
        let mut folders = Vec::new();
        match self.runtime_dir.as_deref().map(Path::new) {
            Some(dir) if dir.is_absolute() && is_in_memory(dir) => folders.push(dir.join("overlay")),
            Some(dir) => searched.push(format!("XDG_RUNTIME_DIR={}: not on a tmpfs", dir.display())),
            None => {}
        }
        folders.push(self.shared_memory.join(format!("overlay-{}", self.uid)));
        folders
    }

    /// The file with the token for the daemon at `socket`, or for one elsewhere.
    pub(super) fn token_file(&self, args: &SocketArgs, socket: Option<&Path>) -> Result<TokenFile, LocateError> {
        if let Some(path) = &args.token_file {
            return Ok(TokenFile { label: "--token-file", path: path.clone() });
        }
        let beside =
            socket.map(|socket| TokenFile { label: TOKEN_BESIDE_SOCKET, path: socket.with_file_name(TOKEN_NAME) });
        let named = self.token_file.as_ref().map(|path| TokenFile { label: "OVERLAY_TOKEN_FILE", path: path.into() });
        match (named, beside) {
            // The variable may name the token of a sidecar, which only daemons elsewhere accept.
            (Some(named), Some(beside)) if beside.path.exists() && is_for_certificates(&named) => Ok(beside),
            (Some(file), _) | (None, Some(file)) => Ok(file),
            (None, None) => Err(LocateError::NoTokenGiven),
        }
    }
}

/// Whether the token in `file` is for clients with a certificate. No socket accepts it.
fn is_for_certificates(file: &TokenFile) -> bool {
    let subject = file.read().ok().and_then(|token| UnverifiedClaims::of(&token).sub);
    subject.is_some_and(|subject| subject != LOCAL_SUBJECT)
}

/// Reads the token in `file`. If it is missing, says which option names another.
pub(super) fn read_token(file: &TokenFile) -> Result<Bytes, LocateError> {
    file.read().map_err(|error| match error {
        KmsError::Read { source, .. }
            if file.label == TOKEN_BESIDE_SOCKET && source.kind() == io::ErrorKind::NotFound =>
        {
            LocateError::NoTokenBesideSocket(file.path.clone())
        }
        error => LocateError::Token(error),
    })
}

fn is_in_memory(path: &Path) -> bool {
    // The type of `f_type` differs between architectures. Its lower 32 bits are the number.
    rustix::fs::statfs(path).is_ok_and(|s| IN_MEMORY.contains(&((s.f_type as u64) & 0xffff_ffff)))
}

/// The sockets in the subfolders of `folder`. Only this user may have access to `folder`: its parent
/// may be writable for all, and the sockets could be somebody else's.
fn sockets(folder: &Path, uid: u32) -> Result<Vec<PathBuf>, String> {
    let metadata = match fs::symlink_metadata(folder) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err("does not exist".to_owned()),
        Err(error) => return Err(error.to_string()),
    };
    if !metadata.is_dir() || metadata.uid() != uid || metadata.mode() & 0o077 != 0 {
        return Err("skipped: not a folder that only this user can access".to_owned());
    }
    let entries = fs::read_dir(folder).map_err(|error| error.to_string())?;
    let sockets = entries.take(MAX_ENTRIES).flatten().map(|entry| entry.path().join(OsStr::new(SOCKET_NAME)));
    Ok(sockets.filter(|socket| fs::symlink_metadata(socket).is_ok()).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::net::UnixListener;

    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    /// A folder that stands for a machine's file system. In memory, like the real socket folders.
    struct Machine {
        dir: tempfile::TempDir,
        live: Vec<UnixListener>,
    }

    impl Machine {
        fn new() -> Self {
            let dir = tempfile::tempdir_in("/dev/shm").unwrap();
            Self { dir, live: Vec::new() }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.dir.path().join(name)
        }

        fn folder(&self, name: &str, mode: u32) {
            fs::create_dir_all(self.path(name)).unwrap();
            fs::set_permissions(self.path(name), fs::Permissions::from_mode(mode)).unwrap();
        }

        fn socket(&mut self, name: &str, live: bool) -> PathBuf {
            let path = self.path(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let listener = UnixListener::bind(&path).unwrap();
            self.live.extend(live.then_some(listener));
            path
        }

        fn environment(&self) -> Environment {
            Environment {
                socket: None,
                token_file: None,
                url: None,
                runtime_dir: None,
                named_root: None,
                uid: rustix::process::geteuid().as_raw(),
                pod_socket: self.path("pod/overlay.sock"),
                shared_memory: self.dir.path().to_owned(),
            }
        }

        fn user_folder(&self) -> String {
            format!("overlay-{}", rustix::process::geteuid().as_raw())
        }
    }

    fn find(machine: &Machine) -> Result<PathBuf, String> {
        machine.environment().socket(&SocketArgs::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn the_option_wins_over_the_variable_and_the_pod() {
        let mut machine = Machine::new();
        let pod = machine.socket("pod/overlay.sock", false);
        assert_eq!(find(&machine), Ok(pod), "in a pod, whether a daemon listens or not");
        let by_env = Environment { socket: Some("/env".into()), ..machine.environment() };
        assert_eq!(by_env.socket(&SocketArgs::default()).unwrap(), Path::new("/env"));
        let args = SocketArgs { socket: Some("/arg".into()), token_file: None };
        assert_eq!(by_env.socket(&args).unwrap(), Path::new("/arg"));
    }

    #[test]
    fn the_only_local_daemon_is_found() {
        let mut machine = Machine::new();
        let folder = machine.user_folder();
        let error = find(&machine).unwrap_err();
        assert!(
            error.contains("pod/overlay.sock: does not exist") && error.contains(&format!("{folder}: does not exist")),
            "{error}"
        );

        machine.folder(&folder, 0o700);
        assert!(find(&machine).unwrap_err().contains("overlay.sock: none"));

        machine.socket(&format!("{folder}/default.mesh-0/overlay.sock"), false);
        assert!(find(&machine).unwrap_err().contains("refused"), "nothing listens");

        let live = machine.socket(&format!("{folder}/default.mesh-1/overlay.sock"), true);
        assert_eq!(find(&machine), Ok(live.clone()), "one listens");

        let second = machine.socket(&format!("{folder}/default.mesh-2/overlay.sock"), true);
        let error = find(&machine).unwrap_err();
        for socket in [live, second] {
            assert!(error.contains(&format!("\n  --socket {}", socket.display())), "{error}");
        }
    }

    #[test]
    fn a_token_chooses_its_own_among_meshes_of_the_same_name() {
        let token = |key: &str| {
            let header = URL_SAFE_NO_PAD.encode(format!(r#"{{"alg":"EdDSA","kid":"{key}"}}"#));
            let claims = URL_SAFE_NO_PAD.encode(r#"{"aud":"spiffe://overlay.local/ns/default/overlaynode/mesh"}"#);
            format!("{header}.{claims}.s")
        };
        let mut machine = Machine::new();
        let folder = machine.user_folder();
        machine.folder(&folder, 0o700);
        let choose = |machine: &Machine, key: &str| {
            fs::write(machine.path("own"), token(key)).unwrap();
            let environment = Environment { token_file: Some(machine.path("own").into()), ..machine.environment() };
            environment.socket(&SocketArgs::default()).ok()
        };
        for (key, is_only_mesh) in [("a", true), ("b", false)] {
            let socket = machine.socket(&format!("{folder}/{key}/overlay.sock"), true);
            fs::write(socket.with_file_name(TOKEN_NAME), token(key)).unwrap();
            assert_eq!(choose(&machine, key), Some(socket));
            assert_eq!(choose(&machine, "of an earlier run").is_some(), is_only_mesh);
        }
    }

    #[test]
    fn a_folder_that_others_can_access_is_skipped() {
        let mut machine = Machine::new();
        let folder = machine.user_folder();
        machine.socket(&format!("{folder}/default.mesh-0/overlay.sock"), true);
        machine.folder(&folder, 0o755);
        assert!(find(&machine).unwrap_err().contains("not a folder that only this user can access"));
        machine.folder(&folder, 0o700);
        let other = Environment { uid: machine.environment().uid + 1, ..machine.environment() };
        fs::rename(machine.path(&folder), machine.path(&format!("overlay-{}", other.uid))).unwrap();
        assert!(other.socket(&SocketArgs::default()).unwrap_err().to_string().contains("only this user can access"));
    }

    #[test]
    fn a_runtime_folder_must_be_in_memory() {
        let mut machine = Machine::new();
        machine.folder("xdg/overlay", 0o700);
        let live = machine.socket("xdg/overlay/default.mesh-0/overlay.sock", true);
        let with = |dir: PathBuf| Environment { runtime_dir: Some(dir.into()), ..machine.environment() };
        assert_eq!(with(machine.path("xdg")).socket(&SocketArgs::default()).unwrap(), live);
        let error = with("/proc".into()).socket(&SocketArgs::default()).unwrap_err().to_string();
        assert!(error.contains("XDG_RUNTIME_DIR=/proc: not on a tmpfs"), "{error}");
    }

    #[test]
    fn the_token_option_wins_over_the_variable_and_the_socket() {
        let machine = Machine::new();
        let read =
            |of: &Environment, args: &SocketArgs, socket: Option<&Path>| read_token(&of.token_file(args, socket)?);
        let write = |name: &str, text: &str| fs::write(machine.path(name), text).unwrap();
        let socket = machine.path("overlay.sock");
        let none = SocketArgs::default();
        let environment = machine.environment();
        let missing = read(&environment, &none, Some(&socket)).unwrap_err().to_string();
        assert!(missing.contains("token") && missing.contains("--token-file"), "{missing}");
        assert!(matches!(read(&environment, &none, None), Err(LocateError::NoTokenGiven)));

        write("token", "be.si.de\n");
        write("env", "e.n.v");
        write("arg", "a.r.g");
        assert_eq!(read(&environment, &none, Some(&socket)).unwrap(), "be.si.de");
        let by_env = Environment { token_file: Some(machine.path("env").into()), ..environment };
        assert_eq!(read(&by_env, &none, Some(&socket)).unwrap(), "e.n.v");
        let sidecar = format!("h.{}.s", URL_SAFE_NO_PAD.encode(r#"{"sub":"spiffe://overlay.local/ns/a/client/b"}"#));
        write("env", &sidecar);
        assert_eq!(read(&by_env, &none, Some(&socket)).unwrap(), "be.si.de");
        assert_eq!(read(&by_env, &none, None).unwrap(), sidecar.as_bytes());
        write("env", "e.n.v");
        assert_eq!(read(&by_env, &none, Some(&machine.path("pod/overlay.sock"))).unwrap(), "e.n.v");
        let args = SocketArgs { token_file: Some(machine.path("arg")), socket: None };
        assert_eq!(read(&by_env, &args, None).unwrap(), "a.r.g");
        write("arg", "no token");
        assert!(read(&by_env, &args, None).unwrap_err().to_string().starts_with("--token-file: "));
    }
}

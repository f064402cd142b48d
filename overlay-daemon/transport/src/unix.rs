//! The Unix socket for local clients. The kernel reports the user of each client, which must be allowed
//! to connect. What a client may do is up to its token.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixStream};
use tokio::time::Instant;

use super::accept_backoff::AcceptBackoff;
use super::config::LiveConfig;
use super::descriptors::{DescriptorLimit, DescriptorPermit};
use super::error::AcceptError;
use crate::system::clock::Clock;

/// The socket's permissions: its owner and group may connect.
const MODE: u32 = 0o660;

/// Why the socket cannot be bound.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    /// Another daemon uses the socket.
    #[error("unix.socket: {}: another daemon is listening there", .0.display())]
    InUse(PathBuf),
    /// The path exists and is not a socket. It is not replaced.
    #[error("unix.socket: {}: exists and is not a socket", .0.display())]
    NotASocket(PathBuf),
    /// The system cannot create the socket.
    #[error("unix.socket: {}: {source}", path.display())]
    Bind {
        /// The socket.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// The connection of a local client.
#[derive(Debug)]
pub struct LocalConnection {
    /// The byte stream.
    pub stream: UnixStream,
    /// The client's user, as the kernel reports it.
    pub uid: u32,
    /// When HELLO must be answered.
    pub handshake_deadline: Instant,
    /// The file descriptor, to be held for as long as the connection.
    pub descriptor: DescriptorPermit,
}

/// The listening socket. Dropping it removes the socket's file.
pub struct LocalListener {
    socket: UnixListener,
    path: PathBuf,
    /// Device and inode of the socket's file, to recognise a file that replaced it.
    file: (u64, u64),
    own_uid: u32,
    allow_uids: Vec<u32>,
    config: LiveConfig,
    clock: Clock,
    descriptors: DescriptorLimit,
    backoff: AcceptBackoff,
}

impl LocalListener {
    /// Listens on `path`, whose folder must exist. Replaces a socket that nobody listens on.
    ///
    /// # Errors
    /// Another daemon listens there, the path is not a socket, or the system rejects it.
    pub fn bind(
        path: &Path,
        allow_uids: &[u32],
        config: impl Into<LiveConfig>,
        descriptors: DescriptorLimit,
        clock: Clock,
    ) -> Result<Self, LocalError> {
        let bind_error = |source| LocalError::Bind { path: path.to_owned(), source };
        remove_stale_socket(path)?;
        let socket = UnixListener::bind(path).map_err(bind_error)?;
        fs::set_permissions(path, fs::Permissions::from_mode(MODE)).map_err(bind_error)?;
        let file = fs::symlink_metadata(path).map_err(bind_error)?;
        Ok(Self {
            socket,
            path: path.to_owned(),
            file: (file.dev(), file.ino()),
            own_uid: rustix::process::geteuid().as_raw(),
            allow_uids: allow_uids.to_vec(),
            config: config.into(),
            clock,
            descriptors,
            backoff: AcceptBackoff::default(),
        })
    }

    /// Accepts the next client. Cancel safe. After an error, call it again: it pauses by itself.
    ///
    /// # Errors
    /// The client may not connect, or no connection was accepted. The listener stays usable.
    pub async fn accept(&mut self) -> Result<LocalConnection, AcceptError> {
        self.backoff.wait().await;
        let accepted = self.socket.accept().await;
        let (stream, _) = accepted.inspect_err(|error| self.backoff.handle_error(error, self.clock))?;
        let uid = stream.peer_cred()?.uid();
        if !self.allows(uid) {
            return Err(AcceptError::Forbidden(uid));
        }
        let descriptor = self.descriptors.try_acquire().ok_or(AcceptError::NoDescriptor)?;
        let handshake_deadline = self.clock.deadline(self.config.get().handshake_timeout);
        Ok(LocalConnection { stream, uid, handshake_deadline, descriptor })
    }

    fn allows(&self, uid: u32) -> bool {
        uid == 0 || uid == self.own_uid || self.allow_uids.contains(&uid)
    }
}

impl Drop for LocalListener {
    fn drop(&mut self) {
        let own = fs::symlink_metadata(&self.path).is_ok_and(|found| (found.dev(), found.ino()) == self.file);
        if own && let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove the Unix socket");
        }
    }
}

/// Removes a socket that nobody listens on.
fn remove_stale_socket(path: &Path) -> Result<(), LocalError> {
    let bind_error = |source| LocalError::Bind { path: path.to_owned(), source };
    let found = match fs::symlink_metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(bind_error(error)),
    };
    if !found.file_type().is_socket() {
        return Err(LocalError::NotASocket(path.to_owned()));
    }
    match BlockingStream::connect(path) {
        Ok(_) => Err(LocalError::InUse(path.to_owned())),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path).map_err(bind_error),
        Err(error) => Err(bind_error(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::CONFIG;

    #[tokio::test]
    async fn the_socket_is_private_and_replaces_only_stale_ones() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("overlay.sock");
        let bind = || LocalListener::bind(&path, &[], CONFIG, DescriptorLimit::new(1_024), Clock::start());
        let mut listener = bind().unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o660);
        assert!(matches!(bind(), Err(LocalError::InUse(_))), "another daemon listens");
        let _waiting = listener.accept().await.unwrap();

        let (client, accepted) = tokio::join!(tokio::net::UnixStream::connect(&path), listener.accept());
        assert!(client.is_ok());
        assert_eq!(accepted.unwrap().uid, rustix::process::geteuid().as_raw());

        drop(listener);
        assert!(!path.exists(), "the listener removes its file");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let stale = std::fs::symlink_metadata(&path).unwrap();
        let listener = bind().expect("the stale socket is replaced");
        drop((listener, stale));

        std::fs::write(&path, "not a socket").unwrap();
        assert!(matches!(bind(), Err(LocalError::NotASocket(_))));
        assert_eq!(std::fs::read(&path).unwrap(), b"not a socket");
        let no_folder = LocalListener::bind(
            &folder.path().join("no/overlay.sock"),
            &[],
            CONFIG,
            DescriptorLimit::new(1_024),
            Clock::start(),
        );
        assert!(matches!(no_folder, Err(LocalError::Bind { .. })));
    }
}

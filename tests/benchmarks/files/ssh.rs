//! An SSH server on loopback, with keys of its own and the cipher of the overlay's sessions. Each client has an open
//! connection (`ControlMaster`), as each follower has a session, so no handshake is measured.

use std::fs;
use std::net::TcpStream;
use std::path::Path;

use anyhow::{Context, Result};
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::{objects, programs, wait};
use tempfile::TempDir;

pub(super) struct Ssh {
    // Fields drop in this order: the processes end before their files are removed.
    masters: Vec<Process>,
    _server: Process,
    folder: TempDir,
}

impl Ssh {
    pub(super) fn start(clients: usize) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let path = folder.path();
        let [port] = free_ports::<1>()?;
        objects::output(
            programs::command("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(path.join("key")),
        )?;
        fs::write(path.join("hosts"), format!("* {}", fs::read_to_string(path.join("key.pub"))?))?;

        let at = path.display();
        let both = format!("Port {port}\nCiphers aes256-gcm@openssh.com\n");
        let client =
            format!("{both}IdentityFile {at}/key\nIdentityAgent none\nUserKnownHostsFile {at}/hosts\nBatchMode yes\n");
        // With another HOME, the shell that starts rsync does not run the user's `.bashrc`.
        let server = format!(
            "{both}ListenAddress 127.0.0.1\nHostKey {at}/key\nAuthorizedKeysFile {at}/key.pub\n\
             AuthenticationMethods publickey\nStrictModes no\nMaxStartups 128\nPidFile none\nSetEnv HOME={at}\n"
        );
        fs::write(path.join("client"), client)?;
        fs::write(path.join("server"), server)?;
        let mut server = Process::start("sshd", Path::new("/usr/sbin/sshd"), &path.join("log"), |command| {
            command.args(["-D", "-e", "-f"]).arg(path.join("server"));
        })?;
        let listens = || server.check().map(|()| TcpStream::connect(("127.0.0.1", port)).is_ok());
        wait::until_true("sshd to listen", listens)
            .context("this benchmark needs sshd, and as root its folder /run/sshd")?;

        let mut masters = Vec::new();
        for index in 0..clients {
            let socket = path.join(index.to_string());
            let mut master = Process::start("ssh", Path::new("ssh"), &socket.with_extension("log"), |command| {
                command.arg("-F").arg(path.join("client")).arg("-S").arg(&socket).args(["-M", "-N", "127.0.0.1"]);
            })?;
            wait::until_true("ssh to connect", || master.check().map(|()| socket.exists()))?;
            masters.push(master);
        }
        Ok(Self { masters, _server: server, folder })
    }

    /// The arguments with which each rsync fetches a folder from this server.
    pub(super) fn rsync_sources(&self, original: &Path) -> Vec<Vec<String>> {
        let at = self.folder.path().display();
        let source = |index| {
            vec![format!("--rsh=ssh -F {at}/client -S {at}/{index}"), format!("127.0.0.1:{}/", original.display())]
        };
        (0..self.masters.len()).map(source).collect()
    }
}

//! The client for the daemon that the command line names.

use std::path::PathBuf;
use std::sync::Arc;

use overlay_client::{Client, Endpoint, MeshEndpoint, TokenFile, UnverifiedClaims};
use overlay_protocol::config::{KeyExchange, Tls};
use overlay_sidecar::CredentialFiles;
use overlay_transport::credentials::ClientKeyReader;

use super::args::{RemoteArgs, SocketArgs, TargetArgs};
use super::error::CliError;
use super::locate::{Environment, LocateError, read_token};

/// Connects to a daemon on this machine, elsewhere, or through the sidecar of `OVERLAY_URL`. Also returns the file with the token for it.
pub(super) async fn connect(args: &TargetArgs) -> Result<(Client, TokenFile), CliError> {
    open(locate(args)?).await.map_err(|error| error.with_key_options(&args.remote))
}

/// The same for a command that needs the action `admin`, which no application has. It prefers a daemon of
/// `overlay-operator local` to the sidecar.
pub(super) async fn connect_as_admin(args: &TargetArgs) -> Result<(Client, TokenFile), CliError> {
    open(locate_daemon_first(args)?).await.map_err(|error| error.with_key_options(&args.remote))
}

/// Connects to a daemon on this machine.
pub(super) async fn connect_local(args: &SocketArgs) -> Result<(Client, TokenFile), CliError> {
    open(locate_local(args)?).await
}

async fn open((client, token_file): (Client, TokenFile)) -> Result<(Client, TokenFile), CliError> {
    // Connect first: if there is no daemon on this machine, a missing token is not the error to report.
    client.connect().await?;
    read_token(&token_file)?;
    Ok((client, token_file))
}

/// The client of [`connect`], before it has connected.
pub(super) fn locate(args: &TargetArgs) -> Result<(Client, TokenFile), CliError> {
    // An application gets no daemon's token on a laptop, so that what fails in its pod also fails here.
    if args.remote.connect.is_empty()
        && Environment::of_process().is_application(&args.local)
        && let Some(sidecar) = locate_sidecar(args)
    {
        return Ok(sidecar);
    }
    locate_daemon_first(args)
}

/// A client of a daemon. Only if there is none to choose, it is one of the sidecar of `OVERLAY_URL`.
fn locate_daemon_first(args: &TargetArgs) -> Result<(Client, TokenFile), CliError> {
    let environment = Environment::of_process();
    if args.remote.connect.is_empty() {
        return match (locate_local(&args.local), &environment.url) {
            (Err(LocateError::NoneFound(_) | LocateError::SeveralFound(_)), Some(url)) => {
                let token_file = environment.token_file(&args.local, None)?;
                read_token(&token_file)?;
                Ok((Client::sidecar(url, token_file.clone()), token_file))
            }
            (located, _) => Ok(located?),
        };
    }
    let token_file = args.remote_token_file()?;
    let audience = UnverifiedClaims::of(&read_token(&token_file)?).aud;
    let endpoint = Endpoint::Mesh(mesh(&args.remote, audience)?);
    Ok((Client::new(endpoint, token_file.clone()), token_file))
}

/// A client of the sidecar of `OVERLAY_URL`, whose token may not exist yet.
pub(super) fn locate_sidecar(args: &TargetArgs) -> Option<(Client, TokenFile)> {
    let environment = Environment::of_process();
    let token_file = environment.token_file(&args.local, None).ok()?;
    Some((Client::sidecar(environment.url.as_ref()?, token_file.clone()), token_file))
}

fn locate_local(args: &SocketArgs) -> Result<(Client, TokenFile), LocateError> {
    let environment = Environment::of_process();
    let socket = environment.socket(args)?;
    let token_file = environment.token_file(args, Some(&socket))?;
    Ok((Client::new(Endpoint::Unix(socket), token_file.clone()), token_file))
}

/// The daemons elsewhere. If the command line doesn't say who they must be, the token's `audience` does.
pub(super) fn mesh(
    args: &RemoteArgs,
    audience: Option<overlay_protocol::identity::SpiffeId>,
) -> Result<MeshEndpoint, CliError> {
    let Some(identity) = args.identity.clone().or(audience) else {
        return Err(CliError::Failed(
            "the token names no audience, so the daemon's identity is unknown: pass --identity SPIFFE-ID".to_owned(),
        ));
    };
    Ok(MeshEndpoint { addresses: args.connect.clone(), tls: args.tls(), identity, quic: args.quic })
}

impl RemoteArgs {
    fn tls(&self) -> Tls {
        let path = |option: &Option<PathBuf>, name: &str| match &self.credentials {
            Some(folder) => folder.join(name),
            None => option.clone().unwrap_or_default(),
        };
        Tls {
            certificate: path(&self.certificate, "tls.crt"),
            key: path(&self.key, "tls.key"),
            ca: path(&self.ca, "ca.crt"),
            key_exchange: self.key_exchange.map_or(KeyExchange::RequireHybrid, Into::into),
        }
    }

    /// The token in the folder of `--credentials`.
    pub(super) fn token_file(&self) -> Option<TokenFile> {
        Some(TokenFile { label: "--credentials", path: self.credentials.as_ref()?.join("token") })
    }

    /// The certificate that `reader` reads, with the `token` that is used beside it. None without `--connect`.
    pub(super) fn expiring_files(
        &self,
        reader: Arc<ClientKeyReader>,
        token: Option<TokenFile>,
    ) -> Option<CredentialFiles> {
        (!self.connect.is_empty()).then(|| CredentialFiles { tls: self.tls(), reader, token })
    }
}

impl TargetArgs {
    /// The first of `--token-file`, `--credentials` and `OVERLAY_TOKEN_FILE`.
    fn remote_token_file(&self) -> Result<TokenFile, LocateError> {
        match self.remote.token_file() {
            Some(file) if self.local.token_file.is_none() => Ok(file),
            _ => Environment::of_process().token_file(&self.local, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn errors_of_key_files_name_their_options() {
        let missing = |name: &str| Some(PathBuf::from("/nonexistent").join(name));
        let remote = RemoteArgs {
            connect: vec!["127.0.0.1:1".to_owned()],
            certificate: missing("tls.crt"),
            key: missing("tls.key"),
            ca: missing("ca.crt"),
            identity: Some("spiffe://overlay.local/ns/default/overlaynode/mesh".parse().unwrap()),
            ..RemoteArgs::default()
        };
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("token"), "a.b.c").unwrap();
        let local = SocketArgs { socket: None, token_file: Some(dir.path().join("token")) };
        let Err(error) = connect(&TargetArgs { local, remote }).await else { panic!("connected") };
        let text = error.to_string();
        for option in ["--certificate: ", "--key: ", "--ca: "] {
            assert!(text.contains(option), "{text}");
        }
        // A file name that looks like a field is not replaced.
        for name in ["tls.crt", "tls.key", "ca.crt"] {
            assert!(text.contains(&format!("/nonexistent/{name}: ")), "{text}");
        }
    }
}

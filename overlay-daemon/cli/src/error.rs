//! Why a command fails, in words for its user.

use std::io;

use rustls::AlertDescription;

use super::args::RemoteArgs;
use super::locate::LocateError;
use overlay_client::{
    ConnectError, ObjectError, PublishError, Rejection, SessionError, SubscribeError, TokenFile, ValueError,
};
use overlay_transport::credentials::KmsError;
use overlay_transport::{DialError, HandshakeError};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    /// The command line is wrong.
    #[error("{0}")]
    Usage(String),
    /// There is no daemon, or no token for it.
    #[error(transparent)]
    Locate(#[from] LocateError),
    /// There is no session with the daemon.
    #[error("{}", explain(.0))]
    Connect(#[from] ConnectError),
    /// The session or a request failed.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The input to publish cannot be read.
    #[error("cannot read {name}: {source}")]
    Input {
        /// The file, or standard input.
        name: String,
        /// The cause.
        source: io::Error,
    },
    /// Writing to standard output failed.
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
    /// A message was not accepted, nor will later ones be.
    #[error("{label}: {error}{accepted}")]
    Publish {
        /// Which message.
        label: String,
        /// The cause.
        error: PublishError,
        /// Says what was accepted before, if anything.
        accepted: String,
    },
    /// A request for an object failed.
    #[error("{}{}", .0, retry_hint(.0))]
    Object(#[from] ObjectError),
    /// A request for values failed.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// A key has no value.
    #[error("{0}")]
    Absent(String),
    /// `value follow --once` leaves files that may be old.
    #[error("{0}")]
    Unconfirmed(String),
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
    /// The reader of standard output has closed it: the command ends, successfully.
    #[error("standard output was closed")]
    OutputClosed,
}

impl CliError {
    /// Writing to standard output failed.
    pub(super) fn output(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe { Self::OutputClosed } else { Self::Output(error) }
    }

    /// If a certificate or a key is unusable, names the option in `args` that gave it.
    pub(super) fn with_key_options(mut self, args: &RemoteArgs) -> Self {
        if let Self::Connect(ConnectError::Keys(errors)) = &mut self {
            for error in errors {
                name_option(error, args);
            }
        }
        self
    }

    /// If the daemon rejected the token in `file`, says how to find out why.
    pub(super) fn with_token_file(self, file: &TokenFile) -> Self {
        let rejection = match &self {
            Self::Session(SessionError::Rejected(rejection)) => rejection,
            Self::Publish { error: PublishError::Rejected(rejection), .. } => rejection,
            Self::Object(ObjectError::Rejected(rejection)) | Self::Value(ValueError::Rejected(rejection)) => rejection,
            _ => return self,
        };
        if !matches!(rejection.code, 401 | 403) {
            return self;
        }
        let path = file.path.display();
        Self::Failed(format!("{self}\nTo see what the token allows: overlay-daemon token inspect {path}"))
    }
}

impl From<SubscribeError> for CliError {
    fn from(error: SubscribeError) -> Self {
        match error {
            SubscribeError::Connect(error) => Self::Connect(error),
            SubscribeError::Session(error) => Self::Session(error),
            SubscribeError::Token(error) => Self::Locate(LocateError::Token(error)),
        }
    }
}

fn retry_hint(error: &ObjectError) -> String {
    match error {
        ObjectError::Rejected(Rejection { retry_after: Some(wait), .. }) => {
            format!(" (retry in {} s)", wait.as_millis().div_ceil(1_000))
        }
        _ => String::new(),
    }
}

/// The message for a user of the command line: names options, and says what to look at.
fn explain(error: &ConnectError) -> String {
    match error {
        ConnectError::Keys(errors) => errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n  "),
        ConnectError::Identity { actual, .. } => {
            format!("{error}: if that is the daemon you mean, pass --identity {actual}")
        }
        ConnectError::Hello { source: SessionError::Closed, .. } => format!(
            "{error} before the session was established. It may be full or stopping, or not accept this user or \
             certificate: see its log"
        ),
        ConnectError::Transport(DialError::Handshake {
            source: HandshakeError::Tls(rustls::Error::AlertReceived(AlertDescription::HandshakeFailure)),
            ..
        }) => format!("{error}: the daemon may require another --key-exchange"),
        _ => error.to_string(),
    }
}

/// Names the option that gave a file, instead of the configuration field for the same file.
fn name_option(error: &mut KmsError, args: &RemoteArgs) {
    const NAMES: [(&str, &str, &str); 3] = [
        ("tls.certificate", "--certificate", "tls.crt"),
        ("tls.key", "--key", "tls.key"),
        ("tls.ca", "--ca", "ca.crt"),
    ];
    let has_folder = args.credentials.is_some();
    for (name, option, file) in NAMES {
        let (KmsError::Read { field, .. } | KmsError::Invalid { field, .. }) = error;
        if *field == name {
            *field = if has_folder { "--credentials" } else { option };
        }
        // A message may refer to one of the other files.
        if let KmsError::Invalid { message, .. } = error {
            *message = message.replace(name, if has_folder { file } else { option });
        }
    }
}

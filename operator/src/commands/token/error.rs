//! The errors of `overlay-operator token`.

use std::path::PathBuf;
use std::{fmt, io};

use overlay_api::build::names;
use overlay_api::trust::TrustError;

use crate::commands::local::TokenRootError;

/// The token cannot be created. The message names the option and the fix.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The manifest cannot be used. One error per line.
    #[error("{0}")]
    Manifest(String),
    /// An option has an impossible value.
    #[error("{option}: {message}")]
    Option {
        /// The option.
        option: &'static str,
        /// What is wrong, and what to write instead.
        message: String,
    },
    /// There is no token root on this machine.
    #[error(transparent)]
    Local(#[from] TokenRootError),
    /// The token root of the cluster cannot be read.
    #[error("--namespace {namespace}: Secret {}: {message}", names::TOKEN_ROOT_SECRET)]
    Cluster {
        /// The namespace of the Secret.
        namespace: String,
        /// What is wrong.
        message: String,
    },
    /// A file with a private key cannot be used.
    #[error("{}: {message}", path.display())]
    Key {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        message: String,
    },
    /// The token cannot be signed.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// Standard output cannot be written.
    #[error("cannot write to standard output: {0}")]
    Output(#[source] io::Error),
}

/// The error for a wrong command-line option, such as `--client`.
pub(super) fn option(option: &'static str, message: impl fmt::Display) -> TokenError {
    TokenError::Option { option, message: message.to_string() }
}

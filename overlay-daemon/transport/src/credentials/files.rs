//! The files behind a set of keys: certificate, private key, CA bundle, token keys, and the token for
//! peers. Errors name the configuration's field and the file, and never quote its content.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use overlay_protocol::config;
use overlay_protocol::frame::MAX_TOKEN_BYTES;
use zeroize::Zeroizing;

use crate::system::text::decode_secret;

/// The largest file that is read.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Why a file of keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KmsError {
    /// The file cannot be read.
    #[error("{field}: {}", read_problem(path, source))]
    Read {
        /// The configuration's field.
        field: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file's content is not usable.
    #[error("{field}: {}: {message}", path.display())]
    Invalid {
        /// The configuration's field.
        field: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong, and what is expected.
        message: String,
    },
}

/// Says why the file at `path` cannot be read, and what helps.
#[must_use]
pub fn read_problem(path: &Path, error: &io::Error) -> String {
    let hint = match error.kind() {
        io::ErrorKind::NotFound if path.is_relative() => {
            let folder = std::env::current_dir().unwrap_or_default();
            format!(". The path is relative to {}", folder.display())
        }
        io::ErrorKind::PermissionDenied => {
            let user = rustix::process::geteuid().as_raw();
            format!(". User {user} must be allowed to read it, and to enter the folders above it")
        }
        io::ErrorKind::IsADirectory => ". It must be a file".to_owned(),
        _ => String::new(),
    };
    format!("cannot read {}: {error}{hint}", path.display())
}

/// A file and the configuration's field that names it.
#[derive(Clone, Copy)]
pub(super) struct KeyFile<'a> {
    pub(super) field: &'static str,
    pub(super) path: &'a Path,
}

impl KeyFile<'_> {
    /// Reads the whole file into memory that is zeroed when it is freed, with [`decode_secret`].
    pub(super) fn read(&self) -> Result<Zeroizing<Vec<u8>>, KmsError> {
        self.try_read().map_err(|source| KmsError::Read { field: self.field, path: self.path.to_owned(), source })
    }

    fn try_read(&self) -> io::Result<Zeroizing<Vec<u8>>> {
        let file = File::open(self.path)?;
        let size = file.metadata()?.len().min(MAX_FILE_BYTES);
        // Allocated at full size: a buffer that grows leaves copies of its content behind.
        let mut bytes = Zeroizing::new(Vec::with_capacity(usize::try_from(size).unwrap_or(0) + 1));
        file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > MAX_FILE_BYTES {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("more than {MAX_FILE_BYTES} bytes")));
        }
        Ok(decode_secret(bytes)?)
    }

    /// An error about the file's content.
    pub(super) fn invalid(&self, message: impl fmt::Display) -> KmsError {
        KmsError::Invalid { field: self.field, path: self.path.to_owned(), message: message.to_string() }
    }
}

/// The files of a [`super::KeySet`], and the policy that it is built for.
#[derive(Clone, Copy)]
pub(super) struct KeyFiles<'a> {
    pub(super) certificate: KeyFile<'a>,
    pub(super) key: KeyFile<'a>,
    pub(super) ca: KeyFile<'a>,
    pub(super) token_keys: KeyFile<'a>,
    pub(super) peer_token: KeyFile<'a>,
    pub(super) key_exchange: config::KeyExchange,
}

impl<'a> KeyFiles<'a> {
    pub(super) fn new(tls: &'a config::Tls, token: &'a config::Token) -> Self {
        Self {
            certificate: KeyFile { field: "tls.certificate", path: &tls.certificate },
            key: KeyFile { field: "tls.key", path: &tls.key },
            ca: KeyFile { field: "tls.ca", path: &tls.ca },
            token_keys: KeyFile { field: "token.keys", path: &token.keys },
            peer_token: KeyFile { field: "token.file", path: &token.file },
            key_exchange: tls.key_exchange,
        }
    }

    /// The files that [`Contents::read`] reads.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        let Self { certificate, key, ca, token_keys, peer_token, key_exchange: _ } = self;
        [certificate, key, ca, token_keys, peer_token].map(|file| file.path.to_owned()).into()
    }
}

/// The content of [`KeyFiles`] at one point in time.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) certificate: Zeroizing<Vec<u8>>,
    pub(super) key: Zeroizing<Vec<u8>>,
    pub(super) ca: Zeroizing<Vec<u8>>,
    pub(super) token_keys: Zeroizing<Vec<u8>>,
    pub(super) peer_token: Zeroizing<Vec<u8>>,
}

impl Contents {
    /// Reads all files, and reports every one that cannot be read.
    pub(super) fn read(files: &KeyFiles<'_>) -> Result<Self, Vec<KmsError>> {
        let tls = Self::read_tls(files);
        let token_keys = files.token_keys.read();
        let peer_token = files.peer_token.read();
        match (tls, token_keys, peer_token) {
            (Ok(tls), Ok(token_keys), Ok(peer_token)) => Ok(Self { token_keys, peer_token, ..tls }),
            (tls, token_keys, peer_token) => {
                let others = [token_keys.err(), peer_token.err()].into_iter().flatten();
                Err(tls.err().into_iter().flatten().chain(others).collect())
            }
        }
    }

    /// Reads certificate, private key and CA bundle only.
    pub(super) fn read_tls(files: &KeyFiles<'_>) -> Result<Self, Vec<KmsError>> {
        let certificate = files.certificate.read();
        // They may be in one file. It is read once, because it could be replaced between two reads.
        let read = |file: &KeyFile<'_>| match &certificate {
            Ok(bundle) if file.path == files.certificate.path => Ok(bundle.clone()),
            _ => file.read(),
        };
        let key = read(&files.key);
        let ca = read(&files.ca);
        match (certificate, key, ca) {
            (Ok(certificate), Ok(key), Ok(ca)) => Ok(Self { certificate, key, ca, ..Self::default() }),
            (certificate, key, ca) => Err([certificate.err(), key.err(), ca.err()].into_iter().flatten().collect()),
        }
    }

    /// A digest that changes when a file or the policy changes.
    pub(super) fn digest(&self, policy: config::KeyExchange) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&[policy as u8]);
        let files = [&self.certificate, &self.key, &self.ca, &self.token_keys, &self.peer_token];
        for file in files {
            hasher.update(&(file.len() as u64).to_le_bytes()).update(file);
        }
        hasher.finalize()
    }
}

/// Reads a capability token from a file. `field` is the configuration's field or the option that names
/// the file.
///
/// # Errors
/// The file cannot be read, or does not contain a token.
pub fn read_token(field: &'static str, path: &Path) -> Result<Bytes, KmsError> {
    let file = KeyFile { field, path };
    parse_token(&file.read()?).map_err(|message| file.invalid(message))
}

/// The text of a token without surrounding white space. Checks its form only, not its claims.
///
/// # Errors
/// Says what is wrong.
pub fn parse_token(bytes: &[u8]) -> Result<Bytes, String> {
    let text = bytes.trim_ascii();
    if text.is_empty() {
        return Err("is empty, must hold a token".into());
    }
    if text.len() > MAX_TOKEN_BYTES {
        return Err(format!("holds {} bytes, a token has at most {MAX_TOKEN_BYTES}", text.len()));
    }
    let is_token_byte = |b: &u8| b.is_ascii_alphanumeric() | matches!(b, b'-'..=b'.') | (*b == b'_');
    // The compiler checks many bytes at once only if the loop never ends early.
    let has_only_token_bytes = text.iter().fold(true, |all, byte| all & is_token_byte(byte));
    if !has_only_token_bytes || memchr::memchr_iter(b'.', text).count() != 2 {
        return Err("does not hold a token (three base64url parts joined by dots)".into());
    }
    Ok(zeroed_on_drop(Zeroizing::new(text.to_vec())))
}

/// Shared bytes that are zeroed when the last reference is dropped.
pub(super) fn zeroed_on_drop(secret: Zeroizing<Vec<u8>>) -> Bytes {
    struct Owner(Zeroizing<Vec<u8>>);
    impl AsRef<[u8]> for Owner {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    Bytes::from_owner(Owner(secret))
}

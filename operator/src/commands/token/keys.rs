//! `overlay-operator token keys`: keys of one's own for daemons that no operator runs.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use jsonwebtoken::jwk::JwkSet;
use overlay_api::trust::{TokenRoot, Zeroizing};

use super::args::KeysArgs;
use super::error::TokenError;

/// Creates the key that `args` asks for. Returns the public keys of all as a JSON Web Key Set.
pub(super) fn key_set(args: &KeysArgs) -> Result<String, TokenError> {
    let mut keys = Vec::new();
    for path in &args.keys {
        keys.extend(public_keys(&read(path)?)?);
    }
    if let Some(path) = &args.new {
        keys.extend(public_keys(&create(path)?)?);
    }
    serde_json::to_string(&JwkSet { keys }).map_err(|error| TokenError::Trust(unreadable(error)))
}

fn public_keys(root: &TokenRoot) -> Result<Vec<jsonwebtoken::jwk::Jwk>, TokenError> {
    serde_json::from_str::<JwkSet>(&root.jwks())
        .map(|set| set.keys)
        .map_err(|error| TokenError::Trust(unreadable(error)))
}

fn unreadable(error: serde_json::Error) -> overlay_api::trust::TrustError {
    jsonwebtoken::errors::Error::from(error).into()
}

/// Reads a private key.
pub(super) fn read(path: &Path) -> Result<TokenRoot, TokenError> {
    let pem = fs::read_to_string(path)
        .map(Zeroizing::new)
        .map_err(|error| wrong(path, &format!("cannot be read: {error}")))?;
    TokenRoot::from_pem(&pem).map_err(|_| {
        let message = "is not an Ed25519 private key in PEM (PKCS #8, without a passphrase): create one with \
                       'overlay-operator token keys --new FILE'";
        wrong(path, message)
    })
}

/// Writes a new private key to a file that does not exist yet, and that only its owner can read.
fn create(path: &Path) -> Result<TokenRoot, TokenError> {
    let root = TokenRoot::generate()?;
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(root.to_pem().as_bytes())).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => wrong(path, "exists already. To print its public key, leave out --new"),
        _ => wrong(path, &format!("cannot be written: {error}")),
    })?;
    Ok(root)
}

fn wrong(path: &Path, message: &str) -> TokenError {
    TokenError::Key { path: PathBuf::from(path), message: message.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// A key is never overwritten, and both keys are in the set while one replaces the other.
    #[test]
    fn keys_are_created_and_listed() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let set = |keys: &[&str], new: Option<&str>| {
            key_set(&KeysArgs { keys: keys.iter().map(|name| path(name)).collect(), new: new.map(path) })
        };
        let ids = |set: &str| -> Vec<String> {
            let set: JwkSet = serde_json::from_str(set).unwrap();
            set.keys.into_iter().filter_map(|key| key.common.key_id).collect()
        };
        let first = set(&[], Some("a")).unwrap();
        assert_eq!(fs::metadata(path("a")).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(ids(&first), [read(&path("a")).unwrap().kid()]);
        let both = set(&["a"], Some("b")).unwrap();
        assert_eq!(ids(&both), [ids(&first), ids(&set(&["b"], None).unwrap())].concat());
        assert_eq!(set(&["a", "b"], None).unwrap(), both);

        let before = fs::read(path("a")).unwrap();
        let error = |result: Result<String, TokenError>| result.unwrap_err().to_string();
        assert!(error(set(&[], Some("a"))).ends_with("a: exists already. To print its public key, leave out --new"));
        assert_eq!(fs::read(path("a")).unwrap(), before);
        assert!(error(set(&["c"], None)).contains("c: cannot be read: No such file"));
        fs::write(path("c"), "CANARY").unwrap();
        let text = error(set(&["c"], None));
        assert!(text.contains("c: is not an Ed25519 private key") && !text.contains("CANARY"), "{text}");
    }
}

//! `overlay-daemon token inspect`: prints the header and claims of a capability token, and how long
//! it stays valid. The token itself is never printed.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use overlay_client::printable;
use overlay_formats::time::{duration, rfc3339};
use overlay_process::stdout::write_text;
use overlay_protocol::frame::MAX_TOKEN_BYTES;
use overlay_protocol::grant::{CLOCK_SKEW_MS, Claims, LOCAL_SUBJECT};
use overlay_protocol::identity::TopicFilter;
use overlay_transport::credentials::{self, KmsError};
use overlay_transport::system::text::decode_secret;
use serde::Deserialize;
use zeroize::Zeroizing;

use overlay_process::stderr;

/// Maximum input that is read, in bytes. A longer token is rejected by its length.
const MAX_INPUT: u64 = 64 * 1024;

/// Arguments of `overlay-daemon token inspect`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = HELP)]
pub struct InspectArgs {
    /// The file that contains the token, or '-' for standard input [env: OVERLAY_TOKEN_FILE]
    /// [default: -]
    #[arg(value_name = "FILE|-")]
    pub file: Option<PathBuf>,
    /// Verify the signature with this JSON Web Key Set (the daemon's token.keys file)
    #[arg(long, value_name = "JWKS")]
    pub keys: Option<PathBuf>,
}

const HELP: &str = "\
Prints the token's header and claims, and when it expires. Never prints the token itself. Without --keys the \
signature is not verified, so the output may come from a forged token.

Examples:
  overlay-daemon token inspect /run/overlay/token
  kubectl get secret mesh-token -o jsonpath='{.data.peer}' | base64 -d |
      overlay-daemon token inspect -
  overlay-daemon token inspect token --keys /etc/overlay/token/token-keys.json

Exit code: 0 the token was read (even if it has expired) and, with --keys, its signature is valid; 1 otherwise; 2 \
wrong usage.";

/// Why a token cannot be inspected.
#[derive(Debug, thiserror::Error)]
pub(super) enum InspectError {
    /// The token cannot be read.
    #[error("{name}: cannot be read: {source}")]
    Read {
        /// The file, or standard input.
        name: String,
        /// The cause.
        source: io::Error,
    },
    /// The input is not a token, or is one that every daemon rejects.
    #[error("{name}: {message}")]
    Invalid {
        /// The file, or standard input.
        name: String,
        /// What is wrong with the token.
        message: String,
    },
    /// The key set cannot be used.
    #[error(transparent)]
    Keys(#[from] KmsError),
    /// Writing failed.
    #[error("cannot write to standard output: {0}")]
    Output(#[from] io::Error),
}

/// The header of a token that daemons accept.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    alg: String,
    typ: Option<String>,
    kid: Option<String>,
}

/// Prints the token that `args` names, with the time left at `unix_ms` (milliseconds since
/// 1970). Returns false if the signature was checked and is not valid.
///
/// # Errors
/// The input cannot be read or is not a token.
pub(super) fn inspect(args: &InspectArgs, unix_ms: u64, out: &mut impl Write) -> Result<bool, InspectError> {
    let path = args.file.clone().or_else(|| std::env::var_os("OVERLAY_TOKEN_FILE").map(PathBuf::from));
    let path = path.filter(|path| path.as_os_str() != "-");
    let name = path.as_ref().map_or_else(|| "standard input".to_owned(), |path| path.display().to_string());
    if path.is_none() && io::stdin().is_terminal() {
        stderr::print_line("reading the token from standard input");
    }
    let text = read(path.as_deref()).map_err(|source| InspectError::Read { name: name.clone(), source })?;
    let invalid = |message| InspectError::Invalid { name: name.clone(), message };
    let token = text.trim_ascii();
    let (header, claims) = parse(token).map_err(invalid)?;
    let signature =
        args.keys.as_deref().map(|path| credentials::verify_signature("--keys", path, token)).transpose()?;
    let report = report(&header, &claims, signature.as_ref(), unix_ms);
    write_text(out, &report)?;
    Ok(signature.is_none_or(|verified| verified.is_ok()))
}

fn read(path: Option<&Path>) -> io::Result<Zeroizing<Vec<u8>>> {
    // Allocated at full size: a buffer that grows would leave copies of the token in memory.
    let mut text = Zeroizing::new(Vec::with_capacity(MAX_INPUT as usize + 1));
    match path {
        Some(path) => File::open(path)?.take(MAX_INPUT + 1).read_to_end(&mut text)?,
        None => io::stdin().lock().take(MAX_INPUT + 1).read_to_end(&mut text)?,
    };
    Ok(decode_secret(text)?)
}

fn parse(token: &[u8]) -> Result<(Header, Claims), String> {
    if token.is_empty() {
        return Err("is empty, must contain a token".to_owned());
    }
    if token.len() > MAX_TOKEN_BYTES {
        return Err(format!("is too long: a token has at most {MAX_TOKEN_BYTES} bytes"));
    }
    let parts: Vec<&[u8]> = token.split(|byte| *byte == b'.').collect();
    let [header, claims, _] = parts[..] else {
        return Err("does not contain a token (three base64url parts joined by dots)".to_owned());
    };
    Ok((decode("header", header)?, decode("claims set", claims)?))
}

/// The id of the key that the token names as its signer.
pub(super) fn key_id(token: &[u8]) -> Option<String> {
    let header = token.split(|byte| *byte == b'.').next()?;
    decode::<Header>("header", header).ok()?.kid
}

/// Decodes one part of a token. The error may quote a value, which is no secret.
fn decode<T: for<'a> Deserialize<'a>>(what: &str, part: &[u8]) -> Result<T, String> {
    let json = URL_SAFE_NO_PAD.decode(part).map_err(|_| format!("the token has a {what} that is not base64url"))?;
    serde_json::from_slice(&json)
        .map_err(|error| format!("the token has a {what} that daemons reject: {}", printable(&error.to_string())))
}

fn report(header: &Header, claims: &Claims, signature: Option<&Result<(), &'static str>>, unix_ms: u64) -> String {
    let list = |items: Vec<String>| if items.is_empty() { "none".to_owned() } else { items.join(", ") };
    let seconds = unix_ms / 1_000;
    let subject = match claims.sub.as_str() {
        LOCAL_SUBJECT => "local (any client of the daemon's Unix socket)".to_owned(),
        id => printable(id),
    };
    let topics = |patterns: &[TopicFilter]| list(patterns.iter().map(|topics| printable(topics.as_str())).collect());
    let valid_from = if claims.nbf > seconds + CLOCK_SKEW_MS / 1_000 {
        format!("{}, not valid for another {}", date(claims.nbf), duration(claims.nbf - seconds))
    } else {
        date(claims.nbf)
    };
    let expires = match claims.exp.checked_sub(seconds) {
        Some(left @ 1..) => format!("{}, {} left", date(claims.exp), duration(left)),
        _ => format!("{}, expired {} ago", date(claims.exp), duration(seconds - claims.exp)),
    };
    let signature = match signature {
        None => "not verified: pass --keys JWKS".to_owned(),
        Some(Ok(())) => "valid".to_owned(),
        Some(Err(reason)) => format!("NOT VALID: {reason}"),
    };
    let rows = [
        (
            "header",
            format!("alg {}, typ {}", printable(&header.alg), printable(header.typ.as_deref().unwrap_or("none"))),
        ),
        ("key", printable(header.kid.as_deref().unwrap_or("none: every daemon rejects this token"))),
        ("signature", signature),
        ("audience", claims.aud.to_string()),
        ("subject", subject),
        ("tenants", list(claims.tenants.iter().map(ToString::to_string).collect())),
        ("publish", topics(&claims.publish)),
        ("subscribe", topics(&claims.subscribe)),
        (
            "objects",
            list(
                [(claims.objects.get, "get"), (claims.objects.put, "put")]
                    .iter()
                    .filter(|(may, _)| *may)
                    .map(|(_, action)| action.to_string())
                    .collect(),
            ),
        ),
        ("read", topics(&claims.values.read)),
        ("write", topics(&claims.values.write)),
        ("admin", if claims.admin { "yes" } else { "no" }.to_owned()),
        ("valid from", valid_from),
        ("expires", expires),
    ];
    rows.iter().map(|(name, value)| format!("{name:<11}{value}\n")).collect()
}

/// Formats seconds since 1970 as RFC 3339, in UTC.
fn date(seconds: u64) -> String {
    rfc3339(seconds.saturating_mul(1_000)).unwrap_or_else(|| format!("{seconds} s after 1970"))
}

#[cfg(test)]
mod tests {
    use overlay_transport::testing::{DAEMON, NOW_MS, TokenIssuer, local_claims};

    use super::*;

    fn inspected(text: &[u8], keys: Option<&str>) -> (Result<bool, String>, String) {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("token");
        let jwks = folder.path().join("keys.json");
        std::fs::write(&file, text).unwrap();
        keys.into_iter().for_each(|keys| std::fs::write(&jwks, keys).unwrap());
        let args = InspectArgs { file: Some(file), keys: keys.map(|_| jwks) };
        let mut out = Vec::new();
        let result = inspect(&args, NOW_MS, &mut out);
        (result.map_err(|e| e.to_string()), String::from_utf8(out).unwrap())
    }

    #[test]
    fn claims_are_printed_and_the_token_is_not() {
        let root = TokenIssuer::new();
        let other = TokenIssuer::new();
        let token = root.issue(&local_claims());
        let jwks = |root: &TokenIssuer| serde_json::json!({ "keys": [root.jwk()] }).to_string();
        let mut impostor = other.jwk();
        impostor["kid"] = root.kid.clone().into();
        let impostor = serde_json::json!({ "keys": [impostor] }).to_string();
        for (keys, valid, text) in [
            (None, true, "not verified: pass --keys"),
            (Some(jwks(&root)), true, "signature  valid"),
            (Some(jwks(&other)), false, "NOT VALID: the token's key is not known"),
            (Some(impostor), false, "NOT VALID: the token's signature is not valid"),
        ] {
            let (result, shown) = inspected(format!("{token}\n").as_bytes(), keys.as_deref());
            assert_eq!(result, Ok(valid), "{shown}");
            for part in [
                text,
                DAEMON,
                "publish    *",
                "subscribe  *",
                "admin      yes",
                "local (any client",
                "1h0m left",
                &root.kid,
            ] {
                assert!(shown.contains(part), "{part}: {shown}");
            }
            assert!(shown.contains("valid from 2026-09-21T"), "{shown}");
            assert!(token.split('.').all(|part| !shown.contains(part)), "{shown}");
        }
        let mut late = local_claims();
        late["nbf"] = (NOW_MS / 1_000 - 200).into();
        late["exp"] = (NOW_MS / 1_000 - 90).into();
        assert!(inspected(root.issue(&late).as_bytes(), None).1.contains("expired 1m30s ago"));
        late["nbf"] = (NOW_MS / 1_000 + 60).into();
        late["exp"] = (NOW_MS / 1_000 + 200_000).into();
        let shown = inspected(root.issue(&late).as_bytes(), None).1;
        assert!(shown.contains("not valid for another 1m0s") && shown.contains("2d7h left"), "{shown}");
    }

    #[test]
    fn errors_say_what_is_wrong() {
        let root = TokenIssuer::new();
        let mut wrong = local_claims();
        wrong["admin"] = 1.into();
        let header = root.header().to_string();
        for (text, part) in [
            ("".to_owned(), "is empty"),
            (" \n".to_owned(), "is empty"),
            ("hello".to_owned(), "three base64url parts"),
            ("\u{0}\u{1}.\u{ff}.x".to_owned(), "a header that is not base64url"),
            ("e30.e30.e30".to_owned(), "a header that daemons reject: missing field `alg`"),
            (root.sign(&header, "[]"), "a claims set that daemons reject"),
            (root.issue(&wrong), "expected a boolean"),
            (root.sign(r#"{"alg":"EdDSA","crit":["exp"]}"#, "{}"), "unknown field `crit`"),
            ("a".repeat(3_000), "at most 2048 bytes"),
            ("a".repeat(70_000), "at most 2048 bytes"),
        ] {
            let (result, shown) = inspected(text.as_bytes(), None);
            let error = result.unwrap_err();
            assert!(error.contains(part) && shown.is_empty(), "{part}: {error}");
        }
        let (result, _) = inspected(root.issue(&local_claims()).as_bytes(), Some("{"));
        assert!(result.unwrap_err().starts_with("--keys: "));
    }
}

//! Certificates and private keys in files: PEM, or DER. If there is none, the error says what the file holds
//! instead. No error quotes the file.

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer, X509Certificate};
use zeroize::{Zeroize, Zeroizing};

/// The most certificates in a file.
const MAX_CERTIFICATES: usize = 256;
/// How the base64 of a PEM file begins.
const ENCODED_PEM: &[u8] = b"LS0tLS1CRUdJTi";

/// The certificates in a file, in its order.
pub(super) fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    if let Ok(([], _)) = X509Certificate::from_der(file) {
        return Ok(vec![file.to_vec().into()]);
    }
    let text = unindent(file);
    let found = CertificateDer::pem_slice_iter(&text).take(MAX_CERTIFICATES + 1).collect::<Result<Vec<_>, _>>();
    match found {
        Ok(found) if found.is_empty() => Err(describe_other(&text, "certificate")),
        Ok(found) if found.len() > MAX_CERTIFICATES => Err(format!("holds more than {MAX_CERTIFICATES} certificates")),
        Ok(found) => Ok(found),
        Err(error) => Err(describe(&error, &text).to_owned()),
    }
}

/// The only private key in a file.
pub(super) fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    if let Ok(key) = PrivateKeyDer::try_from(file) {
        return Ok(key.clone_key());
    }
    let text = unindent(file);
    if is_encrypted(&text) {
        return Err(
            "is encrypted with a passphrase, must not be: remove it with 'openssl pkey -in OLD -out NEW'".into()
        );
    }
    let mut keys = PrivateKeyDer::pem_slice_iter(&text);
    match (keys.next(), keys.next()) {
        (Some(Ok(key)), None) => Ok(key),
        (Some(Ok(mut key)), Some(other)) => {
            key.zeroize();
            if let Ok(mut other) = other {
                other.zeroize();
            }
            Err("holds several private keys, must hold one".into())
        }
        (Some(Err(error)), _) => Err(describe(&error, &text).to_owned()),
        (None, _) => Err(describe_other(&text, "private key")),
    }
}

/// Removes the white space around each line. Whoever copies PEM out of YAML takes the indentation along. A file
/// that was joined from others has their byte-order marks at the start of lines.
fn unindent(text: &[u8]) -> Zeroizing<Vec<u8>> {
    let mut lines = Zeroizing::new(Vec::with_capacity(text.len() + 1));
    for line in text.split(|byte| *byte == b'\n') {
        lines.extend_from_slice(line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii());
        lines.push(b'\n');
    }
    lines
}

/// Whether there is an encrypted key, as PKCS #8 or in the older form with headers (RFC 1421).
fn is_encrypted(text: &[u8]) -> bool {
    let is_mark = |line: &[u8]| {
        line == b"-----BEGIN ENCRYPTED PRIVATE KEY-----"
            || line.starts_with(b"Proc-Type:") && line.ends_with(b"ENCRYPTED")
    };
    text.split(|byte| matches!(byte, b'\n' | b'\r')).any(is_mark)
}

/// What is wrong with PEM that cannot be parsed. The parser's own message could quote a key.
fn describe(error: &pem::Error, text: &[u8]) -> &'static str {
    const END: &[u8] = b"-----END ";
    match error {
        pem::Error::MissingSectionEnd { .. } if text.windows(END.len()).any(|part| part == END) => {
            "has lost its line breaks: -----BEGIN …----- and -----END …----- must be lines of their own"
        }
        pem::Error::MissingSectionEnd { .. } => "is not complete: the line -----END …----- is missing",
        pem::Error::IllegalSectionStart { .. } => "is not PEM: its line -----BEGIN …----- must end with five hyphens",
        _ => "is not PEM: the text between -----BEGIN …----- and -----END …----- is not base64",
    }
}

/// Says what a file without `expected` holds.
fn describe_other(text: &[u8], expected: &str) -> String {
    const OTHERS: [(&str, &str); 9] = [
        ("CERTIFICATE REQUEST", "a certificate request, which a CA has to sign first"),
        ("NEW CERTIFICATE REQUEST", "a certificate request, which a CA has to sign first"),
        ("TRUSTED CERTIFICATE", "an OpenSSL trusted certificate: convert it with 'openssl x509 -in OLD -out NEW'"),
        ("PKCS7", "PKCS #7: convert it with 'openssl pkcs7 -print_certs -in OLD -out NEW'"),
        ("OPENSSH PRIVATE KEY", "a key for SSH"),
        ("PUBLIC KEY", "a public key"),
        ("PRIVATE KEY", "a private key"),
        ("EC PRIVATE KEY", "a private key"),
        ("CERTIFICATE", "a certificate"),
    ];
    let has = |label: &str| {
        let line = format!("-----BEGIN {label}-----");
        text.windows(line.len()).any(|part| part == line.as_bytes())
    };
    if text.trim_ascii().is_empty() {
        return format!("is empty, must hold a PEM {expected}");
    }
    if text.starts_with(ENCODED_PEM) {
        return "is PEM in base64, as in a Secret: decode it with 'base64 -d'".to_owned();
    }
    if let Some((_, other)) = OTHERS.iter().find(|(label, _)| has(label)) {
        return format!("holds no PEM {expected}, but {other}");
    }
    if std::str::from_utf8(text).is_err() {
        return format!("holds no PEM {expected}: convert PKCS #12 with 'openssl pkcs12 -nodes -in OLD -out NEW'");
    }
    format!("holds no PEM {expected}")
}

//! Certificates and keys as people make them by hand. Each is accepted, or the message names the mistake.

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, SanType};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::*;
use crate::testing::{DAEMON, FILE_NAMES, LeafOptions, TestCa, TokenIssuer};

/// Writes the content of a file in another way.
type Save<'a> = &'a dyn Fn(&[u8]) -> Vec<u8>;

/// A daemon's key files, of which some are replaced.
struct Files(KeyVolume);

impl Files {
    fn new(ca: &TestCa) -> Self {
        Self(KeyVolume::new(&KeyVolume::files(ca, &TokenIssuer::new(), LeafOptions::default())))
    }

    fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.0.path(name)).unwrap()
    }

    fn with(self, name: &str, content: impl AsRef<[u8]>) -> Self {
        std::fs::write(self.0.path(name), content).unwrap();
        self
    }

    /// The only error of a load.
    fn error(&self) -> String {
        let errors = load(&self.0).err().expect("loaded");
        let [error] = &errors[..] else { panic!("{errors:?}") };
        error.to_string()
    }
}

#[test]
fn files_are_accepted_however_they_were_saved() {
    let crlf = |file: &[u8]| String::from_utf8_lossy(file).replace('\n', "\r\n").into_bytes();
    let mark = |file: &[u8]| [b"\xef\xbb\xbf", file].concat();
    let utf16 = |file: &[u8]| {
        let text = String::from_utf8_lossy(file).into_owned();
        std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    };
    let indented = |file: &[u8]| String::from_utf8_lossy(file).replace('\n', "\n    ").into_bytes();
    let text_before = |file: &[u8]| [b"Bag Attributes\n    friendlyName: mesh\nsubject=CN = a\n", file].concat();
    let saved: [(&str, Save<'_>, &[&str]); 6] = [
        ("CRLF", &crlf, &FILE_NAMES),
        ("a byte-order mark", &mark, &FILE_NAMES),
        ("joined files", &|file: &[u8]| [&b"\n"[..], &mark(file)].concat(), &FILE_NAMES[..3]),
        ("UTF-16", &utf16, &FILE_NAMES),
        ("indented", &indented, &FILE_NAMES),
        ("text before PEM", &text_before, &FILE_NAMES[..3]),
    ];
    for (how, save, names) in saved {
        let mut files = Files::new(&TestCa::new());
        for name in names {
            let content = save(&files.read(name));
            files = files.with(name, content);
        }
        assert!(load(&files.0).is_ok(), "{how}: {}", files.error());
    }
    let files = Files::new(&TestCa::new());
    let [certificate, ca] =
        ["tls.crt", "ca.crt"].map(|name| CertificateDer::from_pem_slice(&files.read(name)).unwrap());
    let key = PrivateKeyDer::from_pem_slice(&files.read("tls.key")).unwrap();
    let files = files.with("tls.crt", certificate).with("ca.crt", ca).with("tls.key", key.secret_der());
    assert!(load(&files.0).is_ok(), "DER: {}", files.error());
}

#[test]
fn mistakes_with_private_keys_are_named() {
    let ca = TestCa::new();
    let section = |label: &str, text: &str| format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n");
    let own = String::from_utf8(Files::new(&ca).read("tls.key")).unwrap();
    for (content, part) in [
        (section("ENCRYPTED PRIVATE KEY", "AAAA"), "is encrypted with a passphrase"),
        (
            section("EC PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA"),
            "is encrypted with a passphrase",
        ),
        (own.clone(), "is not the private key of tls.certificate"),
        (own.clone() + &own, "holds several private keys"),
        (own.replace("-----END", ""), "is not complete"),
        (own.replace('\n', ""), "has lost its line breaks"),
        (section("EC PRIVATE KEY", "MAMCAQE="), "is not a key for TLS: use ECDSA"),
        (section("OPENSSH PRIVATE KEY", "AAAA"), "but a key for SSH"),
        (section("PUBLIC KEY", "AAAA"), "but a public key"),
        (section("CERTIFICATE", "AAAA"), "but a certificate"),
        ("\n".to_owned(), "is empty"),
    ] {
        let error = Files::new(&ca).with("tls.key", &content).error();
        assert!(error.starts_with("tls.key: ") && error.contains(part), "{part}: {error}");
    }
}

#[test]
fn mistakes_with_certificates_are_named() {
    let ca = TestCa::new();
    let middle = ca.intermediate("middle");
    let own = || Files::new(&ca);
    let below = |chain: &str| {
        let (certificate, key) = middle.issue(LeafOptions::default());
        own().with("tls.crt", certificate + chain).with("tls.key", key)
    };
    assert!(load(&below(&middle.pem).0).is_ok());

    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI(DAEMON.try_into().unwrap())];
    let self_signed = |params: &CertificateParams| {
        let pem = params.self_signed(&key).unwrap().pem();
        own().with("tls.crt", &pem).with("ca.crt", &pem).with("tls.key", key.serialize_pem())
    };
    assert!(load(&self_signed(&params).0).is_ok(), "self-signed with CA:FALSE");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);

    let first = own();
    let both = ca.pem.clone() + &String::from_utf8(first.read("tls.crt")).unwrap();
    let first = first.with("tls.crt", both);
    let request = "-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n";
    let for_clients = {
        let (certificate, key) = ca.issue(LeafOptions { usages: vec![ClientAuth], ..Default::default() });
        own().with("tls.crt", certificate).with("tls.key", key)
    };
    for (files, part) in [
        (
            below(""),
            "is not signed by a CA in tls.ca, but by \"CN=middle\": add that CA there, or its certificate to this file",
        ),
        (first, "begins with a CA certificate: put the one of tls.key first"),
        (self_signed(&params), "is a CA certificate"),
        (
            for_clients,
            "cannot be used to accept connections: its extendedKeyUsage, if it has one, must include serverAuth",
        ),
        (own().with("tls.crt", request), "but a certificate request"),
        (own().with("tls.crt", "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0t"), "decode it with 'base64 -d'"),
        (own().with("tls.crt", [0x30, 0x82, 0xff, 0xfe]), "convert PKCS #12"),
    ] {
        let error = files.error();
        assert!(error.starts_with("tls.certificate: ") && error.contains(part), "{part}: {error}");
    }
    let files = own();
    let (tls, token) = files.0.config(KeyExchange::RequireHybrid);
    let errors = Keys::load(&tls, &token, 0).err().expect("loaded in 1970");
    assert!(errors[0].to_string().contains("is not valid yet, but from Jan  1 00:00:00 1975"), "{errors:?}");
}

/// The certificate of a client is never used to accept connections.
#[test]
fn a_client_needs_a_certificate_for_clients() {
    let ca = TestCa::new();
    let read = |usages, intermediates: usize| {
        let options = LeafOptions { usages, ..Default::default() };
        let mut files = KeyVolume::files(&ca, &TokenIssuer::new(), options);
        files[0] += &ca.intermediate("middle").pem.repeat(intermediates);
        ClientKeys::read(&KeyVolume::new(&files).config(KeyExchange::RequireHybrid).0, NOW_MS).map(drop)
    };
    assert!([vec![], vec![ClientAuth], vec![ServerAuth, ClientAuth]].into_iter().all(|usages| read(usages, 3).is_ok()));
    let error = |usages, intermediates| read(usages, intermediates).unwrap_err()[0].to_string();
    assert!(error(vec![], 4).ends_with("is followed by 4 intermediate certificates, at most 3 are accepted"));
    let error = error(vec![ServerAuth], 0);
    assert!(
        error.contains(
            "cannot be used to connect to daemons: its extendedKeyUsage, if it has one, must include clientAuth"
        ),
        "{error}"
    );
}

#[test]
fn unreadable_files_are_explained() {
    use std::io::{Error, ErrorKind};
    use std::path::Path;
    let problem = |path: &str, kind: ErrorKind| read_problem(Path::new(path), &Error::from(kind));
    assert!(problem("tls.crt", ErrorKind::NotFound).contains(". The path is relative to /"));
    assert!(!problem("/tls.crt", ErrorKind::NotFound).contains("relative"));
    assert!(problem("/tls.crt", ErrorKind::PermissionDenied).contains(" must be allowed to read it"));
    let folder = Files::new(&TestCa::new());
    let (mut tls, token) = folder.0.config(KeyExchange::RequireHybrid);
    tls.ca = folder.0.folder().to_owned();
    let errors = Keys::load(&tls, &token, NOW_MS).err().expect("loaded a folder");
    assert!(errors[0].to_string().ends_with(". It must be a file"), "{errors:?}");
}

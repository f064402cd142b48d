//! What is wrong with the certificate that this process presents, in words for whoever made it.

use rustls::CertificateError::{
    BadSignature, Expired, ExpiredContext, InvalidPurpose, InvalidPurposeContext, NotValidYet, NotValidYetContext,
    UnknownIssuer, UnsupportedSignatureAlgorithmContext, UnsupportedSignatureAlgorithmForPublicKeyContext,
};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{Error, Side};
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

use super::leaf::{IdentityError, Leaf};
use super::trust::{MAX_INTERMEDIATES, TrustBundle};

/// The certificate of this process, followed by intermediate ones, and the CAs in `tls.ca`.
pub(super) struct OwnChain<'a> {
    pub(super) chain: &'a [CertificateDer<'static>],
    pub(super) cas: &'a [CertificateDer<'static>],
}

impl OwnChain<'_> {
    /// The identity in the first certificate.
    pub(super) fn leaf(&self) -> Result<Leaf, String> {
        let is_ca = |der| parse(der).is_some_and(|certificate| certificate.is_ca());
        if self.chain.first().is_some_and(is_ca) {
            return Err(if self.chain.iter().all(is_ca) {
                "is a CA certificate, which nobody accepts from a daemon or client: make one with CA:FALSE \
                 (basicConstraints)"
            } else {
                "begins with a CA certificate: put the one of tls.key first, and intermediate ones after it"
            }
            .to_owned());
        }
        Leaf::of_chain(Some(self.chain)).map_err(|error| match error {
            IdentityError::Count(0) => format!(
                "{error}, such as URI:spiffe://example.org/ns/default/overlaynode/mesh. 'openssl x509 -req' drops \
                 those of the request without -copy_extensions copy"
            ),
            error => error.to_string(),
        })
    }

    /// Checks the chain as the other side of a handshake does, if this process is `side`.
    pub(super) fn verify(&self, trust: &TrustBundle, side: Side, unix_ms: u64) -> Result<(), String> {
        trust.verify(self.chain, side, unix_ms).map_err(|error| self.describe(&error, side))
    }

    fn describe(&self, error: &Error, side: Side) -> String {
        let Error::InvalidCertificate(cause) = error else { return format!("cannot be used: {error}") };
        match cause {
            // A CA of the same name with another key shows as a bad signature.
            UnknownIssuer | BadSignature => self.describe_issuer(),
            ExpiredContext { not_after, .. } => {
                format!("{}has expired ({}): renew it", self.which(*not_after), date(*not_after))
            }
            NotValidYetContext { not_before, .. } => {
                format!("is not valid yet, but from {} on: is this machine's clock right?", date(*not_before))
            }
            Expired => "has expired".to_owned(),
            NotValidYet => "is not valid yet".to_owned(),
            InvalidPurpose | InvalidPurposeContext { .. } => {
                let (usage, use_) = match side {
                    Side::Client => ("clientAuth", "connect to daemons"),
                    Side::Server => ("serverAuth", "accept connections"),
                };
                format!("cannot be used to {use_}: its extendedKeyUsage, if it has one, must include {usage}")
            }
            UnsupportedSignatureAlgorithmContext { .. } | UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                "is signed with an algorithm that is not accepted, such as SHA-1: sign it with SHA-256".to_owned()
            }
            _ => format!("cannot be used: {error}"),
        }
    }

    /// Names the certificate that expires at `time`, unless it is the first.
    fn which(&self, time: UnixTime) -> &'static str {
        let expires = |der| parse(der).map(|certificate| certificate.validity().not_after.timestamp());
        let is_first = self.chain.first().and_then(expires) == i64::try_from(time.as_secs()).ok();
        if is_first { "" } else { "has an intermediate certificate that " }
    }

    /// Why no CA has signed the chain.
    fn describe_issuer(&self) -> String {
        let intermediates = self.chain.len().saturating_sub(1);
        if intermediates > MAX_INTERMEDIATES {
            return format!(
                "is followed by {intermediates} intermediate certificates, at most {MAX_INTERMEDIATES} are accepted"
            );
        }
        let is_named =
            |der: &CertificateDer<'_>, name: &[u8]| parse(der).is_some_and(|one| one.subject().as_raw() == name);
        let mut last = self.chain.first().and_then(parse);
        // From each certificate to that of its issuer. There are no more steps than certificates.
        for _ in self.chain {
            let issuer = last.as_ref().map(|last| last.issuer().as_raw().to_vec()).unwrap_or_default();
            let next = self.chain.iter().skip(1).find(|der| is_named(der, &issuer)).and_then(parse);
            last = next.or(last);
        }
        let Some(last) = last else { return "is not signed by a CA in tls.ca".to_owned() };
        let issuer = last.issuer().to_string();
        let issuer = issuer.escape_debug();
        if self.cas.iter().any(|ca| is_named(ca, last.issuer().as_raw())) {
            return format!("is not signed by a CA in tls.ca: there, \"{issuer}\" has another key");
        }
        format!(
            "is not signed by a CA in tls.ca, but by \"{issuer}\": add that CA there, or its certificate to this file \
             if it is an intermediate one"
        )
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

fn date(time: UnixTime) -> String {
    let date = i64::try_from(time.as_secs()).ok().and_then(|seconds| ASN1Time::from_timestamp(seconds).ok());
    date.map_or_else(|| "an impossible date".to_owned(), |date| date.to_string())
}

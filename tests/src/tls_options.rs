//! What a client offers in its TLS handshake. A daemon accepts [`TlsOptions::accepted`]; a test
//! changes one field to see it rejected.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use overlay_protocol::control::HelloReply;
use overlay_protocol::transport::Transport;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    AlertDescription, ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore, SignatureScheme,
    StreamOwned, SupportedProtocolVersion, version,
};

use crate::oap::{AnyClient, ByteStream, Client, TlsClient};
use crate::quic;
use crate::wait::DEADLINE;

/// TLS 1.3, the only version that a daemon accepts.
pub static TLS13_ONLY: [&SupportedProtocolVersion; 1] = [&version::TLS13];
/// TLS 1.2.
pub static TLS12_ONLY: [&SupportedProtocolVersion; 1] = [&version::TLS12];

/// TLS options of a client.
#[derive(Clone, Debug)]
pub struct TlsOptions {
    /// Key exchange groups.
    pub groups: Vec<&'static dyn SupportedKxGroup>,
    /// TLS versions.
    pub versions: &'static [&'static SupportedProtocolVersion],
    /// Certificate chain and signing key. They need not match.
    pub certificate: Option<Arc<CertifiedKey>>,
    /// Application protocols (ALPN).
    pub alpn: Vec<Vec<u8>>,
    /// CAs that the client trusts.
    pub roots: Arc<RootCertStore>,
}

impl TlsOptions {
    /// Options that a daemon accepts.
    ///
    /// # Errors
    /// `ca` is no CA certificate.
    pub fn accepted(ca: &CertificateDer<'_>, certificate: Arc<CertifiedKey>) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;
        Ok(Self {
            groups: vec![kx_group::X25519MLKEM768],
            versions: &TLS13_ONLY,
            certificate: Some(certificate),
            alpn: vec![b"ron/oap1".to_vec()],
            roots: Arc::new(roots),
        })
    }

    /// [`Self::accepted`] with the trust folder of a daemon: `ca.crt`, `tls.crt` and `tls.key`.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn from_folder(trust: &Path) -> Result<Self> {
        let chain = CertificateDer::pem_file_iter(trust.join("tls.crt"))?.collect::<Result<Vec<_>, _>>()?;
        let key = PrivateKeyDer::from_pem_file(trust.join("tls.key"))?;
        let certificate = Arc::new(CertifiedKey::from_der(chain, key, &default_provider())?);
        Self::accepted(&CertificateDer::from_pem_file(trust.join("ca.crt"))?, certificate)
    }

    /// The configuration for rustls.
    ///
    /// # Errors
    /// rustls rejects the combination.
    pub fn config(&self) -> Result<ClientConfig> {
        let provider = Arc::new(CryptoProvider { kx_groups: self.groups.clone(), ..default_provider() });
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&self.roots), Arc::clone(&provider)).build()?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(self.versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyName(verifier)));
        let mut config = match &self.certificate {
            Some(certificate) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(certificate))))
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols.clone_from(&self.alpn);
        Ok(config)
    }

    /// Connects over TCP. The handshake runs with the first bytes sent or received.
    ///
    /// # Errors
    /// The connection is refused.
    pub fn connect(&self, address: SocketAddr) -> Result<TlsClient> {
        connect(Arc::new(self.config()?), address)
    }

    /// Connects over TCP, completes the handshake and sends HELLO. In TLS 1.3 a client learns that its
    /// certificate was rejected only when it reads for the first time.
    ///
    /// # Errors
    /// The daemon rejects the client.
    pub fn open_session(&self, address: SocketAddr) -> Result<(TlsClient, HelloReply)> {
        let mut client = self.connect(address)?;
        let reply = client.hello()?;
        Ok((client, reply))
    }

    /// [`Self::open_session`] over any transport.
    ///
    /// # Errors
    /// The daemon rejects the client.
    pub fn open_session_over(&self, transport: Transport, address: SocketAddr) -> Result<(AnyClient, HelloReply)> {
        let stream: Box<dyn ByteStream> = match transport {
            // An onion service forwards TCP connections.
            Transport::Tcp | Transport::Tor => Box::new(self.connect(address)?.stream),
            Transport::Quic => Box::new(quic::connect(self.config()?, address, DEADLINE)?),
        };
        let mut client = Client::new(stream);
        let reply = client.hello()?;
        Ok((client, reply))
    }

    /// Asserts that the daemon rejects the client with one of these alerts.
    ///
    /// # Errors
    /// The daemon accepts the client, or sends another alert.
    pub fn expect_alert(&self, address: SocketAddr, alerts: &[AlertDescription]) -> Result<()> {
        self.expect_alert_over(Transport::Tcp, address, alerts)
    }

    /// [`Self::expect_alert`] over any transport.
    ///
    /// # Errors
    /// As [`Self::expect_alert`].
    pub fn expect_alert_over(
        &self,
        transport: Transport,
        address: SocketAddr,
        alerts: &[AlertDescription],
    ) -> Result<()> {
        let Err(error) = self.open_session_over(transport, address) else { bail!("the daemon accepted the client") };
        let alert = alert_of(&error);
        ensure!(alert.is_some_and(|alert| alerts.contains(&alert)), "expected an alert of {alerts:?}: {error:#}");
        Ok(())
    }

    /// A whole ClientHello, with its record header.
    ///
    /// # Errors
    /// rustls rejects the combination.
    pub fn client_hello(&self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        ClientConnection::new(Arc::new(self.config()?), server_name()?)?.write_tls(&mut bytes)?;
        Ok(bytes)
    }
}

/// [`TlsOptions::connect`] for many connections that share a configuration.
///
/// # Errors
/// The connection is refused.
pub fn connect(config: Arc<ClientConfig>, address: SocketAddr) -> Result<TlsClient> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    Ok(Client::new(StreamOwned::new(ClientConnection::new(config, server_name()?)?, stream)))
}

/// The TLS alert that ended a connection.
fn alert_of(error: &anyhow::Error) -> Option<AlertDescription> {
    error.chain().find_map(|cause| {
        let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        let quic_error = cause.downcast_ref().or_else(|| inner?.downcast_ref());
        if let Some(quic_error) = quic_error {
            return quic::alert_of(quic_error);
        }
        match cause.downcast_ref().or_else(|| inner?.downcast_ref()) {
            Some(rustls::Error::AlertReceived(alert)) => Some(*alert),
            _ => None,
        }
    })
}

fn server_name() -> Result<ServerName<'static>> {
    Ok(ServerName::try_from("overlay.invalid")?)
}

/// Verifies the chain and signatures of a daemon, but not its DNS name: its identity is a URI.
#[derive(Debug)]
struct AnyName(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        use rustls::CertificateError::{NotValidForName, NotValidForNameContext};
        match self.0.verify_server_cert(end_entity, intermediates, name, ocsp, now) {
            Err(rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
                Ok(ServerCertVerified::assertion())
            }
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

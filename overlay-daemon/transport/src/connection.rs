//! A connection after its handshake.

use overlay_protocol::identity::SpiffeId;
use overlay_protocol::transport::Transport;
use rustls::pki_types::CertificateDer;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsStream;

use super::descriptors::DescriptorPermit;
use super::error::HandshakeError;
use super::stream::{QuicStream, Remote, Stream, TcpTlsStream};
use crate::credentials::{ALPN, KeyExchangeGroup, Leaf};

/// An authenticated connection.
#[derive(Debug)]
pub struct Connection {
    /// The byte stream.
    pub stream: Stream,
    /// What carries it.
    pub transport: Transport,
    /// The other side's identity. The caller decides whether it is the expected one.
    pub peer: SpiffeId,
    /// The other side's certificate chain. Its CA may be removed while the session lasts.
    pub chain: Vec<CertificateDer<'static>>,
    /// When the other side's certificate expires, in milliseconds since 1970.
    pub peer_not_after_ms: u64,
    /// The key exchange of the handshake.
    pub group: KeyExchangeGroup,
    /// When HELLO must be answered.
    pub handshake_deadline: Instant,
    /// The file descriptor of an accepted connection, to be held for as long as the connection.
    pub descriptor: Option<DescriptorPermit>,
}

impl Connection {
    /// Checks a completed TLS handshake over TCP.
    pub(super) fn from_tls(
        stream: TlsStream<TcpStream>,
        transport: Transport,
        handshake_deadline: Instant,
    ) -> Result<Self, HandshakeError> {
        let (_, tls) = stream.get_ref();
        if tls.alpn_protocol() != Some(ALPN) {
            return Err(HandshakeError::Alpn);
        }
        let leaf = Leaf::of_chain(tls.peer_certificates())?;
        let remote = if leaf.identity.is_client() { Remote::Client } else { Remote::Daemon };
        let group = KeyExchangeGroup::of(tls).ok_or(HandshakeError::UnknownKeyExchange)?;
        let chain = tls.peer_certificates().unwrap_or_default().iter().map(|c| c.clone().into_owned()).collect();
        Ok(Self {
            stream: Stream::Tls(Box::new(TcpTlsStream::new(stream, remote))),
            transport,
            peer: leaf.identity,
            chain,
            peer_not_after_ms: leaf.not_after_ms,
            group,
            handshake_deadline,
            descriptor: None,
        })
    }

    /// Checks a completed QUIC handshake. The TLS configurations for QUIC offer the hybrid key exchange
    /// only, so it is the one that was used.
    pub(super) fn from_quic(
        connection: &quinn::Connection,
        stream: QuicStream,
        handshake_deadline: Instant,
    ) -> Result<Self, HandshakeError> {
        let data =
            connection.handshake_data().and_then(|data| data.downcast::<quinn::crypto::rustls::HandshakeData>().ok());
        if data.and_then(|data| data.protocol).as_deref() != Some(ALPN) {
            return Err(HandshakeError::Alpn);
        }
        let chain = connection.peer_identity().and_then(|chain| chain.downcast::<Vec<CertificateDer<'static>>>().ok());
        let chain = chain.map(|chain| *chain).unwrap_or_default();
        let leaf = Leaf::of_chain(Some(&chain))?;
        Ok(Self {
            stream: Stream::Quic(stream),
            transport: Transport::Quic,
            peer: leaf.identity,
            chain,
            peer_not_after_ms: leaf.not_after_ms,
            group: KeyExchangeGroup::Hybrid,
            handshake_deadline,
            descriptor: None,
        })
    }
}

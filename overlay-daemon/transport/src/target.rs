//! What is dialed, and the server name that TLS sends for it.

use std::net::Ipv4Addr;

use overlay_protocol::config::is_onion;
use rustls::pki_types::{DnsName, ServerName};

/// What to dial.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// Where to connect, as `HOST:PORT`.
    pub address: &'a str,
    /// The same before its host was resolved. Balancers route by that host.
    pub name: &'a str,
}

impl<'a, T: AsRef<str> + ?Sized> From<&'a T> for Target<'a> {
    fn from(address: &'a T) -> Self {
        Self { address: address.as_ref(), name: address.as_ref() }
    }
}

impl Target<'_> {
    /// The name that the ClientHello carries, in plain text. It is never checked: identities are in the URI SAN.
    pub(super) fn server_name(self) -> ServerName<'static> {
        let host = self.name.rsplit_once(':').map_or("", |(host, _)| host);
        // RFC 6066 allows neither addresses nor a final dot.
        match DnsName::try_from(host.trim_end_matches('.')) {
            Ok(host) if !is_onion(self.name) => ServerName::DnsName(host.to_lowercase_owned()),
            _ => no_server_name(),
        }
    }
}

/// rustls requires a name, and sends none for an address.
pub(super) fn no_server_name() -> ServerName<'static> {
    Ipv4Addr::UNSPECIFIED.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_host_name_is_sent() {
        for (address, name) in [("Mesh.example.org.:443", "mesh.example.org"), ("my_mesh:9500", "my_mesh")] {
            assert_eq!(Target::from(address).server_name().to_str(), name);
        }
        for address in ["10.0.0.1:9500", "127.1:9500", "[::1]:9500", "[fe80::1%eth0]:1", "abc.onion:1", "a-:1", "ü:1"]
        {
            assert_eq!(Target::from(address).server_name(), no_server_name(), "{address}");
        }
    }
}

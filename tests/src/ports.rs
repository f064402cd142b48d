//! Ports for servers that can't choose their own.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};

/// Below the ephemeral ports, which begin at 32768 (ip(7)). Another test could get one of those from the kernel before
/// the server has started. The libraries' suite has the ports below 20000, and Kubernetes' node ports begin at 30000.
const PORTS: Range<u16> = 22_000..30_000;

/// Finds distinct free ports on loopback, and reserves them until this process ends.
///
/// # Errors
/// All ports are in use.
pub fn free_ports<const N: usize>() -> Result<[u16; N]> {
    // Each program starts elsewhere, so that it rarely meets the closed connections of an earlier one.
    let first = usize::try_from(std::process::id())? % PORTS.len();
    let mut candidates = PORTS.cycle().skip(first).take(PORTS.len());
    let mut ports = [0; N];
    for port in &mut ports {
        *port = candidates.find(|&candidate| reserve(candidate).is_ok()).context("no port is free")?;
    }
    Ok(ports)
}

/// Keeps other tests away from a free port, and also `overlay-operator local`, which binds the same abstract socket.
fn reserve(port: u16) -> io::Result<()> {
    static RESERVATIONS: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());
    let name = SocketAddr::from_abstract_name(format!("overlay-operator/port/{port}"))?;
    let reservation = UnixDatagram::bind_addr(&name)?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    RESERVATIONS.lock().unwrap_or_else(PoisonError::into_inner).push(reservation);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ports_that_nobody_has_bound_yet_are_distinct_and_not_ephemeral() -> Result<()> {
        let mut ports = BTreeSet::new();
        for _ in 0..50 {
            ports.extend(free_ports::<2>()?);
        }
        assert_eq!(ports.len(), 100);
        assert!(ports.iter().all(|&port| port < 32_768), "{ports:?}");
        Ok(())
    }
}

//! Ports for servers that can't choose their own.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};

/// Below the ephemeral ports, which begin at 32768 (ip(7)). Another test could get one of those from the kernel before
/// the server has started. The libraries' suite has the ports below 20000, and Kubernetes' node ports begin at 30000.
const PORTS: Range<u32> = 22_000..30_000;
/// Test programs that run side by side have similar process ids, so their first ports are spread by this prime.
const SPREAD: u32 = 3_067;

/// Finds distinct free ports on loopback. This process returns a port again only after all others.
///
/// # Errors
/// All ports are in use.
pub fn free_ports<const N: usize>() -> Result<[u16; N]> {
    let mut ports = [0; N];
    for port in &mut ports {
        let mut candidates = PORTS.filter_map(|_| next_port());
        let free = candidates.find(|&port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok());
        *port = free.context("no port is free")?;
    }
    Ok(ports)
}

fn next_port() -> Option<u16> {
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id().wrapping_mul(SPREAD);
    let offset = first.wrapping_add(TAKEN.fetch_add(1, Ordering::Relaxed));
    u16::try_from(PORTS.start + offset % (PORTS.end - PORTS.start)).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ports_that_nobody_has_bound_yet_are_distinct_and_not_ephemeral() -> Result<()> {
        let mut ports = BTreeSet::new();
        for _ in 0..250 {
            ports.extend(free_ports::<2>()?);
        }
        assert_eq!(ports.len(), 500);
        assert!(ports.iter().all(|&port| port < 32_768), "{ports:?}");
        Ok(())
    }
}

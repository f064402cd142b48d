//! Finds free ports for the daemons. It avoids the range from which the kernel takes ports for outgoing
//! connections, so that a daemon finds its port free after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::RangeInclusive;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};

/// The lowest port to use. Ports below belong to well-known services.
const LOWEST: u16 = 10_000;
/// Linux' default range for outgoing connections, if `/proc` cannot be read.
const DEFAULT_EPHEMERAL: RangeInclusive<u16> = 32_768..=60_999;

/// The ports of a run, which are free for both TCP and UDP on 127.0.0.1.
pub(super) struct Ports {
    pool: Vec<u16>,
    given: BTreeMap<(PathBuf, usize), u16>,
    used: BTreeSet<u16>,
    /// They keep other runs away from the ports whose process does not listen yet, or is restarting.
    reservations: Vec<UnixDatagram>,
}

impl Ports {
    pub(super) fn new() -> Self {
        let ephemeral = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok();
        Self::outside(&ephemeral.and_then(|text| parse_range(&text)).unwrap_or(DEFAULT_EPHEMERAL))
    }

    fn outside(ephemeral: &RangeInclusive<u16>) -> Self {
        let pool = (LOWEST..=u16::MAX).filter(|port| !ephemeral.contains(port)).collect();
        Self { pool, given: BTreeMap::new(), used: BTreeSet::new(), reservations: Vec::new() }
    }

    /// One of the ports of `owner`. It stays the same in this run. It is also the same in the next run if nobody has taken
    /// it meanwhile, whatever else is in the manifests, so that clients find it again.
    pub(super) fn get(&mut self, owner: &Path, index: usize) -> io::Result<u16> {
        let key = (owner.to_owned(), index);
        if let Some(port) = self.given.get(&key) {
            return Ok(*port);
        }
        let mut seed = DefaultHasher::new();
        owner.hash(&mut seed);
        let first = usize::try_from(seed.finish() % self.pool.len().max(1) as u64).unwrap_or(0);
        let search_order = self.pool.iter().cycle().skip(first + index).take(self.pool.len());
        let free = search_order.filter(|port| !self.used.contains(port)).find_map(|port| reserve(*port).ok());
        let (free_port, reservation) = free.unzip();
        self.reservations.extend(reservation);
        let mut port = free_port.map_or_else(|| bind(0), Ok)?;
        while !self.used.insert(port) {
            port = bind(0)?;
        }
        self.given.insert(key, port);
        Ok(port)
    }
}

/// Reserves a port if it is free. The reservation is an abstract socket with the port in its name. Like the port, that
/// name exists once in a network namespace, and is released when the process ends.
fn reserve(port: u16) -> io::Result<(u16, UnixDatagram)> {
    let name = SocketAddr::from_abstract_name(format!("overlay-operator/port/{port}"))?;
    let reservation = UnixDatagram::bind_addr(&name)?;
    Ok((bind(port)?, reservation))
}

/// Returns the port if it can be bound for TCP and UDP. 0 stands for any port.
fn bind(port: u16) -> io::Result<u16> {
    let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    Ok(UdpSocket::bind(tcp.local_addr()?)?.local_addr()?.port())
}

fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let mut ends = text.split_ascii_whitespace().map(str::parse);
    Some(ends.next()?.ok()?..=ends.next()?.ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_distinct_and_outside_the_ephemeral_range_if_there_are_such() {
        for (range, count) in [("32768\t60999\n", 27_304), ("1024 65535", 0)] {
            let mut ports = Ports::outside(&parse_range(range).unwrap());
            assert_eq!(ports.pool.len(), count);
            let all: BTreeSet<_> = (0..12).map(|index| ports.get(Path::new(range), index).unwrap()).collect();
            assert!(all.len() == 12 && all.iter().all(|port| count == 0 || ports.pool.contains(port)));
        }
        assert_eq!([parse_range("x 1"), parse_range("1")], [None, None]);
    }

    #[test]
    fn another_run_does_not_get_a_port_before_its_process_listens() {
        let owner = Path::new("slow");
        let mut first = Ports::new();
        let port = first.get(owner, 0).unwrap();
        assert_ne!(Ports::new().get(owner, 0).unwrap(), port);
    }

    #[test]
    fn a_port_depends_only_on_its_owner_and_stays_while_that_uses_it() {
        let sidecar = Path::new("sidecar");
        let mut crowded = Ports::new();
        let port = Ports::new().get(sidecar, 0).unwrap();
        crowded.get(Path::new("mesh"), 0).unwrap();
        assert_eq!(crowded.get(sidecar, 0).unwrap(), port);
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        assert_eq!(crowded.get(sidecar, 0).unwrap(), port);
        drop(crowded);
        assert_ne!(Ports::new().get(sidecar, 0).unwrap(), port);
    }
}

//! A private network whose links can be cut or made thin. Each host is a network namespace, and one more routes between
//! them.
//!
//! The namespaces have no names and no link to the machine's own network. They end with their processes, which the
//! kernel kills if the test is killed. Needs root, iproute2 and util-linux.

use std::fs::{self, File};
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{panic, thread};

use anyhow::{Context, Result, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::process::Process;
use crate::{programs, wait};

/// Priority of the routing rules that drop packets. It comes before that of the main table.
const RULE_PRIORITY: u32 = 100;
/// A thin link drops a packet that would wait longer than this in its queue.
const QUEUE_MS: u32 = 200;
/// After a pause, a thin link sends at once what it carries in this time. At 1 Mbit/s that still holds a whole packet.
const BURST_MS: u32 = 20;

/// A network namespace, and the idle process that keeps it.
struct Namespace {
    keeper: Process,
}

impl Namespace {
    fn new() -> Result<Self> {
        let mut keeper = Process::start("unshare", Path::new("unshare"), Path::new("/dev/null"), |command| {
            command.args(["--net", "sleep", "infinity"]).stderr(Stdio::inherit());
        })?;
        let inherited = fs::read_link("/proc/thread-self/ns/net")?;
        let path = Self::path_of(&keeper);
        wait::until_true("a network namespace", || {
            keeper.check().context("only root may create network namespaces")?;
            Ok(fs::read_link(&path).is_ok_and(|namespace| namespace != inherited))
        })?;
        Ok(Self { keeper })
    }

    fn path_of(keeper: &Process) -> PathBuf {
        format!("/proc/{}/ns/net", keeper.id()).into()
    }

    fn nsenter_option(&self) -> String {
        format!("--net={}", Self::path_of(&self.keeper).display())
    }

    /// Moves the calling thread into this namespace.
    fn enter(&self) -> Result<()> {
        let namespace = File::open(Self::path_of(&self.keeper))?;
        Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    /// Runs a command of tc(8) in this namespace, and returns its output.
    fn tc(&self, words: &str) -> Result<Vec<u8>> {
        let output =
            programs::command("nsenter").arg(self.nsenter_option()).arg("tc").args(words.split(' ')).output()?;
        ensure!(output.status.success(), "tc {words}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }

    /// Runs commands of ip(8) in this namespace.
    fn ip(&self, commands: &[String]) -> Result<()> {
        let mut command = programs::command("nsenter");
        command.arg(self.nsenter_option()).args(["ip", "-batch", "-"]);
        let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().context("starting nsenter")?;
        let script: String = commands.iter().map(|line| format!("{line}\n")).collect();
        let written = child.stdin.take().context("a pipe")?.write_all(script.as_bytes());
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "ip {commands:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(written?)
    }
}

/// A host of a [`Network`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Host(u8);

impl Host {
    /// Its address, from the range for benchmarks (RFC 2544).
    #[must_use]
    pub const fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.0, 2)
    }

    const fn gateway(self) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.0, 1)
    }

    /// Name of the router's end of its link.
    fn link(self) -> String {
        format!("port{}", self.0)
    }
}

/// Hosts around one router. The test runs on the router, so it reaches every host whatever is cut.
pub struct Network {
    router: Namespace,
    hosts: Vec<Namespace>,
}

impl Network {
    /// Runs `test` in a new thread on the router of a new network. Threads and processes that it starts are there too.
    ///
    /// # Errors
    /// The network cannot be created, or `test` fails.
    pub fn run<T: Send>(test: impl FnOnce(Self) -> Result<T> + Send) -> Result<T> {
        let on_router = || {
            let router = Namespace::new()?;
            router.enter()?;
            // These files belong to the namespace of the thread that opens them. A filter by the reverse path would
            // turn a cut in one direction into a cut in both.
            for (name, value) in [("ip_forward", "1"), ("conf/all/rp_filter", "0"), ("conf/default/rp_filter", "0")] {
                fs::write(format!("/proc/sys/net/ipv4/{name}"), value).with_context(|| format!("setting {name}"))?;
            }
            test(Self { router, hosts: Vec::new() })
        };
        thread::scope(|scope| scope.spawn(on_router).join()).unwrap_or_else(|payload| panic::resume_unwind(payload))
    }

    /// Adds a host that reaches all others.
    ///
    /// # Errors
    /// There are 256 hosts, or a command fails.
    pub fn add_host(&mut self) -> Result<Host> {
        let host = Host(self.hosts.len().try_into()?);
        self.hosts.push(self.connect(host)?);
        Ok(host)
    }

    /// Gives a host a new network stack, as after a power failure. Its processes stay in the old one, from which no
    /// packet arrives any more. Cuts remain.
    ///
    /// # Errors
    /// A command fails.
    pub fn reboot(&mut self, host: Host) -> Result<()> {
        self.router.ip(&[format!("link delete {}", host.link())])?;
        self.hosts[usize::from(host.0)] = self.connect(host)?;
        Ok(())
    }

    fn connect(&self, host: Host) -> Result<Namespace> {
        let namespace = Namespace::new()?;
        let link = host.link();
        let gateway = host.gateway();
        self.router.ip(&[
            format!("link add name {link} type veth peer name uplink netns {}", namespace.keeper.id()),
            format!("address add {gateway}/30 dev {link}"),
            format!("link set dev {link} up"),
        ])?;
        namespace.ip(&[
            format!("address add {}/30 dev uplink", host.address()),
            "link set dev uplink up".to_owned(),
            "link set dev lo up".to_owned(),
            format!("route add default via {gateway}"),
        ])?;
        Ok(namespace)
    }

    /// [`Process::start`] on a host.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(
        &self,
        host: Host,
        name: &str,
        program: &Path,
        log: &Path,
        prepare: impl FnOnce(&mut Command),
    ) -> Result<Process> {
        Process::start(name, Path::new("nsenter"), log, |command| {
            prepare(command.arg(self.hosts[usize::from(host.0)].nsenter_option()).arg("--").arg(program));
        })
    }

    /// Runs `work` on a host, and returns to the router. The sockets and processes that it creates stay on the host.
    ///
    /// # Errors
    /// The thread cannot change its namespace, or `work` fails.
    pub fn on<T>(&self, host: Host, work: impl FnOnce() -> Result<T>) -> Result<T> {
        self.hosts[usize::from(host.0)].enter()?;
        let result = work();
        self.router.enter()?;
        result
    }

    /// Gives new TCP connections between the present hosts the congestion control CUBIC, whatever the machine prefers.
    ///
    /// # Errors
    /// A command fails.
    pub fn use_cubic(&self) -> Result<()> {
        for (namespace, index) in self.hosts.iter().zip(0..=u8::MAX) {
            namespace.ip(&[format!("route replace default via {} congctl cubic", Host(index).gateway())])?;
        }
        Ok(())
    }

    /// Limits each direction of a host's link to so many Mbit/s, including the headers of Ethernet.
    ///
    /// # Errors
    /// The kernel has no token bucket filter.
    pub fn limit_rate(&self, host: Host, mbit: u32) -> Result<()> {
        let burst_bytes = mbit * 1_000 / 8 * BURST_MS;
        let filter = format!("root tbf rate {mbit}mbit burst {burst_bytes} latency {QUEUE_MS}ms");
        self.router.tc(&format!("qdisc replace dev {} {filter}", host.link()))?;
        self.hosts[usize::from(host.0)].tc(&format!("qdisc replace dev uplink {filter}")).map(drop)
    }

    /// The bytes that a link has carried to its host since [`Self::limit_rate`], with all headers.
    ///
    /// # Errors
    /// A command fails.
    pub fn bytes_to(&self, host: Host) -> Result<u64> {
        let output = self.router.tc(&format!("-json -statistics qdisc show dev {}", host.link()))?;
        let filters: serde_json::Value = serde_json::from_slice(&output)?;
        filters[0]["bytes"].as_u64().with_context(|| format!("no bytes in {filters}"))
    }

    /// Drops every packet from one of `sources` to one of `targets`, and tells neither.
    ///
    /// # Errors
    /// One of these cuts exists already, or a command fails.
    pub fn cut_one_way(&self, sources: &[Host], targets: &[Host]) -> Result<()> {
        self.router.ip(&drop_rules(sources, targets))
    }

    /// [`Self::cut_one_way`] in both directions.
    ///
    /// # Errors
    /// As [`Self::cut_one_way`].
    pub fn cut(&self, left: &[Host], right: &[Host]) -> Result<()> {
        self.router.ip(&[drop_rules(left, right), drop_rules(right, left)].concat())
    }

    /// Ends all cuts.
    ///
    /// # Errors
    /// A command fails.
    pub fn heal(&self) -> Result<()> {
        self.router.ip(&[format!("rule flush priority {RULE_PRIORITY}")])
    }

    /// Replaces the hosts to which `host` has no route. New connections to them fail at once, and open ones stall.
    ///
    /// # Errors
    /// A command fails.
    pub fn set_unreachable(&self, host: Host, targets: &[Host]) -> Result<()> {
        let mut commands = vec!["route flush type unreachable".to_owned()];
        commands.extend(targets.iter().map(|target| format!("route add unreachable {}", target.address())));
        self.hosts[usize::from(host.0)].ip(&commands)
    }
}

fn drop_rules(sources: &[Host], targets: &[Host]) -> Vec<String> {
    let rule = |source: &Host, target: &Host| {
        format!("rule add priority {RULE_PRIORITY} from {} to {} blackhole", source.address(), target.address())
    };
    sources.iter().flat_map(|source| targets.iter().map(move |target| rule(source, target))).collect()
}

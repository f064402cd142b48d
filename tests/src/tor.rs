//! A private Tor network on loopback: directory authorities, relays, onion services and a client, all of them
//! real `tor` processes with their files in one folder. Nothing leaves the machine.
//!
//! Intervals and exceptions are those of a test network (tor(1), TESTING NETWORK OPTIONS): all relays have one
//! address, and the authorities vote every 20 seconds.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, DirBuilder};
use std::io::{BufRead, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use crate::ports::free_ports;
use crate::process::Process;
use crate::programs;
use crate::wait::{self, Poll};

/// A port that was free may be taken before tor binds it. Then the network is started again.
const ATTEMPTS: usize = 3;
/// Port of every onion service.
pub const ONION_PORT: u16 = 9500;

const AUTHORITIES: usize = 3;
const RELAYS: usize = 3;

/// A running network with one client.
pub struct Network {
    // Fields drop in this order: the processes end before their files are removed.
    client: Client,
    services: Option<Process>,
    relays: Vec<Process>,
    folder: TempDir,
    /// The part of every torrc.
    common_torrc: String,
}

/// A `tor` process that offers a SOCKS proxy.
pub struct Client {
    process: Process,
    /// Address of the SOCKS proxy.
    pub socks: SocketAddr,
    control: SocketAddr,
}

/// A connection through a client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stream {
    /// Address of the other end.
    pub target: String,
    /// Id of the circuit.
    pub circuit: String,
    /// SOCKS user name and password, which isolate the circuit from others.
    pub isolation: (String, String),
}

impl Network {
    /// Starts a network with an onion service for each address of `forwards`.
    ///
    /// # Errors
    /// A process does not start or does not join the network. The error contains its log.
    pub fn start(forwards: &[SocketAddr]) -> Result<Self> {
        for _ in 1..ATTEMPTS {
            match Self::try_start(forwards) {
                Err(error) if format!("{error:#}").contains("Address already in use") => {}
                result => return result,
            }
        }
        Self::try_start(forwards)
    }

    fn try_start(forwards: &[SocketAddr]) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("overlay-tor-").tempdir()?;
        let root = folder.path();
        let authorities = (0..AUTHORITIES).map(|n| Authority::new(root, n)).collect::<Result<Vec<_>>>()?;
        let mut common_torrc = "TestingTorNetwork 1\nAssumeReachable 1\nShutdownWaitLength 0\n".to_owned();
        for authority in &authorities {
            writeln!(common_torrc, "{}", authority.directory_line())?;
        }
        let mut relays = Vec::new();
        for authority in &authorities {
            let torrc = format!("{common_torrc}{RELAY_TORRC}{}", authority.torrc());
            relays.push(start_tor(root, &authority.name, &torrc)?);
        }
        for n in 0..RELAYS {
            let [or_port] = free_ports()?;
            let name = format!("relay{n}");
            let own = format!("Nickname {name}\nOrPort 127.0.0.1:{or_port}\n");
            relays.push(start_tor(root, &name, &format!("{common_torrc}{RELAY_TORRC}{own}"))?);
        }
        let mut services_torrc = format!("{common_torrc}SocksPort 0\n");
        for (n, forward) in forwards.iter().enumerate() {
            let service = private_folder(&root.join(format!("onion{n}")))?;
            writeln!(services_torrc, "HiddenServiceDir {}", service.display())?;
            writeln!(services_torrc, "HiddenServicePort {ONION_PORT} {forward}")?;
        }
        let services = (!forwards.is_empty()).then(|| start_tor(root, "services", &services_torrc));
        let [socks] = free_ports()?;
        let client = Client::start(root, &common_torrc, "client", loopback(socks))?;
        let mut network = Self { client, services: services.transpose()?, relays, folder, common_torrc };
        let services = network.services.as_mut();
        let client = &mut network.client.process;
        for process in network.relays.iter_mut().chain(services).chain([client]) {
            wait_until_bootstrapped(process)?;
        }
        Ok(network)
    }

    /// The client.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Starts another client, whose SOCKS proxy listens at `socks`.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_client(&self, name: &str, socks: SocketAddr) -> Result<Client> {
        let mut client = Client::start(self.folder.path(), &self.common_torrc, name, socks)?;
        wait_until_bootstrapped(&mut client.process)?;
        Ok(client)
    }

    /// The address of the onion service that forwards to the address number `index` of [`Self::start`].
    ///
    /// # Errors
    /// There is no such service.
    pub fn onion(&self, index: usize) -> Result<String> {
        let file = self.folder.path().join(format!("onion{index}/hostname"));
        let name = fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
        Ok(format!("{}:{ONION_PORT}", name.trim()))
    }
}

impl Client {
    fn start(root: &Path, common_torrc: &str, name: &str, socks: SocketAddr) -> Result<Self> {
        let [control] = free_ports()?;
        let control = loopback(control);
        let own = format!("SocksPort {socks}\nControlPort {control}\nCookieAuthentication 0\n");
        Ok(Self { process: start_tor(root, name, &format!("{common_torrc}{own}"))?, socks, control })
    }

    /// Stops the process.
    ///
    /// # Errors
    /// A system call failed.
    pub fn stop(mut self) -> Result<()> {
        self.process.stop().map(|_| ())
    }

    /// The open connections to onion services.
    ///
    /// # Errors
    /// The control port does not answer as control-spec.txt specifies.
    pub fn streams(&self) -> Result<Vec<Stream>> {
        let mut control = Control::open(self.control)?;
        let circuits: BTreeMap<String, (String, String)> =
            control.get_info("circuit-status")?.iter().filter_map(|line| parse_circuit(line)).collect();
        let streams = control.get_info("stream-status")?;
        // ID SP STATUS SP CIRCUIT SP TARGET
        let fields = streams.iter().map(|line| line.split(' ').collect::<Vec<_>>());
        let open = fields.filter(|fields| fields.get(1) == Some(&"SUCCEEDED") && fields.len() >= 4);
        open.map(|fields| {
            let circuit = fields[2].to_owned();
            let isolation = circuits.get(&circuit).with_context(|| format!("circuit {circuit} has no user name"))?;
            Ok(Stream { target: fields[3].to_owned(), circuit, isolation: isolation.clone() })
        })
        .collect()
    }
}

/// Reads the id and the SOCKS credentials from `ID SP STATUS SP PATH`, `NAME=VALUE` and `NAME="VALUE"`.
fn parse_circuit(line: &str) -> Option<(String, (String, String))> {
    let value = |name: &str| {
        let (_, rest) = line.split_once(&format!(" {name}=\""))?;
        Some(rest.split('"').next()?.to_owned())
    };
    let id = line.split(' ').next()?;
    Some((id.to_owned(), (value("SOCKS_USERNAME")?, value("SOCKS_PASSWORD")?)))
}

/// A connection to the control port, for GETINFO.
struct Control(BufReader<TcpStream>);

impl Control {
    fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(wait::DEADLINE))?;
        let mut control = Self(BufReader::new(stream));
        control.send("AUTHENTICATE \"\"")?;
        let answer = control.read_line()?;
        ensure!(answer == "250 OK", "AUTHENTICATE: {answer}");
        Ok(control)
    }

    fn send(&mut self, command: &str) -> Result<()> {
        Ok(self.0.get_mut().write_all(format!("{command}\r\n").as_bytes())?)
    }

    fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.0.read_line(&mut line)? > 0, "the control port closed the connection");
        Ok(line.trim_end().to_owned())
    }

    /// The lines of a value.
    fn get_info(&mut self, key: &str) -> Result<Vec<String>> {
        self.send(&format!("GETINFO {key}"))?;
        let first = self.read_line()?;
        let mut lines = Vec::new();
        if let Some(value) = first.strip_prefix(&format!("250-{key}=")) {
            lines.extend((!value.is_empty()).then(|| value.to_owned()));
        } else if first == format!("250+{key}=") {
            loop {
                match self.read_line()? {
                    end if end == "." => break,
                    line => lines.push(line),
                }
            }
        } else {
            bail!("GETINFO {key}: {first}");
        }
        ensure!(self.read_line()? == "250 OK");
        Ok(lines)
    }
}

/// The part of the torrc that relays and authorities share: all of them may have one private address.
const RELAY_TORRC: &str = "SocksPort 0
Address 127.0.0.1
ExtendAllowPrivateAddresses 1
EnforceDistinctSubnets 0
ExitRelay 1
ExitPolicy accept 127.0.0.0/8:*
ExitPolicyRejectPrivate 0
ContactInfo overlay-tests
";

/// The keys and ports of a directory authority.
struct Authority {
    name: String,
    or_port: u16,
    dir_port: u16,
    v3_identity: String,
    fingerprint: String,
}

impl Authority {
    /// Generates the keys.
    fn new(root: &Path, n: usize) -> Result<Self> {
        let [or_port, dir_port] = free_ports()?;
        let name = format!("authority{n}");
        let data = private_folder(&root.join(&name))?;
        let keys = private_folder(&data.join("keys"))?;
        let certificate = keys.join("authority_certificate");
        let mut gencert = programs::command("tor-gencert");
        gencert.args(["--create-identity-key", "--passphrase-fd", "0", "-m", "12", "-a"]);
        gencert.arg(format!("127.0.0.1:{dir_port}"));
        gencert.arg("-i").arg(keys.join("authority_identity_key"));
        gencert.arg("-s").arg(keys.join("authority_signing_key")).arg("-c").arg(&certificate);
        run(gencert, "passphrase\n")?;
        let certificate = fs::read_to_string(certificate)?;
        let v3_identity =
            certificate.lines().find_map(|line| line.strip_prefix("fingerprint ")).context("no fingerprint")?;
        let v3_identity = v3_identity.to_owned();
        let mut authority = Self { name, or_port, dir_port, v3_identity, fingerprint: "A".repeat(40) };
        let mut list = programs::command("tor");
        list.args(["--ignore-missing-torrc", "-f"]).arg(data.join("none")).arg("--list-fingerprint");
        list.arg("--DataDirectory").arg(&data).arg("--ORPort").arg(or_port.to_string());
        list.args(["--Nickname", &authority.name, "--DirAuthority"]);
        list.arg(authority.directory_line().trim_start_matches("DirAuthority "));
        let output = run(list, "")?;
        let prefix = format!("{} ", authority.name);
        let fingerprint = output.lines().find_map(|line| line.strip_prefix(&prefix)).context("no fingerprint")?;
        authority.fingerprint = fingerprint.replace(' ', "");
        Ok(authority)
    }

    /// How the torrc of every process names this authority.
    fn directory_line(&self) -> String {
        let Self { name, or_port, dir_port, v3_identity, fingerprint } = self;
        format!("DirAuthority {name} orport={or_port} no-v2 v3ident={v3_identity} 127.0.0.1:{dir_port} {fingerprint}")
    }

    fn torrc(&self) -> String {
        let Self { name, or_port, dir_port, .. } = self;
        format!(
            "Nickname {name}
OrPort 127.0.0.1:{or_port}
DirPort 127.0.0.1:{dir_port}
AuthoritativeDirectory 1
V3AuthoritativeDirectory 1
TestingV3AuthInitialVotingInterval 20
TestingV3AuthInitialVoteDelay 4
TestingV3AuthInitialDistDelay 4
V3AuthVotingInterval 20
V3AuthVoteDelay 4
V3AuthDistDelay 4
TestingDirAuthVoteExit *
TestingDirAuthVoteHSDir *
TestingDirAuthVoteGuard *
TestingMinExitFlagThreshold 0
"
        )
    }
}

/// Runs a command until it ends, and returns its output.
fn run(mut command: Command, input: &str) -> Result<String> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("starting {command:?} (Debian: apt-get install tor)"))?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes())?;
    }
    let output = child.wait_with_output()?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{command:?}: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    Ok(stdout)
}

fn start_tor(root: &Path, name: &str, torrc: &str) -> Result<Process> {
    let data = private_folder(&root.join(name))?;
    let file = root.join(format!("{name}.torrc"));
    fs::write(&file, format!("DataDirectory {}\n{torrc}", data.display()))?;
    Process::start(name, Path::new("tor"), &root.join(format!("{name}.log")), |command| {
        command.arg("-f").arg(&file);
    })
}

/// Creates a folder that only its owner may read, as tor requires.
fn private_folder(path: &Path) -> Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    Ok(path.to_owned())
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

fn wait_until_bootstrapped(process: &mut Process) -> Result<()> {
    wait::until("a tor process to join the network", || {
        process.check()?;
        let has_joined = process.log().contains("Bootstrapped 100%");
        Ok(if has_joined { Poll::Ready(()) } else { Poll::Pending(process.log_tail()) })
    })
}

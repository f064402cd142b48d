//! `overlay-daemon check`: validates configuration files and prints the effective configuration.

use std::io::{self, Write};
use std::path::PathBuf;

use overlay_client::printable;
use overlay_process::stdout::write_text;
use overlay_protocol::config::Peer;
use overlay_transport::credentials::{Keys, KmsError};

use crate::config_file;

/// Arguments of `overlay-daemon check`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = HELP)]
pub struct CheckArgs {
    /// The daemon's configuration file, overlay.toml
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// The peers file
    #[arg(long, value_name = "FILE")]
    pub peers: Option<PathBuf>,
    /// Also read and validate the certificate, key and token files that the configuration names
    #[arg(long)]
    pub files: bool,
}

const HELP: &str = "\
Prints the effective configuration, defaults included, to standard output. If a file is not valid, prints every \
error to standard error instead, one per line.

With --files, certificate and token are also checked as the daemon's peers check them. If the peers file has no \
peers, what they would reject is only a warning.

Examples:
  overlay-daemon check --config overlay.toml
  overlay-daemon check --config overlay.toml --peers peers.toml --files

Exit code: 0 valid, 1 not valid, 2 wrong usage.";

/// Validates the files that `args` name, certificates and tokens at the time `unix_ms`
/// (milliseconds since 1970). Returns whether all are valid. Writes the effective configuration
/// to `out`, or every error to `err`, one per line.
///
/// # Errors
/// Writing failed.
pub fn check(args: &CheckArgs, unix_ms: u64, out: &mut impl Write, err: &mut impl Write) -> io::Result<bool> {
    let daemon = config_file::read_daemon(&args.config);
    let peers = args.peers.as_deref().map(|path| (path, config_file::read_peers(path, daemon.as_ref().ok())));
    let mut errors: Vec<String> = daemon.as_ref().err().map(ToString::to_string).into_iter().collect();
    errors.extend(peers.iter().filter_map(|(_, peers)| peers.as_ref().err()).map(ToString::to_string));
    let mut warnings = config_file::warnings(&args.config);
    if let Ok(daemon) = &daemon
        && args.files
    {
        let peers = peers.as_ref().and_then(|(_, peers)| peers.as_ref().ok()).map(|peers| &*peers.peers);
        let name = |error: KmsError| format!("{}: {error}", args.config.display());
        match Keys::load(&daemon.tls, &daemon.token, unix_ms) {
            Err(found) => errors.extend(found.into_iter().map(name)),
            Ok(keys) => {
                let found = keys.check_for_peers(peers.unwrap_or_default(), &daemon.overlay.tenants, unix_ms);
                let has_none = peers.is_some_and(<[Peer]>::is_empty);
                if has_none { &mut warnings } else { &mut errors }.extend(found.into_iter().map(name));
            }
        }
    }
    let lines = warnings.iter().map(|warning| format!("warning: {warning}\n"));
    write_text(err, &lines.chain(errors.iter().map(|error| format!("{error}\n"))).collect::<String>())?;
    let (true, Ok(daemon)) = (errors.is_empty(), daemon) else { return Ok(false) };
    let daemon = daemon.to_toml().map_err(io::Error::other)?;
    let text = match peers {
        Some((path, Ok(peers))) => {
            let peers = peers.to_toml().map_err(io::Error::other)?;
            let [first, second] = [&args.config, path].map(|path| printable(&path.to_string_lossy()));
            format!("# {first}\n{daemon}\n# {second}\n{peers}")
        }
        _ => daemon,
    };
    write_text(out, &text)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use overlay_protocol::config;
    use overlay_transport::testing::{DAEMON, KeyVolume, LeafOptions, NOW_MS, TestCa, TokenIssuer};

    use super::*;

    const GOOD: &str = "[overlay]\nlisten = \"127.0.0.1:9500\"\n[tls]\ncertificate = \"c\"\nkey = \"k\"\nca = \"a\"\n[token]\nkeys = \"t\"\nfile = \"p\"\n[unix]\nsocket = \"s\"\n";
    const PEERS: &str = "name = \"mesh-0\"\n";

    /// Runs `check` on files with these texts. Removes the name of their folder from the output.
    fn run(daemon: &str, peers: Option<&str>, files: bool) -> (bool, String, String) {
        run_at(0, daemon, peers, files)
    }

    fn run_at(unix_ms: u64, daemon: &str, peers: Option<&str>, files: bool) -> (bool, String, String) {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        std::fs::write(path("overlay.toml"), daemon).unwrap();
        if let Some(peers) = peers {
            std::fs::write(path("peers.toml"), peers).unwrap();
        }
        let args = CheckArgs { config: path("overlay.toml"), peers: peers.map(|_| path("peers.toml")), files };
        let mut out = Vec::new();
        let mut err = Vec::new();
        let valid = check(&args, unix_ms, &mut out, &mut err).unwrap();
        let clean = |bytes| String::from_utf8(bytes).unwrap().replace(&format!("{}/", folder.path().display()), "");
        (valid, clean(out), clean(err))
    }

    #[test]
    fn valid_files_are_printed_and_read_back() {
        let (valid, out, err) = run(GOOD, None, false);
        assert!(valid && err.is_empty(), "{err}");
        assert_eq!(config::parse_daemon(&out), config::parse_daemon(GOOD));
        let (valid, both, _) = run(GOOD, Some(PEERS), false);
        assert!(valid);
        assert_eq!(both, format!("# overlay.toml\n{out}\n# peers.toml\nformat = 1\nname = \"mesh-0\"\n"));
    }

    #[test]
    fn errors_name_their_file() {
        let bad = GOOD.replace("127.0.0.1:9500", "127.0.0.1:70000");
        let (valid, out, err) = run(&bad, Some("nam = \"x\""), false);
        assert!(!valid && out.is_empty());
        assert_eq!(
            err,
            "overlay.toml: line 2: overlay.listen: must be IP:PORT, is \"127.0.0.1:70000\"\n\
             peers.toml: line 1: name: is required\n\
             peers.toml: line 1: nam: is not a known field; did you mean name?\n"
        );
        let (valid, out, err) = run(GOOD, None, true);
        assert!(!valid && out.is_empty());
        let named = ["tls.certificate: cannot read c", "tls.key", "tls.ca", "token.keys", "token.file"];
        assert!(named.iter().all(|field| err.contains(&format!("overlay.toml: {field}"))), "{err}");
    }

    /// A daemon without peers works, whatever they would say.
    #[test]
    fn what_peers_reject_is_an_error_if_there_are_any() {
        let volume = KeyVolume::new(&KeyVolume::files(&TestCa::new(), &TokenIssuer::new(), LeafOptions::default()));
        let path = |name: &str| volume.path(name).display().to_string();
        let names = [
            ("\"c\"", "tls.crt"),
            ("\"k\"", "tls.key"),
            ("\"a\"", "ca.crt"),
            ("\"t\"", "token-keys.json"),
            ("\"p\"", "peer"),
        ];
        let daemon =
            names.iter().fold(GOOD.to_owned(), |text, (old, name)| text.replace(old, &format!("{:?}", path(name))));
        let peer = format!("{PEERS}[[peer]]\nname = \"mesh-1\"\naddress = \"b:1\"\nidentity = \"{DAEMON}\"\n");
        for (peers, valid, start) in [
            (None, false, "overlay.toml: token.file: "),
            (Some(peer.as_str()), false, "overlay.toml: token.file: "),
            (Some(PEERS), true, "warning: overlay.toml: token.file: "),
        ] {
            let (is_valid, out, err) = run_at(NOW_MS, &daemon, peers, true);
            assert_eq!((is_valid, out.is_empty()), (valid, !valid), "{err}");
            let reason = "peers reject it: the token is for another subject";
            assert!(err.starts_with(start) && err.contains(reason) && err.lines().count() == 1, "{err}");
        }
    }

    #[test]
    fn a_missing_file_is_named() {
        let args = CheckArgs { config: "/nowhere/overlay.toml".into(), peers: None, files: false };
        let mut err = Vec::new();
        assert!(!check(&args, 0, &mut Vec::new(), &mut err).unwrap());
        let err = String::from_utf8(err).unwrap();
        assert!(err.starts_with("/nowhere/overlay.toml: cannot be read: No such file"), "{err}");
    }
}

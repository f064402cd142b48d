//! Command line of `overlay-operator local`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use overlay_api::build::names;

use super::output::OutputFormat;

const EXAMPLES: &str = "\
Examples:
  overlay-operator local
  overlay-operator local mesh.yaml -- pytest";

/// Run the daemons of OverlayNode manifests on this machine, without a cluster
///
/// The manifests are the same as for kubectl apply, and are validated by the same schema and rules. Edits of
/// them apply while it runs. Without a manifest, it runs three daemons and a sidecar that may do everything.
///
/// ConfigMaps among the manifests are written to the meshes that name them. An application's files are in a folder that the
/// output names, and that COMMAND gets as OVERLAY_FILES.
///
/// Each program listens on free ports of 127.0.0.1: the same ones in each run, if they are still free. Sockets,
/// keys and tokens are in a directory in memory, which is removed at the end.
///
/// It runs the overlay-daemon that OVERLAY_DAEMON names. Without that variable, it looks beside itself, and then in PATH.
///
/// A daemon that exits is restarted after 1 s. The delay doubles with every further exit, up to 60 s, and
/// is 1 s again once the daemon was ready for 60 s.
///
/// Ctrl-C stops the daemons, which finish what they have accepted. A second Ctrl-C kills them. Either way, the mesh
/// loses its data.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
#[command(group = clap::ArgGroup::new("waits").args(["exit_when_ready", "command"]), after_help = EXAMPLES)]
pub struct Args {
    /// Manifests: files, directories, or - for standard input
    #[arg(value_name = "FILE|DIR|-")]
    pub inputs: Vec<PathBuf>,
    /// Once the mesh is ready, run this command with OVERLAY_URL and OVERLAY_TOKEN_FILE set, and exit with its exit
    /// code
    #[arg(last = true, value_name = "COMMAND", conflicts_with_all = ["dry_run", "output"])]
    pub command: Vec<OsString>,
    /// The sidecar's address. With 0.0.0.0:PORT, other machines and containers reach it, without TLS
    #[arg(long, value_name = "IP:PORT", value_parser = listen_address)]
    pub listen: Option<SocketAddr>,
    /// Write the sidecar's token to this file, and remove it at the end. Everybody with access to its folder can read it
    #[arg(long, value_name = "PATH")]
    pub token_file: Option<PathBuf>,
    /// If there are several sidecars, the one that COMMAND, --listen and --token-file refer to. Give the name of its
    /// mesh or application
    #[arg(long, value_name = "NAME")]
    pub sidecar: Option<String>,
    /// Only validate the manifests
    #[arg(long, conflicts_with_all = ["exit_when_ready", "output"])]
    pub dry_run: bool,
    /// Stop as soon as all daemons are ready. Exit with 1 if they are not ready in time
    #[arg(long)]
    pub exit_when_ready: bool,
    /// How long --exit-when-ready and COMMAND wait for the mesh, such as 60s or 1m30s
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = overlay_process::duration::parse_any, requires = "waits")]
    pub ready_timeout: Duration,
    /// Format of standard output [default: table on a terminal, otherwise plain]
    #[arg(long, value_name = "FORMAT", value_enum)]
    pub output: Option<OutputFormat>,
    /// Do not show the daemons' logs
    #[arg(long)]
    pub quiet: bool,
    /// Show all lines of the daemons' logs in a terminal, and not only warnings and errors
    #[arg(long, conflicts_with = "quiet")]
    pub verbose: bool,
    /// Trust domain of the daemons' SPIFFE IDs
    #[arg(long, value_name = "DOMAIN", default_value = names::DEFAULT_TRUST_DOMAIN, value_parser = names::trust_domain)]
    pub trust_domain: String,
}

impl Args {
    pub(super) fn needs_sidecar(&self) -> bool {
        !self.command.is_empty() || self.listen.is_some() || self.token_file.is_some() || self.sidecar.is_some()
    }
}

fn listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse().ok().filter(|address: &SocketAddr| address.port() != 0);
    address.ok_or("must be an IP address and a port above 0, such as 127.0.0.1:9700")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Cli {
        #[command(flatten)]
        args: Args,
    }

    fn parse(arguments: &[&str]) -> Result<Args, String> {
        Cli::try_parse_from(std::iter::once(&"local").chain(arguments)).map(|cli| cli.args).map_err(|e| e.to_string())
    }

    #[test]
    fn arguments_have_their_defaults() {
        let args = parse(&["mesh.yaml", "more", "-"]).unwrap();
        let want = Args {
            inputs: vec!["mesh.yaml".into(), "more".into(), "-".into()],
            command: Vec::new(),
            listen: None,
            token_file: None,
            sidecar: None,
            verbose: false,
            dry_run: false,
            exit_when_ready: false,
            ready_timeout: Duration::from_secs(60),
            output: None,
            quiet: false,
            trust_domain: "overlay.local".to_owned(),
        };
        assert_eq!(args, want);
        let line = "m --exit-when-ready --ready-timeout 1m30s --output json --trust-domain a.example";
        let args = parse(&line.split(' ').collect::<Vec<_>>()).unwrap();
        assert_eq!((args.ready_timeout, args.output), (Duration::from_secs(90), Some(OutputFormat::Json)));
    }

    #[test]
    fn wrong_arguments_are_errors_with_a_reason() {
        let table: [(&[&str], &str); 7] = [
            (&["--listen", "9700"], "such as 127.0.0.1:9700"),
            (&["--exit-when-ready", "--", "true"], "cannot be used with"),
            (&["m", "--ready-timeout", "5s"], "--exit-when-ready"),
            (&["m", "--exit-when-ready", "--ready-timeout", "5"], "must be a duration"),
            (&["m", "--output", "yaml"], "[possible values: table, plain, json]"),
            (&["m", "--trust-domain", "Not/One"], "lowercase letters"),
            (&["m", "--dry-run", "--output", "json"], "cannot be used with"),
        ];
        for (arguments, part) in table {
            let message = parse(arguments).unwrap_err();
            assert!(message.contains(part), "{arguments:?}: {message}");
        }
    }
}

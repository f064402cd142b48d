//! What happens before any thread starts: read the configuration, and confine the process.

use std::path::PathBuf;

use overlay_protocol::config::{DaemonConfig, PeersConfig};
use overlay_protocol::limits::{MAX_NODE_BYTES, MAX_ZONE_BYTES};

use crate::config_file;
use crate::confine::{self, Confinement};
use crate::reload::ConfigFiles;

/// The options of `overlay-daemon run`.
#[derive(Debug, clap::Args)]
pub struct RunArgs {
    /// Configuration file (overlay.toml)
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Peers file, with this daemon's name and its peers
    #[arg(long, value_name = "FILE")]
    pub peers: PathBuf,
    /// The machine on which this daemon runs. Second copies go to peers on other machines
    #[arg(long, env = "OVERLAY_NODE_NAME", value_name = "LABEL", value_parser = parse_label::<MAX_NODE_BYTES>)]
    pub node: Option<String>,
    /// The zone of that machine. With exclude_own_zone in the peers file, second copies go to peers in other zones
    #[arg(long, env = "OVERLAY_ZONE", value_name = "LABEL", value_parser = parse_label::<MAX_ZONE_BYTES>)]
    pub zone: Option<String>,
    /// With amnesia: do not start unless the kernel can deny all writes to files
    #[arg(long, env = "OVERLAY_REQUIRE_LANDLOCK", value_parser = clap::builder::BoolishValueParser::new(), action = clap::ArgAction::SetTrue)]
    pub require_landlock: bool,
}

/// Drops the spaces around a label. The carriage return of a file with CRLF would make two zones of one.
fn parse_label<const MAX_BYTES: usize>(label: &str) -> Result<String, String> {
    let label = label.trim();
    let fits = label.len() <= MAX_BYTES;
    fits.then(|| label.to_owned()).ok_or_else(|| format!("must have at most {MAX_BYTES} bytes"))
}

/// A daemon that is ready to start: its configuration is valid, and the process is confined.
pub struct Prepared {
    pub(super) files: ConfigFiles,
    pub(super) config: DaemonConfig,
    pub(super) peers: PeersConfig,
    pub(super) node: Option<String>,
    pub(super) zone: Option<String>,
    pub(super) confinement: Confinement,
}

impl Prepared {
    /// Reads the configuration, and confines the calling thread and those that it starts later.
    ///
    /// # Errors
    /// Everything that is wrong with the configuration, or a restriction that is not available.
    pub fn new(args: &RunArgs) -> anyhow::Result<Self> {
        let config = config_file::read_daemon(&args.config);
        let peers = config_file::read_peers(&args.peers, config.as_ref().ok());
        let (config, peers) = match (config, peers) {
            (Ok(config), Ok(peers)) => (config, peers),
            (config, peers) => {
                let errors: Vec<String> =
                    [config.err(), peers.err()].into_iter().flatten().map(|e| e.to_string()).collect();
                anyhow::bail!("{}", errors.join("\n"));
            }
        };
        let confinement = confine::apply(config.overlay.amnesia, &config.unix.socket, args.require_landlock)?;
        let files = ConfigFiles { config: args.config.clone(), peers: args.peers.clone() };
        let node = args.node.clone().filter(|label| !label.is_empty());
        let zone = args.zone.clone().filter(|label| !label.is_empty());
        Ok(Self { files, config, peers, node, zone, confinement })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_the_same_with_any_line_ending() {
        for text in ["eu-1a", "eu-1a\r", " eu-1a\t\r\n"] {
            assert_eq!(parse_label::<5>(text).as_deref(), Ok("eu-1a"));
        }
        assert!(parse_label::<4>("eu-1a").is_err());
    }
}

//! No valid setting may weaken a promise. So scenarios can draw the settings that decide when a daemon sends what.

use overlay_protocol::config::{DaemonConfig, bounds};

use super::network::Host;
use super::random::Random;
use super::world::World;

/// Draws timers and queues, from the default to the end of their ranges. The lowest values are left out where a mesh
/// can't work with them: an idle timeout below 5 s ends the sessions of quiet clients.
fn draw_settings(config: &mut DaemonConfig, random: &mut Random) {
    let overlay = &mut config.overlay;
    overlay.idle_timeout_ms = random.pick(&[6_000, 15_000, 16_000, 60_000, 600_000, bounds::IDLE_TIMEOUT_MS.max]);
    overlay.read_timeout_ms = random.pick(&[5_000, bounds::TIMEOUT_MS.max]);
    let gossip = &mut config.gossip;
    gossip.fanout = random.pick(&[bounds::FANOUT.min, 6, bounds::FANOUT.max]);
    gossip.lane_depth_frames = random.pick(&[bounds::LANE_DEPTH.min, 256, bounds::LANE_DEPTH.max]);
    gossip.burst_frames = random.pick(&[64, 2_048, bounds::BURST.max]);
}

impl World {
    /// Gives each daemon random settings of its own.
    pub(super) fn draw_settings(&mut self, random: &mut Random) {
        for host in 0..self.configs.len() {
            draw_settings(&mut self.configs[host], random);
            self.reload_config(host);
        }
    }

    /// Lets a daemon read its configuration again, if it runs.
    pub(super) fn reload_config(&mut self, host: Host) {
        let Some(daemon) = self.daemons.get_mut(&host) else { return };
        let config = &self.configs[host];
        trace!(self.network, "daemon {host} gets {:?} and {:?}", config.overlay, config.gossip);
        daemon.core.handle_config(config, daemon.clock.at(self.network.now).now);
        self.wake(host);
    }
}

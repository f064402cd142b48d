//! Joins single throttled messages into *episodes*. A burst is throttled by design, so only a long episode is logged.

use overlay_protocol::time::Millis;

use crate::daemon::model::events::Output;
use crate::gossip::Bottleneck;

const WARN_AFTER_MS: u64 = 60_000;
/// Clients slow down when they are throttled, so even a lasting overload has long pauses between its rejections.
const PAUSE_MS: u64 = 30_000;

/// A time in which messages were throttled, without a pause of [`PAUSE_MS`].
#[derive(Clone, Copy, Debug)]
pub(in crate::daemon) struct Episode {
    pub(in crate::daemon) since: Millis,
    /// The latest cause.
    pub(in crate::daemon) bottleneck: Bottleneck,
    latest: Millis,
}

impl Episode {
    fn has_lasted(self) -> bool {
        self.latest.since(self.since) >= WARN_AFTER_MS
    }
}

#[derive(Debug, Default)]
pub(super) struct Throttling {
    totals: [u64; Bottleneck::ALL.len()],
    episode: Option<Episode>,
}

impl Throttling {
    /// Takes the number of throttled messages for each bottleneck, and returns what is to be logged.
    pub(super) fn update(&mut self, totals: [u64; Bottleneck::ALL.len()], now: Millis) -> Option<Output> {
        let had_lasted = self.episode.is_some_and(Episode::has_lasted);
        for bottleneck in Bottleneck::ALL {
            if totals[bottleneck as usize] > self.totals[bottleneck as usize] {
                let since = self.episode.map_or(now, |episode| episode.since);
                self.episode = Some(Episode { since, bottleneck, latest: now });
            }
        }
        self.totals = totals;
        self.episode = self.episode.filter(|episode| now.since(episode.latest) < PAUSE_MS);

        let lasting = self.episode.filter(|episode| episode.has_lasted()).map(|episode| episode.bottleneck);
        (lasting.is_some() != had_lasted).then_some(Output::Throttling(lasting))
    }

    pub(super) fn episode(&self) -> Option<Episode> {
        self.episode
    }
}

//! A daemon gets a new token for its peers every few hours, and renews its streams with it. Applications must not notice
//! that, and a fault that comes at the same time must break no promise.

use overlay_protocol::grant::PeerToken;

use super::credentials::peer_token;
use super::directed::{FANOUT, NEWS, started, subscribe};
use super::ground_truth::Gaps;
use super::network::Host;
use super::publisher::Workload;
use super::random::Random;
use super::random_scene::RandomScene;
use super::world::{At, World};
use crate::seeds::for_each_seed;

impl World {
    /// Replaces the token file of a daemon, if it runs and is not paused.
    pub(super) fn renew_token(&mut self, host: Host) {
        if self.paused.contains_key(&host) {
            return;
        }
        let Some(daemon) = self.daemons.get_mut(&host) else { return };
        trace!(self.network, "daemon {host} gets a new token");
        daemon.core.handle_token(PeerToken(peer_token(self.network.now)));
        self.wake(host);
    }

    /// Replaces the token of one daemon, or those of all, which notice that at slightly different times.
    pub(super) fn renew_some_tokens(&mut self) {
        let mut hosts = self.shuffled(self.members());
        if self.random().one_in(2) {
            hosts.truncate(1);
        }
        for host in hosts {
            self.renew_token(host);
            self.run_within(1..500);
        }
    }
}

/// The frames that daemons have sent each other, except for pings.
fn frames_between_daemons(world: &World) -> u64 {
    world.daemons.values().map(|daemon| daemon.traffic.others).sum()
}

/// The renewals come at any point between two pings. In a mesh without a publisher, they are all the other traffic.
#[test]
fn new_tokens_make_no_reader_doubt() {
    for_each_seed(0..8, |seed| {
        let mut random = Random::new(seed);
        let members = random.pick(&[2, 3, 3, 5, 8]);
        let mut world = started(World::new(random, members, FANOUT, Gaps::Never));
        let mut applications = subscribe(&mut world, NEWS, At::Only(0)).to_vec();
        applications.extend(subscribe(&mut world, NEWS, At::Only(members - 1)));
        if seed % 4 == 3 {
            let workload = Workload { every_ms: 1_000, large_one_in: 12, sends_once: false };
            world.add_publisher("news", At::First(0), Some(workload));
        }
        // Each subscription was in doubt while it began, which does not count.
        for id in &applications {
            world.application(*id).causes.clear();
        }
        for _ in 0..12 {
            world.run_within(0..15_000);
            let frames_before = frames_between_daemons(&world);
            world.renew_some_tokens();
            assert!(frames_between_daemons(&world) > frames_before, "no stream was renewed");
        }
        world.run(15_000);
        for id in applications {
            let application = world.application(id);
            assert!(application.causes.is_empty(), "{} was told {:?}", application.checker.name, application.causes);
        }
        world.finish();
    });
}

/// A renewal brings both links of the daemon into step, so that the next one finds them at the same point between two
/// pings.
#[test]
fn a_renewal_at_any_time_after_a_ping_makes_no_link_silent() {
    let mut world = started(World::new(Random::new(1), 3, FANOUT, Gaps::Never));
    let applications = subscribe(&mut world, NEWS, At::Only(0));
    for id in applications {
        world.application(id).causes.clear();
    }
    for pause_ms in (10_000..15_000).step_by(250) {
        world.renew_token(0);
        world.run(pause_ms);
    }
    for id in applications {
        let application = world.application(id);
        assert!(application.causes.is_empty(), "{} was told {:?}", application.checker.name, application.causes);
    }
}

#[test]
fn whatever_fails_while_tokens_are_renewed_an_application_has_everything_or_knows() {
    for_each_seed(0..8, |seed| {
        let mut scene = RandomScene::new(seed, Gaps::Allowed, |_| {});
        for _ in 0..6 {
            scene.world.renew_some_tokens();
            scene.cause_any_fault();
            scene.world.renew_some_tokens();
            let max_ms = scene.world.random().pick(&[100, 3_000, 15_000]);
            scene.run_clients(0..max_ms);
        }
        scene.world.finish();
    });
}

//! Objects whose keepers are out of reach.

use anyhow::{Context, Result, ensure};
use overlay_tests::local_mesh::{Daemon, Mesh, one_mesh};
use overlay_tests::objects::{self, command, output};
use overlay_tests::{http, profile, wait};
use rustix::process::{Signal, kill_process};

#[test]
#[ignore = "takes long: tests/run processes"]
fn an_object_behind_a_partition_is_not_called_absent() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), "replicas: 4"))?;
    let daemons = mesh.whole()?;
    let put = |attempt| objects::put(&daemons[0].socket, 1_000 + u64::from(attempt));
    let (name, keepers) = objects::put_at_two_daemons(&daemons, put)?;
    let is_keeper = |daemon: &Daemon| keepers.iter().any(|keeper| keeper.name == daemon.name);
    let reader = daemons.iter().find(|daemon| !is_keeper(daemon)).context("all daemons are keepers")?;
    let keepers = keepers.iter().map(|keeper| mesh.process_of(keeper)).collect::<Result<Vec<_>>>()?;
    let signal_keepers = |signal| keepers.iter().try_for_each(|keeper| kill_process(*keeper, signal));

    signal_keepers(Signal::STOP)?;
    // Until their sessions end, the keepers count as silent peers, which is another reason for 503.
    let answer = wait::until_true("the keepers' sessions to end", || {
        Ok(http::metric_sum(&reader.metrics()?, "overlay_peers_connected") == Some(1.0))
    })
    .and_then(|()| output(&mut command(&reader.socket, &["has", &name.to_string()])?));
    signal_keepers(Signal::CONT)?;

    ensure!(answer.as_ref().is_err_and(|error| error.to_string().contains("both of its keepers")), "{answer:?}");
    objects::get(&reader.socket, name)
}

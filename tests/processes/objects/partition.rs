//! Objects whose keepers are out of reach.

use anyhow::{Result, ensure};
use overlay_tests::local_mesh::{Mesh, one_mesh};
use overlay_tests::objects::{self, command, output};
use overlay_tests::{http, profile, status, wait};
use rustix::process::{Signal, kill_process};

#[test]
#[ignore = "takes long: tests/run processes"]
fn an_object_behind_a_partition_is_not_called_absent() -> Result<()> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), "replicas: 4"))?;
    let daemons = mesh.ready()?;
    let name = objects::put(&daemons[0].socket, 1_000)?;
    let mut keepers = Vec::new();
    let mut others = Vec::new();
    wait::until_true("two keepers", || {
        keepers.clear();
        others.clear();
        for daemon in &daemons {
            if status::report(&daemon.socket, None)?["objects"]["kept"] == 1 {
                keepers.push(mesh.process_of(daemon)?);
            } else {
                others.push(daemon);
            }
        }
        Ok(keepers.len() == 2)
    })?;
    let reader = others[0];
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

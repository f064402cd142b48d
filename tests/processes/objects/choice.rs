//! Which daemon the library puts an object at.

use std::io::Cursor;

use anyhow::Result;
use futures::{StreamExt, stream};
use overlay_client::{Client, ObjectName, Objects, PutOptions};
use overlay_tests::local_mesh::{Daemon, Mesh, kill, one_mesh};
use overlay_tests::{http, objects, profile};
use tokio::io::AsyncReadExt;

fn start(spec: &str) -> Result<(Mesh, Vec<Daemon>, Objects)> {
    let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), &format!("{spec}, sidecar: {{objects: [put]}}")))?;
    let daemons = mesh.whole()?;
    let token = mesh.event("ready")?["sidecars"][0]["token_file"].as_str().map(std::path::PathBuf::from);
    let credentials = token.as_deref().and_then(std::path::Path::parent).ok_or(anyhow::anyhow!("no sidecar"))?;
    let client = Client::remote(daemons.iter().map(|daemon| daemon.address.to_string()), credentials)?;
    Ok((mesh, daemons, client.objects()))
}

fn memory(daemon: &Daemon) -> Result<f64> {
    Ok(http::metric_sum(&daemon.metrics()?, "overlay_object_bytes").unwrap_or(0.0))
}

#[tokio::test]
async fn an_object_of_unknown_size_goes_to_a_daemon_with_room() -> Result<()> {
    let (_mesh, daemons, objects) = start("replicas: 4, cache: {memory: 8Mi}")?;
    // The client now prefers a daemon whose room ends after the part that it could send again.
    objects.put(Cursor::new(vec![1; 5 << 20]), PutOptions::default().with_size(5 << 20)).await?;
    let name = objects.put(Cursor::new(vec![2; 5 << 20]), PutOptions::default()).await?.name;
    objects::get(&daemons[0].socket, name)
}

#[tokio::test]
async fn a_small_object_is_sent_again_if_its_daemon_dies() -> Result<()> {
    let (mesh, daemons, objects) = start("replicas: 3")?;
    let bytes = vec![3; 200_000];
    // The source's end comes once the daemon that has taken its beginning is killed.
    let end = stream::repeat(()).filter_map(async |()| {
        tokio::task::yield_now().await;
        let daemon = daemons.iter().find(|daemon| memory(daemon).is_ok_and(|bytes| bytes > 0.0))?;
        Some(mesh.process_of(daemon).and_then(kill).map(|()| &[][..]).map_err(std::io::Error::other))
    });
    let source = bytes.chain(tokio_util::io::StreamReader::new(Box::pin(end.take(1))));
    assert_eq!(objects.put(source, PutOptions::default()).await?.name, ObjectName::of(&bytes));
    Ok(())
}

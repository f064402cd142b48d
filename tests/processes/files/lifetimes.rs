//! Values that end by a lifetime which nobody has chosen.

use std::time::{Duration, SystemTime};

use overlay_client::{Client, SetOptions, TokenFile, Topic, ValueSet, Values};
use overlay_protocol::client::values::{View, handle_begun};
use overlay_protocol::time::{Millis, Time};
use overlay_protocol::values::Version;
use overlay_protocol::values::records::write_record::Offer;
use overlay_tests::http::metric_sum;

use super::*;

const HOUR_SECONDS: u64 = 3_600;
const AMNESIA: Duration = Duration::from_hours(30 * 24);

/// Sets a key as a request that has been on its way for 30 days. A lifetime begins with the version, so it is over.
async fn set_long_ago(values: &Values, key: &str, options: SetOptions) -> Result<()> {
    let key: Topic = key.parse()?;
    let unix_ms = (SystemTime::now() - AMNESIA).duration_since(SystemTime::UNIX_EPOCH)?.as_millis().try_into()?;
    let offer = Offer { clock: Version::clock_at(unix_ms), now_ms: unix_ms }.encode();
    let time = Time { now: Millis(0), unix_ms };
    let version = handle_begun(&(&key).into(), &offer, &mut View::default(), time).context("no version")?;
    let mut set = ValueSet::default();
    set.insert(&key, "", b"secret")?;
    Ok(values.finish_set(&key, version, &set, options).await?)
}

fn wait_until_absent(site: &Site, key: &str) -> Result<()> {
    wait::until_true(key, || Ok(site.value(&format!("get {key}"))?.output()?.status.code() == Some(3)))
}

#[tokio::test]
async fn a_key_that_amnesia_has_ended_is_unknown_until_it_is_set_or_deleted() -> Result<()> {
    let site = Site::with_profile(Profile::Micronode, "replicas: 3")?;
    let values = Client::local(&site.daemons[1].socket).values();
    for key in ["edge/a", "edge/b", "edge/c", "other"] {
        set_long_ago(&values, key, SetOptions::default()).await?;
    }
    set_long_ago(&values, "edge/chosen", SetOptions::default().with_ttl(AMNESIA)).await?;
    site.run("set edge/live 1")?;
    wait_until_absent(&site, "edge/chosen")?;
    wait::until_text("edge/a\nedge/b\nedge/c\n", || site.run("delete-lost edge/* --dry-run"))?;
    for words in ["get edge/a", "list edge/*"] {
        let error = site.fail(words)?;
        ensure!(error.contains("edge/a") && error.contains("set the key again, or delete it"), "{error}");
    }
    let token = TokenFile { label: "token", path: site.token_file.clone() };
    let read = Client::sidecar(&site.sidecar_url, token).values().get(&"edge/a".parse()?).await;
    ensure!(matches!(read, Err(overlay_client::ValueError::Unknown(_))), "{read:?}");

    // The key is set again at some time before the command deletes the others.
    let prefix = "edge/*".parse()?;
    let key = "edge/b".parse()?;
    let (deleted, set) = tokio::join!(values.delete_lost(&prefix), values.set(&key, b"again", SetOptions::default()));
    set?;
    assert_eq!(deleted?, ["edge/a".parse()?, "edge/c".parse()?]);
    wait_until_absent(&site, "edge/c")?;
    assert_eq!([site.run("get edge/b")?, site.run("get edge/live")?], ["again", "1"]);

    assert_eq!(site.run("delete-lost *")?, "other\n");
    assert_eq!(site.run("delete-lost *")?, "");
    site.run("list *")?;
    Ok(())
}

#[tokio::test]
async fn a_value_ends_as_absent_if_the_longest_lifetime_is_chosen() -> Result<()> {
    let site = Site::with_profile(Profile::Micronode, "replicas: 1, values: {maxLifetime: 720h}")?;
    set_long_ago(&Client::local(&site.daemons[0].socket).values(), "edge/a", SetOptions::default()).await?;
    wait_until_absent(&site, "edge/a")
}

#[tokio::test]
async fn the_library_and_the_metrics_show_the_end() -> Result<()> {
    let site = Site::with_profile(Profile::Micronode, "replicas: 1")?;
    let wait_for_metric = |expected: u64| {
        wait::until("the first end", || {
            let found = metric_sum(&site.daemons[0].metrics()?, "overlay_values_default_expiry_seconds");
            Ok(if found == Some(expected as f64) { Poll::Ready(()) } else { Poll::Pending(format!("{found:?}")) })
        })
    };
    site.run("set edge/chosen 1 --ttl 1d")?;
    site.run("set edge/revoked 1")?;

    let token = TokenFile { label: "token", path: site.token_file.clone() };
    let (value, _) = Client::sidecar(&site.sidecar_url, token).values().get(&"edge/revoked".parse()?).await?;
    let value = value.context("no value")?;
    let end = value.expires().context("no end")?.duration_since(SystemTime::UNIX_EPOCH)?;
    let lifetime = end.saturating_sub(Duration::from_millis(value.version().unix_ms()));
    assert_eq!((lifetime.as_secs() + HOUR_SECONDS / 2) / HOUR_SECONDS, 30 * 24);
    wait_for_metric(end.as_secs() / HOUR_SECONDS * HOUR_SECONDS)?;

    let chosen = format!("replicas: 1, values: {{maxLifetime: 720h}}, {FOLLOWER_RIGHTS}");
    site.mesh.edit(&one_mesh("mesh", Profile::Micronode, &chosen))?;
    wait_for_metric(0)?;
    assert_eq!(site.run("get edge/revoked")?, "1");
    Ok(())
}

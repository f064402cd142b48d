//! Values that end by a lifetime which nobody has chosen.

use std::time::{Duration, SystemTime};

use overlay_client::{Client, TokenFile};
use overlay_tests::http::metric_sum;

use super::*;

const HOUR_SECONDS: u64 = 3_600;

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

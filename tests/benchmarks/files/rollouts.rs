//! A good change and two harmful ones to 12 pods: by `rollout` and by a rolling restart, both with their defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use overlay_tests::cluster::reloader::{NOTIFY, Shop, template};
use overlay_tests::cluster::world::World;
use overlay_tests::wait;
use serde_json::{Value, json};

use crate::Scale;
use crate::figures::{Figures, print_head};

const PODS: usize = 12;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(300);
/// A change that has not ended by then needs somebody's help. A good version is observed for two steps of 61 s.
const LIMIT: Duration = Duration::from_secs(140);
/// All pods must stay ready for this long, since one in a crash loop is ready at times.
const CALM: Duration = Duration::from_secs(5);
const VERSIONS: [(&str, &str); 3] =
    [("good", "is good"), ("unready", "fails the probe"), ("crash", "crashes after 1 s")];
const WAYS: [(Way, &str); 3] = [
    (Way::Rollout, "`newTemplates: Stable`"),
    (Way::Latest, "`newTemplates: Latest`"),
    (Way::RollingRestart, "a rolling restart"),
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    Rollout,
    Latest,
    RollingRestart,
}

/// What one change did to the pods.
struct Outcome {
    fewest_ready: usize,
    /// Restarts and new pods.
    starts: usize,
    /// None if the change has not ended within [`LIMIT`].
    ended_after: Option<Duration>,
}

/// The outcomes of all rounds, by the way and the content of the version.
type Outcomes = BTreeMap<(Way, &'static str), Vec<Outcome>>;

pub(super) fn rows(world: &World, scale: Scale) -> Result<()> {
    let mut outcomes = Outcomes::new();
    for round in 0..scale.repeat {
        let namespace = &format!("rollouts-{round}");
        measure_round(Shop { world, namespace }, &mut outcomes)?;
    }
    println!();
    let end = "s until it has ended, and all are ready";
    print_head(&["the version", "by", &format!("fewest ready of {PODS}"), "restarts and new pods", end]);
    for (way, name) in WAYS {
        for (content, effect) in VERSIONS {
            println!("| {effect} | {name} | {} |", cells(&outcomes[&(way, content)]));
        }
    }
    Ok(())
}

fn cells(rounds: &[Outcome]) -> String {
    let fewest_ready = Figures::of_rounds(rounds.iter().map(|round| round.fewest_ready as f64));
    let starts = Figures::of_rounds(rounds.iter().map(|round| round.starts as f64));
    let seconds: Vec<f64> =
        rounds.iter().filter_map(|round| round.ended_after).map(|time| time.as_secs_f64()).collect();
    let time = match rounds.len() - seconds.len() {
        0 => format!("{:.1}", Figures::of_rounds(seconds)),
        unfinished => format!("not within {}, in {unfinished} of {} rounds", LIMIT.as_secs(), rounds.len()),
    };
    format!("{fewest_ready:.0} | {starts:.0} | {time}")
}

fn measure_round(shop: Shop<'_>, outcomes: &mut Outcomes) -> Result<()> {
    let shop = shop.open("rollout: {newTemplates: Stable}", NOTIFY)?;
    for (way, _) in WAYS {
        let mut pod = template("web");
        if way == Way::Latest {
            shop.kubectl("delete deployment/web --cascade=foreground")?;
            shop.configure("first")?;
            shop.kubectl("annotate configmap app overlay.rustyonions.io/skip-rollout=1")?;
            shop.apply_mesh("rollout: {newTemplates: Latest}", NOTIFY)?;
        }
        if way == Way::RollingRestart {
            pod["metadata"]["labels"] = json!({ "app": "web" });
            shop.kubectl("delete overlaynode/mesh deployment/web --cascade=foreground")?;
        }
        shop.deploy(&pod, PODS)?;
        for (content, _) in VERSIONS {
            if way != Way::RollingRestart {
                shop.expect_applied(PODS)?;
            }
            let outcome = change(shop, way, content)?;
            outcomes.entry((way, content)).or_default().push(outcome);
            shop.configure("good")?;
            if way == Way::RollingRestart && content == "unready" {
                shop.kubectl("rollout undo deployment/web")?;
                shop.kubectl("rollout status deployment/web")?;
            }
        }
    }
    // Otherwise its pods would still be stopping in the next round.
    shop.kubectl("delete deployment/web --cascade=foreground")?;
    shop.close()
}

fn change(shop: Shop<'_>, way: Way, content: &str) -> Result<Outcome> {
    let run = |pod: &Value| {
        let restarts = pod["status"]["containerStatuses"][0]["restartCount"].as_u64().unwrap_or(0);
        format!("{} {restarts}", pod["metadata"]["uid"])
    };
    let before: BTreeSet<String> = shop.pods("web")?.iter().map(run).collect();
    let mut runs = before.clone();
    shop.configure(content)?;
    let began = wait::now();
    let version = shop.kubectl("get configmap app -o jsonpath={.metadata.resourceVersion}")?;
    if way == Way::RollingRestart {
        shop.kubectl("rollout restart deployment/web")?;
    }
    let mut fewest = PODS;
    let mut ended = None;
    while began.elapsed() < ended.map_or(LIMIT, |ended| ended + CALM) {
        let pods = shop.pods("web")?;
        let ready = pods.iter().filter(|pod| pod["status"]["containerStatuses"][0]["ready"] == true).count();
        fewest = fewest.min(ready);
        runs.extend(pods.iter().map(run));
        let is_over = match way {
            Way::Rollout | Way::Latest => is_decided(shop, &version)?,
            Way::RollingRestart => pods.iter().all(|pod| !before.contains(&run(pod))),
        };
        ended = (is_over && ready == PODS).then(|| ended.unwrap_or(began.elapsed()));
        sleep(SAMPLE_INTERVAL);
    }
    Ok(Outcome { fewest_ready: fewest, starts: runs.len() - before.len(), ended_after: ended })
}

fn is_decided(shop: Shop<'_>, version: &str) -> Result<bool> {
    let status = &shop.world.admin().must_get(shop.namespace, "overlaynode", "mesh")?["status"];
    let config_map = &status["configMaps"][0];
    let is_applied = config_map["state"] == "Written" && status["files"][0]["state"] == "Applied";
    Ok(config_map["rollout"]["resourceVersion"] == version
        && (is_applied || config_map["rollout"]["state"] == "RolledBack"))
}

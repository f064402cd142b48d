//! What many followers cost a mesh. They run in this process, each with a client of its own.

use std::future::pending;
use std::time::Duration;

use anyhow::{Context, Result};
use overlay_client::{FixedToken, SetOptions, Token, Topic};
use overlay_files::follower::{FollowOptions, Follower, ReportOptions};
use overlay_files::status::{Goal, Survey, Verdict};
use overlay_files::{DEFAULT_REPORT_TTL, Log};
use overlay_tests::process::cpu_time;
use overlay_tests::wait::{DEADLINE, now};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::Scale;
use crate::figures::{Figures, Grouped, print_head};
use crate::fleet::Fleet;

/// Every follower renews its report several times in it.
const IDLE: Duration = Duration::from_secs(120);
const SAMPLES: u32 = 12;
/// Two Micronodes have sessions for so many, while the third restarts.
const MAX_AT_MICRONODES: u32 = 2_000;

pub(super) fn rows(count: u32, scale: Scale) -> Result<()> {
    let profile = if count <= MAX_AT_MICRONODES { "profile: Micronode" } else { "profile: Macronode" };
    let fleet = Fleet::start(3, profile)?;
    println!();
    print_head(&[&format!("{} followers at three daemons with `{profile}`", Grouped(count.into())), "figure"]);
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(measure(&fleet, count, scale))
}

async fn measure(fleet: &Fleet, count: u32, scale: Scale) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let key: Topic = "edge/conf".parse()?;
    let token = Token::Fixed(FixedToken::parse(fleet.token().as_bytes()).map_err(anyhow::Error::msg)?);
    let sessions_before = fleet.metric("overlay_sessions_active")?;
    let mut followers = JoinSet::new();
    for index in 0..count {
        let options = FollowOptions::new(key.clone(), folder.path().join(index.to_string()));
        let follower = Follower { values: fleet.client()?.values(), options, log: Log::new(|_| ()) };
        let name = format!("edge-7c9f5d8b64-{index:05}");
        let report = ReportOptions { name, token: token.clone(), ttl: DEFAULT_REPORT_TTL };
        followers.spawn(async move { follower.run(&report, pending()).await });
    }
    roll_out_ms(fleet, &key, count).await?;

    let idle = scale.time(IDLE);
    let before = Counters::read(fleet)?;
    let mut sessions = Figures::new();
    for _ in 0..SAMPLES {
        sleep(idle / SAMPLES).await;
        sessions.push(fleet.metric("overlay_sessions_active")? - sessions_before);
    }
    let after = Counters::read(fleet)?;
    let rate = |counter: fn(&Counters) -> f64| (counter(&after) - counter(&before)) / idle.as_secs_f64();
    let mut roll_outs = Figures::new();
    for _ in 0..scale.repeat {
        roll_outs.push(roll_out_ms(fleet, &key, count).await?);
    }
    let report_kib = fleet.metric("overlay_value_report_bytes")? / fleet.daemons().len() as f64 / 1_024.0;
    followers.shutdown().await;

    println!("| sessions, in all | {sessions:.0} |");
    println!("| writes a second while nothing changes, in all | {:.1} |", rate(|it| it.writes));
    println!("| new sessions a second, in all | {:.1} |", rate(|it| it.opened));
    println!("| percent of a core, in all | {:.1} |", 100.0 * rate(|it| it.cpu_seconds));
    println!("| KiB of reports in each daemon | {:.0} |", Grouped(report_kib));
    println!("| ms from a write until the status has all | {roll_outs:.0} |");
    Ok(())
}

/// Sums over all daemons.
struct Counters {
    writes: f64,
    opened: f64,
    cpu_seconds: f64,
}

impl Counters {
    fn read(fleet: &Fleet) -> Result<Self> {
        let cpu: Duration = fleet.daemon_ids().iter().map(|id| cpu_time(*id)).sum::<Result<_>>()?;
        Ok(Self {
            writes: fleet.metric("overlay_value_writes_total")?,
            opened: fleet.metric("session_open_total")?,
            cpu_seconds: cpu.as_secs_f64(),
        })
    }
}

async fn roll_out_ms(fleet: &Fleet, key: &Topic, count: u32) -> Result<f64> {
    let values = fleet.client()?.values().with_timeout(DEADLINE);
    let mut survey = Survey::new(values.clone(), std::slice::from_ref(key))?;
    survey.changed().await?;
    let content = fastrand::u64(..).to_be_bytes();
    let goal = Goal { followers: count as usize, content: Some(overlay_client::ObjectName::of(&content)) };
    let began = now();
    values.set(key, &content, SetOptions::default()).await?;
    while survey.verdict(key, goal) != Verdict::Applied {
        let changed = timeout(DEADLINE.saturating_sub(began.elapsed()), survey.changed()).await;
        changed.with_context(|| format!("{:?}", survey.verdict(key, goal)))??;
    }
    Ok(began.elapsed().as_secs_f64() * 1e3)
}

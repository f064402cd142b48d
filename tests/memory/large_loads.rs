//! Loads in which a sidecar's records are large: messages of 1 MiB, large values and large requests.

use anyhow::{Result, ensure};
use bytes::Bytes;
use memchr::memmem;
use serde_json::Value;

use crate::bodies::Events;
use crate::exchange::{Exchange, ensure_admitted};
use crate::programs::Sidecar;
use crate::sidecar::{DEFAULT_LIMIT, SMALL_LIMIT, run};
use crate::stored::content;
use crate::{KIB, MIB, pace};

/// Each subscriber begins at another time, and so reads the history in a session of its own.
#[test]
fn subscribers_that_replay_large_messages_are_served_in_turn() -> Result<()> {
    const MESSAGES: usize = 16;
    const SUBSCRIBERS: usize = 60;
    run(DEFAULT_LIMIT, |pod| {
        let publisher = Sidecar::unconfined(pod.daemon)?;
        for seed in 0..MESSAGES {
            publisher.insist("POST /topics/large", &content(seed, 1_000_000))?;
        }
        let mut crowd = Vec::new();
        while crowd.len() < SUBSCRIBERS {
            let request = "GET /messages?topic=large&since=1h&positions=false";
            crowd.push(pod.sidecar.begin(request, Bytes::new(), Events::default())?);
            pace::steady_round(&mut crowd)?;
        }
        pod.container.while_growing(|| pace::slow_round(&mut crowd))?;
        let lagging = crowd.iter().filter(|it| it.is_admitted() && it.body.tally.messages < MESSAGES).count();
        ensure!(lagging > SUBSCRIBERS / 2, "only {lagging} subscribers are admitted and lag behind");

        pace::promptly_until("their messages", &mut crowd, |it| it.body.tally.messages >= MESSAGES || it.has_ended())?;
        crowd.retain(Exchange::is_admitted);
        // The mesh has not run for an hour, so each subscription begins with a gap. That comes again if its replay has
        // to give way before it has counts.
        let wrong = crowd.iter().map(|it| it.body.tally).find(|tally| tally.messages != MESSAGES || tally.gaps == 0);
        ensure!(wrong.is_none(), "of {MESSAGES} messages, a subscriber got {wrong:?}");
        Ok(())
    })
}

/// Small messages come first, so no replay has seen a large one when all of them reach those together.
#[test]
fn replays_that_reach_large_messages_together_are_served_in_turn() -> Result<()> {
    const SMALL: usize = 60;
    const LARGE: usize = 6;
    run(DEFAULT_LIMIT, |mut pod| {
        pod.publisher.publish("mixed", SMALL, 20_000)?;
        let publisher = Sidecar::unconfined(pod.daemon)?;
        for seed in 0..LARGE {
            publisher.insist("POST /topics/mixed", &content(seed, 1_000_000))?;
        }
        let mut crowd = Vec::new();
        for minutes in 60..160 {
            let request = format!("GET /messages?topic=mixed&since={minutes}m&positions=false");
            crowd.push(pod.sidecar.begin(&request, Bytes::new(), Events::default())?);
            let newest = &mut crowd[minutes - 60..];
            pace::slowly_until("an answer", newest, |it| it.is_admitted() || it.has_ended())?;
        }
        ensure_admitted("subscribers", &crowd, 50)?;
        crowd.retain(Exchange::is_admitted);
        let has_all = |it: &Exchange<Events>| it.body.tally.messages == SMALL + LARGE;
        pace::promptly_until("their messages", &mut crowd, |it| has_all(it) || it.has_ended())?;
        ensure!(crowd.iter().all(has_all), "the sidecar has ended a subscription");
        Ok(())
    })
}

/// Each watcher stalls within another version of all values.
#[test]
fn slow_watchers_keep_no_replaced_values() -> Result<()> {
    const WATCHERS: usize = 30;
    run(DEFAULT_LIMIT, |pod| {
        let writer = Sidecar::unconfined(pod.daemon)?;
        let mut crowd = Vec::new();
        for version in 0..WATCHERS {
            let text = format!("version {version}.{}", " ".repeat(60_000));
            let values: Value = (0..100).map(|key| (format!("k/{key}"), text.as_str())).collect();
            writer.insist("POST /values", &values.to_string().into())?;
            crowd.push(pod.sidecar.begin("GET /values?key=k/*&watch", Bytes::new(), Vec::new())?);
            let newest = &mut crowd[version..];
            pace::slowly_until("their first value", newest, |it| it.body.len() > 60_000 || it.has_ended())?;
        }
        ensure_admitted("slow watchers", &crowd, WATCHERS)?;

        writer.insist("PUT /values/k/last", &"the end".into())?;
        let has_last = |it: &Exchange<Vec<u8>>| {
            let end = &it.body[it.body.len().saturating_sub(4 * KIB)..];
            memmem::find(end, b"k/last").is_some()
        };
        pace::promptly_until("the last value", &mut crowd, |it| has_last(it) || it.has_ended())?;
        ensure!(crowd.iter().all(has_last), "the sidecar has ended a watch");
        Ok(())
    })
}

#[test]
fn a_small_sidecar_accepts_or_refuses_many_large_messages() -> Result<()> {
    run(SMALL_LIMIT, |pod| {
        let message = content(0, MIB);
        // In later rounds, the allocator may not have returned the memory of the first one yet.
        for round in 0..3 {
            let publish = |_| pod.sidecar.begin("POST /topics/large", message.clone(), Vec::new());
            let mut crowd = (0..24).map(publish).collect::<Result<Vec<_>>>()?;
            pace::promptly_until("their answers", &mut crowd, Exchange::has_ended)?;
            ensure_admitted("large messages", &crowd, usize::from(round == 0))?;
        }
        pod.sidecar.insist("POST /topics/large", &message).map(drop)
    })
}

/// Tiny values take several times their text.
#[test]
fn a_small_sidecar_sets_the_values_that_fit_and_answers_413_to_more() -> Result<()> {
    let members = |member: &str, bytes: usize| {
        let repeated = format!("{member},").repeat(bytes / (member.len() + 1));
        Bytes::from(format!("{{{repeated}{member}}}"))
    };
    let large = format!(r#""k":"{}""#, "v".repeat(1_000));
    run(SMALL_LIMIT, |pod| {
        for body in [members(r#""k":1"#, 8 * MIB), members(&large, 15 * MIB)] {
            let answer = pod.sidecar.call("POST /values", body)?;
            ensure!(answer.status() == Some(413), "a request that can never fit got {:?}", answer.status());
        }
        pod.sidecar.insist("POST /values", &members(&large, 8 * MIB)).map(drop)
    })
}

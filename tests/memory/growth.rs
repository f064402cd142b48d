//! Work that was admitted goes on when the mesh restarts, a source writes again, or the link stalls. It takes little more
//! memory for that, and so nobody's work is ended.

use std::slice;

use anyhow::{Result, ensure};
use bytes::Bytes;
use overlay_tests::daemon::Daemon;
use overlay_tests::{http, wait};
use rustix::process::Signal;

use crate::bodies::Tail;
use crate::container::Container;
use crate::count::{self, Figures};
use crate::exchange::{Exchange, ensure_admitted};
use crate::programs::{Sidecar, daemon_with, large_daemon, numbered_token, restart};
use crate::sidecar::{DEFAULT_LIMIT, SMALL_LIMIT};
use crate::stored::{KEYS_IN_A_BATCH, batch_of_values, content};
use crate::{MIB, pace};

const WATCH: &str = "GET /values?key=k/*&watch";
const SYNCED: &str = r#""synced""#;

/// Runs a case with a sidecar in its container, and with one outside for writing.
fn run(
    limit: usize,
    mut daemon: Daemon,
    case: impl FnOnce(&Sidecar, &Sidecar, &mut Daemon) -> Result<()>,
) -> Result<()> {
    Container::run(limit, |container| {
        let sidecar = Sidecar::confined(container, &daemon)?;
        let writer = Sidecar::unconfined(&daemon)?;
        let probe = || {
            ensure!(http::get(sidecar.address, "/healthz")?.status == 200);
            count::ensure_complete(&sidecar)
        };
        pace::repeat_beside(pace::SLOW_INTERVAL, probe, || case(&sidecar, &writer, &mut daemon))?;
        let figures = Figures::of(&sidecar)?;
        ensure!(figures.disconnects == 0.0, "work was ended: {figures:?}");
        count::ensure_complete(&sidecar)
    })
}

fn fill(writer: &Sidecar, keys: usize) -> Result<()> {
    for batch in 0..keys / KEYS_IN_A_BATCH {
        writer.insist("POST /values", &batch_of_values(batch, 1)?)?;
    }
    Ok(())
}

/// Reads until each watch has `text` among its last events. None may end.
fn read_until(text: &str, watches: &mut [Exchange<Tail>]) -> Result<()> {
    pace::promptly_until(text, watches, |watch| watch.body.has(text) || watch.has_ended())?;
    ensure!(!watches.iter().any(Exchange::has_ended), "a watch has ended before {text}");
    Ok(())
}

#[test]
fn slow_watches_skip_the_values_that_the_mesh_has_lost() -> Result<()> {
    const UNKNOWN: &str = r#""unknown""#;
    let sources = ["k/*".parse()?];
    run(SMALL_LIMIT, daemon_with(&sources)?, |sidecar, writer, daemon| {
        fill(writer, 10_000)?;
        writer.insist("POST /values?complete=k/*", &"{}".into())?;
        let watch = |_| sidecar.begin(WATCH, Bytes::new(), Tail::default());
        let mut prompt = [watch(0)?];
        read_until(SYNCED, &mut prompt)?;
        let mut slow = (0..100).map(watch).collect::<Result<Vec<_>>>()?;
        pace::slowly_until("an answer", &mut slow, |it| it.status().is_some())?;
        ensure_admitted("slow watches", &slow, 100)?;

        restart(daemon, &sources)?;
        read_until(UNKNOWN, &mut prompt)?;
        read_until(UNKNOWN, &mut slow)
    })
}

#[test]
fn the_copies_of_eight_tokens_drop_the_values_that_the_mesh_has_lost() -> Result<()> {
    run(DEFAULT_LIMIT, large_daemon()?, |sidecar, writer, daemon| {
        fill(writer, 50_000)?;
        let mut watches = Vec::new();
        for number in 0..8 {
            watches.push(sidecar.begin_as(
                &numbered_token(daemon, number)?,
                WATCH,
                "",
                Bytes::new(),
                Tail::default(),
            )?);
            read_until(SYNCED, &mut watches)?;
        }
        watches.iter_mut().for_each(|watch| watch.body.clear());
        restart(daemon, &[])?;
        read_until(r#""delete""#, &mut watches)?;
        read_until(SYNCED, &mut watches)
    })
}

#[test]
fn long_polls_wait_on_while_a_source_writes_the_same_values() -> Result<()> {
    const KEYS: usize = 140;
    run(SMALL_LIMIT, large_daemon()?, |sidecar, writer, _| {
        let value = content(0, 65_000);
        let write_all =
            || (0..KEYS).try_for_each(|key| writer.insist(&format!("PUT /values/k/{key}"), &value).map(drop));
        write_all()?;
        let mut watch = sidecar.begin(WATCH, Bytes::new(), Tail::default())?;
        read_until(SYNCED, slice::from_mut(&mut watch))?;
        let poll = |key| {
            let headers = "Prefer: wait=600\r\nIf-None-Match: *\r\n";
            sidecar.begin_as(&sidecar.token, &format!("GET /values/k/{key}"), headers, Bytes::new(), Tail::default())
        };
        let mut polls = (0..KEYS).map(poll).collect::<Result<Vec<_>>>()?;
        wait::until_true("all polls to be admitted", || {
            // The sidecar takes connections in their order, so each poll waits or is refused once this has its answer.
            sidecar.insist("GET /values/k/0", &Bytes::new())?;
            pace::prompt_round(&mut polls)?;
            let refused: Vec<_> = (0..KEYS).filter(|key| polls[*key].status().is_some()).collect();
            for key in &refused {
                polls[*key] = poll(*key)?;
            }
            Ok(refused.is_empty())
        })?;

        write_all()?;
        writer.insist("PUT /values/k/last", &"1".into())?;
        read_until("k/last", slice::from_mut(&mut watch))?;
        pace::prompt_round(&mut polls)?;
        let answers: Vec<_> = polls.iter().filter_map(Exchange::status).collect();
        ensure!(answers.is_empty(), "polls were answered with {answers:?}");
        Ok(())
    })
}

#[test]
fn uploads_wait_while_the_link_stalls() -> Result<()> {
    const UPLOADS: usize = 16;
    run(SMALL_LIMIT, large_daemon()?, |sidecar, _, daemon| {
        let sessions_before = daemon.connections()?;
        let upload = |seed| sidecar.begin("PUT /objects?ttl=2h", content(seed, MIB), Vec::new());
        let mut uploads = (0..UPLOADS).map(upload).collect::<Result<Vec<_>>>()?;
        // Each upload has read a piece by then, for which the daemon must have given it credit.
        wait::until_true("the uploads to be under way", || {
            for _ in 0..4 {
                pace::slow_round(&mut uploads)?;
            }
            let have_sessions = daemon.connections()? >= sessions_before + UPLOADS;
            Ok(have_sessions
                && uploads.iter().all(|upload| upload.unsent_bytes() < MIB - MIB / 4 || upload.has_ended()))
        })?;
        daemon.process.signal(Signal::STOP);
        let has_read = wait::until_true("the sidecar to read the bodies", || {
            pace::prompt_round(&mut uploads)?;
            Ok(uploads.iter().all(|upload| upload.unsent_bytes() == 0 || upload.has_ended())
                && Figures::of(sidecar)?.held > 12e6)
        });
        let is_counted = has_read.and_then(|()| count::ensure_complete(sidecar));
        daemon.process.signal(Signal::CONT);
        is_counted?;
        pace::promptly_until("the answers", &mut uploads, Exchange::has_ended)?;
        ensure_admitted("uploads", &uploads, 12)
    })
}

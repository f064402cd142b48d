//! `tests/bench picture`: draws the README's picture from the tables of `tests/RESULTS.md`.

mod results;
mod svg;

use std::fs;

use anyhow::{Context as _, Result};
use clap::Parser;
use overlay_tests::programs::repository;

use crate::svg::Panel;

const RESULTS: &str = "tests/RESULTS.md";
const SERVER_RESULTS: &str = "tests/RESULTS-SERVER.md";
const PICTURE: &str = "tests/results.svg";
const MESHES: [&str; 3] = ["overlay-daemon", "iroh-gossip", "gossipsub"];
const BROKERS: [&str; 3] = ["overlay-daemon", "JetStream", "NATS core"];
const STORES: [&str; 3] = ["overlay-daemon", "NATS KV", "etcd"];
const SERVERS: [&str; 3] = ["overlay-daemon", "zenoh", "nats-server"];

/// Draws tests/results.svg from the tables of `values`, `applications`, `gossip` and `fanout` in tests/RESULTS.md and RESULTS-SERVER.md.
#[derive(Parser)]
#[command(name = "tests/bench picture", bin_name = "tests/bench picture")]
struct Arguments {}

fn main() -> Result<()> {
    Arguments::parse();
    fs::write(repository().join(PICTURE), picture()?).context(PICTURE)?;
    println!("wrote {PICTURE}");
    Ok(())
}

fn picture() -> Result<String> {
    let read = |page| fs::read_to_string(repository().join(page)).context(page);
    let text = read(RESULTS)? + "\n" + &read(SERVER_RESULTS)?;
    let bars = |names: [&'static str; 3], row, column| {
        let bar = |name| Ok((name, results::figure(&text, [name, row], column).context(RESULTS)?));
        names.into_iter().map(bar).collect::<Result<Vec<_>>>()
    };
    let of_applications = |column| {
        let bar = |name| Ok((name, results::figure(&text, [name, name], column).context(RESULTS)?));
        BROKERS.into_iter().map(bar).collect::<Result<Vec<_>>>()
    };
    Ok(svg::draw(&[
        Panel {
            title: "Time to read a value",
            note: "100 bytes, median · less is better",
            unit: " ms",
            bars: bars(STORES, "one value", "100 a second: ms, p50")?,
        },
        Panel {
            title: "Reads a second",
            note: "16 at once · more is better",
            unit: "",
            bars: bars(STORES, "one value", "16 at once: reads/s")?,
        },
        Panel {
            title: "Lookups of absent keys a second",
            note: "16 at once · more is better",
            unit: "",
            bars: bars(STORES, "absent keys", "16 at once: reads/s")?,
        },
        Panel {
            title: "From a POST to 8 subscribers",
            note: "256 bytes, median · less is better",
            unit: " ms",
            bars: of_applications("100 a second: ms to the last, p50")?,
        },
        Panel {
            title: "POSTs a second",
            note: "32 publishers · more is better",
            unit: "",
            bars: of_applications("32 publishers: messages/s")?,
        },
        Panel {
            title: "CPU time for a POST",
            note: "all servers and sidecars · less is better",
            unit: " µs",
            bars: of_applications("32 publishers: CPU µs for each message")?,
        },
        Panel {
            title: "Time to the last of 32 nodes",
            note: "1 KiB, median · less is better",
            unit: " ms",
            bars: bars(MESHES, "a start", "p50, p99 ms")?,
        },
        Panel {
            title: "Messages a second",
            note: "1 KiB, to all 32 nodes · more is better",
            unit: "",
            bars: bars(MESHES, "a start", "messages/s at full speed")?,
        },
        Panel {
            title: "CPU time for a delivery",
            note: "1 KiB, 8 subscribers · less is better",
            unit: " ns",
            bars: bars(SERVERS, "1 KiB", "CPU ns for each delivery")?,
        },
    ])?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_committed_picture_shows_the_results() {
        let committed = fs::read_to_string(repository().join(PICTURE)).unwrap();
        assert!(committed == picture().unwrap(), "{PICTURE} does not match {RESULTS}: run tests/bench picture");
    }
}

//! `tests/bench picture`: draws the README's picture from the tables of `tests/RESULTS.md`.

mod results;
mod svg;

use std::fs;

use anyhow::{Context as _, Result};
use clap::Parser;
use overlay_tests::programs::repository;

use crate::results::Figure;
use crate::svg::{Chart, Curve, Panel};

const RESULTS: &str = "tests/RESULTS.md";
const PICTURE: &str = "tests/docs/results.svg";

/// Draws tests/docs/results.svg from the tables of `hits`, `calls` and `links` in tests/RESULTS.md.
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
    let page = fs::read_to_string(repository().join(RESULTS)).context(RESULTS)?;
    let panels = [cache_hit(&page)?, reads(&page)?, messages(&page)?, delivered_load(&page)?];
    Ok(svg::draw(&panels)?)
}

fn cache_hit(page: &str) -> Result<Panel<'_>> {
    let figure = |cache| results::figure(page, &["Python", cache], "CPU ns for each hit").context(RESULTS);
    Ok(Panel {
        title: "CPU time of a cache hit in Python",
        note: "10,000 entries with a lifetime · less is better",
        unit: " ns",
        chart: Chart::Bars(vec![
            ("overlay, which learns of changes", figure("overlay")?),
            ("cachetools, which doesn't", figure("cachetools")?),
        ]),
    })
}

/// The size of the messages and the rate of their link, in the table of `links`.
const THIN_LINKS: [[&str; 2]; 3] = [["1 KiB", "1 Mbit/s"], ["60 kB", "2 Mbit/s"], ["1 MiB", "10 Mbit/s"]];
const OFFERED_PERCENT: [usize; 4] = [50, 100, 200, 400];

/// A column of that table at one load, for each size.
fn of_each_size<'a>(page: &'a str, column: &str, percent: usize) -> Result<Vec<Figure<'a>>> {
    let figure = |[size, link]: [&str; 2]| results::figure(page, &[size, link, &format!("{percent} %")], column);
    THIN_LINKS.into_iter().map(figure).collect::<Result<_>>().context(RESULTS)
}

/// `system` is what the columns call it, and `name` is its label.
fn least_delivered<'a>(page: &'a str, system: &str, name: &'static str, note: String) -> Result<Curve<'a>> {
    let mut figures = Vec::new();
    for percent in OFFERED_PERCENT {
        let sizes = of_each_size(page, &format!("{system}: delivered"), percent)?;
        figures.extend(sizes.into_iter().min_by(|a, b| a.value.total_cmp(&b.value)));
    }
    Ok(Curve { name, note, figures })
}

fn losses(page: &str, name: &str) -> Result<String> {
    let mut missing = 0.0;
    for percent in OFFERED_PERCENT {
        missing += of_each_size(page, &format!("{name}: missing"), percent)?.iter().map(|it| it.value).sum::<f64>();
    }
    Ok(format!("{missing} messages lost"))
}

fn delivered_load(page: &str) -> Result<Panel<'_>> {
    let curves = vec![
        least_delivered(page, "overlay", "overlay", losses(page, "overlay")?)?,
        least_delivered(page, "nats-server", "NATS core", losses(page, "nats-server")?)?,
        least_delivered(page, "TCP copy", "TCP copy", String::new())?,
    ];
    Ok(Panel {
        title: "Delivered against offered load on a thin link",
        note: "the worst of 1 KiB, 60 kB and 1 MiB · more is better",
        unit: " %",
        chart: Chart::Curves { x_name: "offered", x_values: OFFERED_PERCENT.to_vec(), curves },
    })
}

/// The rate of a row of `calls`, through the library for Go or its peer's client.
fn rate_in_go<'a>(page: &'a str, row: &str, system: &str) -> Result<Figure<'a>> {
    results::figure(page, &[row, "Go"], &format!("{system}: calls/s")).context(RESULTS)
}

fn reads(page: &str) -> Result<Panel<'_>> {
    let figure = |system| rate_in_go(page, "`get`", system);
    Ok(Panel {
        title: "Reads a second in Go",
        note: "100 bytes, 32 callers, 2 cores for everything · more is better",
        unit: "",
        chart: Chart::Bars(vec![
            ("overlay, from the sidecar's local copy", figure("overlay")?),
            ("NATS KV, asking a server for each read", figure("NATS")?),
            ("Redis, with automatic pipelining", figure("Redis")?),
        ]),
    })
}

fn messages(page: &str) -> Result<Panel<'_>> {
    let publish = |system| rate_in_go(page, "`publish` to 8 subscribers", system);
    Ok(Panel {
        title: "Messages a second to 8 subscribers in Go",
        note: "256 bytes, 32 callers, three servers · more is better",
        unit: "",
        chart: Chart::Bars(vec![
            ("overlay, with a publisher", rate_in_go(page, "a publisher to 8 subscribers", "overlay")?),
            ("overlay, with a publish for each", publish("overlay")?),
            ("JetStream, without TLS", publish("NATS")?),
            ("Redis streams, without TLS", publish("Redis")?),
        ]),
    })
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

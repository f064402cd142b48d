//! Simulates whole meshes with their clients, and checks that every application has everything or knows that it may
//! not. It runs the real [`crate::node::Node`] and [`crate::subscriber`], and judges only by what applications see.
//!
//! A seed decides everything, and the clock jumps to the next event.
//!
//! | Variable | Effect |
//! | --- | --- |
//! | `OVERLAY_SEEDS=FIRST..END` | runs the random scenarios with these seeds |
//! | `OVERLAY_TRACE=1` | prints faults, sessions and what applications see; `2` adds the records that daemons send |

/// Prints a line with the time, if `OVERLAY_TRACE` is set.
macro_rules! trace {
    ($network:expr, $($text:tt)*) => {
        if $crate::simulator::trace_level() > 0 {
            eprintln!("{:>7} {}", $network.now, format_args!($($text)*));
        }
    };
}

mod random;
mod network;
mod clock;
mod ledger;
mod excuses;
mod witness;

mod dialer;
mod daemon;
mod connection;
mod publisher;
mod feed;
mod application;
mod subscriber;

mod world;
mod audit;
mod modes;
mod cases;
mod nodes;
mod scaling;
mod values;

use std::sync::LazyLock;

fn trace_level() -> u8 {
    static LEVEL: LazyLock<u8> = LazyLock::new(|| std::env::var("OVERLAY_TRACE").map_or(0, |n| n.parse().unwrap()));
    *LEVEL
}

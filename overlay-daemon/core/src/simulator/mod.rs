//! A deterministic simulator of whole meshes and their clients.
//!
//! The mesh promises that a subscriber has every message, or is told that it may lack some. What breaks that promise
//! is usually a rare order of crashes, partitions and restarts, which a test with real processes seldom meets and
//! cannot repeat. So the simulator runs the real [`crate::daemon::Daemon`], [`crate::dial_schedule`] and
//! [`overlay_protocol::client`] on a simulated network. A seed decides everything, and the clock jumps to the next
//! event. The checks compare what applications were told with what really happened, and never trust a daemon's own
//! bookkeeping.
//!
//! | Variable | Effect |
//! | --- | --- |
//! | `OVERLAY_SEEDS=FIRST..END` | runs the random scenarios with these seeds |
//! | `OVERLAY_TRACE=1` | prints faults, sessions and what applications see; `2` adds the records that daemons send |
//!
//! A time without a type is in milliseconds since the simulation began.

/// Prints a line with the time, if `OVERLAY_TRACE` is set.
macro_rules! trace {
    ($network:expr, $($text:tt)*) => {
        if $crate::simulator::trace_level() > 0 {
            eprintln!("{:>7} {}", $network.now, format_args!($($text)*));
        }
    };
}

// The environment.
mod random;
mod clock;
mod process_set;
mod tables;
mod bottleneck;
mod shared_link;
mod network;

// What really happened, and the checks of one application.
mod coverage;
mod wire;
mod ground_truth;
mod excuses;
mod gap_causes;
mod response;
mod checker;
mod refusals;

// The processes.
mod dialer;
mod credentials;
mod daemon;
mod connection;
mod load;
mod receipt;
mod publisher;
mod feed;
mod upstream;
mod pause;
mod application;
mod subscriber;
mod value_client;

// The checks that need the whole mesh.
mod connectivity;
mod audit;

// The world, and what a scenario does with it.
mod world;
mod faults;
mod congestion;
mod settings;
mod clients;
mod verdict;

// The scenarios.
mod random_scene;
mod modes;
mod directed;
mod cases;
mod nodes;
mod absence;
mod scaling;
mod renewals;
mod replacements;
mod visitors;
mod regressions;
mod values;
mod overload;

use std::sync::LazyLock;

fn trace_level() -> u8 {
    static LEVEL: LazyLock<u8> = LazyLock::new(|| std::env::var("OVERLAY_TRACE").map_or(0, |n| n.parse().unwrap()));
    *LEVEL
}

//! Real daemons and clients over loopback, and `overlay-operator local`.

mod local;
mod silence;
mod inject;
mod sessions;
mod transports;
mod peers;
mod addresses;
mod protocol;
mod tokens;
mod reload;
mod authorities;
mod status;
mod metrics;
mod dashboard;
mod shutdown;
mod amnesia;
mod sidecar;
mod limits;
mod objects;
mod files;
mod examples;
mod tutorial;
mod by_hand;
mod closed_output;
mod terminal;
mod help;

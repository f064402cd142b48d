//! Tests that need a real etcd and API server, but neither a node nor root.

mod certificate_request;
mod control_plane;
mod faults;

use std::process::ExitCode;

fn main() -> ExitCode {
    overlay_tests::cases::run([control_plane::suite(), faults::suite()])
}

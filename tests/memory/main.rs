//! Tests that load a daemon or a sidecar in a real memory cgroup, and so need root.
//!
//! A case passes if the program stays within its limit by the kernel's account, if each client is served or is told
//! why not, and if a bystander gets all its messages. Only the checks of their counts ask the programs how
//! much memory they use.

mod cgroup;
mod container;
mod pace;
mod exchange;
mod bodies;
mod sessions;
mod publisher;
mod programs;
mod stored;
mod count;
mod bystander;
mod daemon;
mod many_sidecars;
mod sidecar;
mod large_loads;
mod needless_refusals;
mod growth;
mod returning;
mod loads;
mod uncounted;
mod footprints;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

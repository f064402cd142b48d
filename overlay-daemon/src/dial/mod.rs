//! Keeps a session with each configured peer. Peers and their addresses come from the configuration alone
//! (I-1): nothing is discovered.

mod dialer;
mod dialers;

pub use dialer::DialContext;
pub use dialers::Dialers;

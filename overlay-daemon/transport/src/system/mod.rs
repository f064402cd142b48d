//! What a daemon and the client library both need of the system, apart from connections.
//!
//! | Module | Subject |
//! | --- | --- |
//! | [`clock`] | The only source of the time |
//! | [`threads`] | Runs calls that block |
//! | [`restart`] | Starts a task again after a panic |
//! | [`backoff`] | Growing delays between attempts |
//! | [`text`] | Decodes a saved file |

pub mod clock;
pub mod threads;
pub mod restart;
pub mod backoff;
pub mod text;

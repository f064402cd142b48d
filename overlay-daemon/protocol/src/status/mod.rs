//! What a rejection says on the wire.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `code` | the status, and the label by which metrics count it |
//! | `reason` | the reason and the setting, by which programs decide |
//! | `old_messages` | derives those two from the message of a daemon of 0.12 |
//! | `body` | the JSON object that has all of them |
//! | `released` | a rejection as the library's interface has it |

mod code;
mod reason;
mod old_messages;
mod body;
mod released;

pub use body::ErrorBody;
pub use code::{Reason, Status};
pub use reason::{ErrorReason, Setting};
pub use released::Rejection;

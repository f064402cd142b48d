//! A publisher numbers its messages on a topic, and repeats those without an answer under the same numbers, in another
//! session if need be. So subscribers get each of them once, and in order.
//!
//! The client library and the simulator are shells around this module. Each brings its own [`Waiter`].
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `content`, `probe` | the records of a message, and how a large one asks before its upload |
//! | `waiter`, `pending` | a message that waits to be accepted, and whoever waits for that |
//! | `window`, `patience` | how many messages a session may have in flight, and when to try another daemon |
//! | `topic_queue` | what to send next on one topic |

mod content;
mod probe;
mod waiter;
mod pending;
mod window;
mod patience;
mod topic_queue;

pub use content::{Content, SplitPayload};
pub use patience::{Next, Patience, SILENCE};
pub use pending::Pending;
pub use probe::WINDOW_CODE;
pub use topic_queue::{Capacity, InvalidAnswer, TopicQueue, Transmit};
pub use waiter::{ErrorAnswer, Failure, Moment, Waiter};
pub use window::{Load, MAX_WINDOW, Window};

//! How a message that arrives gets into the log, once and in its publisher's order.
//!
//! | Modules | Question |
//! | --- | --- |
//! | `order`, `waiting`, `deliver` | When does a message enter the log? |
//! | `aliases`, `adoption` | How does a message get a number of another origin? |
//! | `receive` | What happens to a message that arrives? |

mod order;
mod waiting;
pub(super) mod deliver;
mod aliases;
pub(super) mod adoption;
pub(super) mod receive;

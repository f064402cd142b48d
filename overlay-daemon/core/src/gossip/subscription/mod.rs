//! What a subscription gets from the log.
//!
//! | Modules | Question |
//! | --- | --- |
//! | `events` | Which frames go into its queue together? |
//! | `selection` | Which entries are news to it? |
//! | `progress` | When is it told its position? |
//! | `cursor` | Where is it in the log, and has it missed anything? |

pub(super) mod events;
mod selection;
mod progress;
pub(super) mod cursor;

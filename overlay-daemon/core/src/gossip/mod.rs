//! A message that one daemon accepts must reach every other daemon once, and be delivered there in its publisher's
//! order. If that fails, subscribers must be told.
//!
//! Messages spread by Plumtree (Leitão, Pereira and Rodrigues, SRDS 2007): they are pushed along one tree for each
//! origin, and a daemon asks for those that the push did not bring. Daemons do not announce ids but counts, as in
//! Scuttlebutt (van Renesse and others, LADIS 2008): "I have the messages of origin A up to number 17".
//! `docs/design/messages.md` has the reasoning.
//!
//! These words are used throughout:
//!
//! | Word | Meaning |
//! | --- | --- |
//! | origin | a daemon process. It numbers the messages that it accepts: 1, 2, 3 |
//! | number | the one that an origin has given a message. Only a flow's order goes by the publisher's numbers |
//! | count | the number up to which somebody has all messages of an origin |
//! | hole | a missing number below one that has come |
//! | row | what an origin says about itself: its name, its peers, and whether it is stopping |
//! | table | the counts, rows and retirements that a daemon knows, and announces to its peers |
//! | position | of a subscription, its counts. In the log, the index of an entry |
//! | gap | the notice that a subscription gets in place of messages |
//!
//! Begin with `engine`, which only delegates. Each module imports only from those that stand before it in this table.
//!
//! | Modules | Question |
//! | --- | --- |
//! | `message`, `summary`, `ledger` | What does this daemon have of each origin, and is it current? |
//! | `links` | Who are the peers, and what does each have? |
//! | `state` | Which state do all of the following work on? |
//! | `push` | To whom is a message pushed, and when does it have a second holder? |
//! | `delivery` | What happens to a message that arrives, and when does it enter the log? |
//! | `repair` | What does a daemon lack, how does it get that, and by when? |
//! | `congestion`, `bottleneck` | Can the mesh carry more? |
//! | `publish` | What happens to the message of a local publisher? |
//! | `lifecycle` | What follows when links fail, and when this daemon stops? |
//! | `subscription` | What does a subscription get from the log? |
//! | `situation`, `overview` | What do the values and the command `members` need to know of all this? |
//!
//! No decision depends on a wall clock. The engine never looks into a payload (P-6), opens no connection and
//! chooses no peers (I-1).

mod message;
mod summary;
mod ledger;
mod links;
mod state;
mod push;
mod delivery;
mod repair;
mod congestion;
mod bottleneck;
mod publish;
mod lifecycle;
mod subscription;
mod situation;
mod overview;
mod engine;

#[cfg(test)]
mod tests;

pub use crate::admission::throttle::Bottleneck;
pub use engine::Engine;
pub use ledger::{DaemonDoubt, Loss};
pub(crate) use ledger::{LagTracker, MAX_LAG_MS, MAX_ORIGINS, REMOVED, UNMET};
pub(crate) use links::LinkSet;
pub use links::{LinkId, MAX_LINKS, Remote};
pub use message::Message;
pub(crate) use overview::Overview;
#[cfg(test)]
pub(crate) use publish::STALE;
pub(crate) use situation::Situation;
pub(crate) use state::announce_timer::MAX_ANNOUNCE_MS;
pub use state::context::GossipStats;
pub use state::log::{Content, Delivery, Disposition, Entry};
pub use state::outboxes::LinkOutboxes;
pub use state::placement::PlacementRules;
pub use subscription::cursor::{Cursor, SubscriptionKind};
pub use subscription::events::{Events, Step};

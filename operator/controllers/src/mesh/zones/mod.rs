//! Lets a mesh survive the loss of a zone, or says why it would not.
//!
//! Under the *rule for zones*, a daemon puts the second copy of each write into another zone. A daemon that starts
//! can't tell whether other zones exist, so the operator switches the rule on, in the peers files.
//!
//! | Module | Question |
//! | --- | --- |
//! | `node_zones` | In which zone is each Kubernetes node? |
//! | `survey` | Where do the daemons run, and do they know their zones? |
//! | `spread` | Which daemons fail together, and what remains without them? |
//! | `rule` | Is the rule on? |
//! | `verdict` | Would the mesh survive, and if not, what must the user change? |
//! | `warning` | Does a mesh in three zones fall short? |
//! | `protection` | What does the status say, and has the protection ended? |

mod node_zones;
mod survey;
mod spread;
pub(super) mod rule;
mod verdict;
mod warning;
mod protection;

#[cfg(test)]
mod tests;

pub(crate) use node_zones::NodeZones;
pub(super) use protection::{ZoneFacts, update_status};
pub(super) use survey::{ZoneReport, ZoneSurvey};

//! Brings ConfigMaps into a mesh, and finds out which pods have their files.
//!
//! Both need a session with the daemons that outlasts a reconciliation. So each mesh with `configMaps` or `files` has a
//! *link*: one task in which the operator is an ordinary client of that mesh. A mesh that is away holds up only its own link.
//!
//! ```text
//! ConfigMap ── source ──▶ mesh ──▶ followers in pods ──▶ reports ── survey ──┐
//!                                                        running pods ───────┴─ census ──▶ status
//! ```
//!
//! | Module | Does |
//! | --- | --- |
//! | `plan` | says what a link is to do |
//! | `health`, `availability`, `revision` | tell how a pod has fared since a change, and whether it is being replaced |
//! | `observed` | holds what the link has seen |
//! | `credentials` | issues its certificate and tokens |
//! | `quota`, `config_maps` | bound the contents that all links hold at once |
//! | `versions`, `stable_copy` | watch ConfigMaps, and read the state of a rollout |
//! | `source`, `targets` | write a ConfigMap to its key, and tell followers which content to have |
//! | `pods` | lists the pods of one application |
//! | `rollout` | brings a change to some pods first |
//! | `standing`, `history` | judge each pod, and remember when a content came and who has failed on it |
//! | `warnings`, `census`, `condition`, `events` | turn what was seen into the status and events |
//! | `pacing` | decides when the status is written |
//! | `link`, `links` | run one link, and start and stop them all |

mod plan;
mod observed;
mod credentials;
mod sync;
mod status;
mod rollout;
mod link;
mod links;

pub(crate) use links::Links;
pub(crate) use plan::Plan;
pub(crate) use status::summary::Census;

//! Writes ConfigMaps into a mesh, and finds out which pods have applied their files.
//!
//! Both need a session with the daemons that outlasts a reconciliation. So a mesh has a *bridge* if its spec lists
//! ConfigMaps to write (`configMaps`), or keys that an application's pods get as files (`files`). A bridge is one task
//! in which the operator is an ordinary client of that mesh. An unreachable mesh blocks only its own bridge.
//!
//! Each reconciliation describes the bridge's work as a `Plan`, and passes it to `Bridges`, which replaces the bridge
//! if the plan has changed. The bridge computes a `FilesStatus`, which the reconciliation copies into the OverlayNode's
//! status.
//!
//! For example, a user edits ConfigMap `settings`. The bridge writes the new version to the key `conf`. In each pod,
//! the follower (the container `overlay-files`) updates the files, and writes a report to the mesh. The bridge's
//! *survey* reads those reports, and the status says "2 of 2 pods have applied conf". `Observed` holds what the bridge
//! knows about the ConfigMaps, the pods and their reports.
//!
//! With a rollout, the followed key keeps the stable version, and is written from the stable copy. The user's ConfigMap
//! goes to a key of its own, from which the canaries get the new version. A [target](overlay_files::target) tells each
//! follower which of the two it should have.
//!
//! ```text
//! ConfigMap ── sync ──▶ mesh ──▶ followers ──▶ reports ── survey ──┐
//!                                                   watch of pods ─┴─▶ Observed ──▶ FilesStatus
//! ```
//!
//! Each module imports only modules above it in this table:
//!
//! | Module | Does |
//! | --- | --- |
//! | `timing` | has the time constants that depend on each other, and asserts their relations |
//! | `mounts` | chooses the ConfigMap from which a new pod gets its first files |
//! | `plan` | lists the ConfigMaps and applications of a bridge |
//! | `survey_groups` | divides the keys among several surveys, because one watch can name only so many |
//! | `observed/` | holds the state that the parts of a bridge share, and watches pods |
//! | `credentials` | issues the bridge's certificate and tokens |
//! | `sync/` | writes ConfigMaps to their keys, and tells followers which version to have |
//! | `status/` | computes the status and the events, and decides when to publish them |
//! | `rollout/` | tries a new version on a few pods, the canaries, before all pods get it |
//! | `bridge` | runs the parts of one bridge |
//! | `bridges` | starts, replaces and stops the bridges of all meshes |

mod timing;
mod mounts;
mod plan;
mod survey_groups;
mod observed;
mod credentials;
mod sync;
mod status;
mod rollout;
mod bridge;
mod bridges;

pub(crate) use bridges::Bridges;
pub(crate) use plan::Plan;
pub(crate) use status::summary::FilesStatus;

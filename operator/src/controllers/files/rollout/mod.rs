//! Carries out the rollout of a ConfigMap: a few pods, the *canaries*, try each new version before all pods get it.
//!
//! `overlay_files::rollout` makes the decisions, and this folder does the I/O for them. The *stable version* is the
//! last version that was rolled out successfully. An edit overwrites it in the user's ConfigMap, so the operator keeps
//! it in a ConfigMap of its own, the *stable copy*, together with the state of the rollout.
//!
//! ```text
//! user's ConfigMap ──┬── sync ──▶ key of the new version ──▶ canaries
//!                    └─ director ─▶ stable copy ── sync ──▶ key and target ──▶ all pods
//!                          ▲             └──▶ kubelets, with the list of templates ──▶ new pods
//!                  pods and reports
//! ```
//!
//! `sync` writes a ConfigMap to a key of the mesh. The *target* tells pods which version they should have, and their
//! *reports* say which version they have applied.
//!
//! | Module | Does |
//! | --- | --- |
//! | `error`, `context` | define the errors and the clients that all modules here use |
//! | `desired` | reads the user's ConfigMap |
//! | `owned` | reads and writes the operator's ConfigMaps |
//! | `template_list` | keeps the list of the pod templates that start with the stable version |
//! | `evidence` | turns pods and their reports into the facts for a decision |
//! | `partners` | finds the other rollouts that affect the same pods |
//! | `hanging` | finds failed liveness probes that a pod's status does not show yet |
//! | `known_versions`, `recovery` | find the stable version, and create or restore the stable copy |
//! | `director` | runs the loop: read, decide, save |

mod error;
mod context;
mod desired;
mod owned;
mod template_list;
mod evidence;
mod partners;
mod hanging;
mod known_versions;
mod recovery;
mod director;

pub(super) use context::RolloutContext;
pub(super) use director::Director;

//! Carries out the rollout of a ConfigMap.
//!
//! `overlay_files::rollout` makes the decisions, and this folder does the I/O for them. An edit overwrites the stable
//! version in the user's ConfigMap, so the operator keeps that version in the stable copy, together with the state of
//! the rollout.
//!
//! ```text
//! user's ConfigMap ──┬── sync ──▶ key of the new version ──▶ canaries
//!                    └─ director ─▶ stable copy ── sync ──▶ key and target ──▶ all pods
//!                          ▲             └──▶ kubelets, with the template list ──▶ new pods
//!                  pods and reports
//! ```
//!
//! The *director* is the task that runs the rollout of one ConfigMap. After an edit:
//!
//! 1. `sync` writes the new version to a key of its own. The main key keeps the stable version.
//! 2. The director chooses canaries, and the target tells those pods to use the new version.
//! 3. If the canaries stay healthy, the director saves the new version in the stable copy, from which it reaches all
//!    pods. If a canary fails, the canaries return to the stable version.
//!
//! In this folder, `desired` describes the user's ConfigMap, and `stored` one of the operator's as it was last read or
//! written. Either is None if that ConfigMap is missing. A *step* gives the new version to more canaries, and *passes*
//! if they stay healthy for some time.
//!
//! | Module | Does |
//! | --- | --- |
//! | `error`, `context` | define the errors and the clients that all modules here use |
//! | `desired` | reads the user's ConfigMap |
//! | `owned` | reads and writes the operator's ConfigMaps |
//! | `template_list` | keeps the list of the pod templates that start with the stable version |
//! | `latest_reports`, `evidence` | turn pods and their reports into the facts for a decision |
//! | `partners` | finds the other rollouts that affect the same pods |
//! | `hanging` | finds failed liveness probes that a pod's status does not show yet |
//! | `decider` | collects these facts, and gets one decision |
//! | `known_versions`, `stable_version`, `stable_files` | find the stable version and its files |
//! | `recovery` | creates or restores the stable copy |
//! | `director` | runs the loop: read, decide, save |

mod error;
mod context;
mod desired;
mod owned;
mod template_list;
mod latest_reports;
mod evidence;
mod partners;
mod hanging;
mod decider;
mod known_versions;
mod stable_version;
mod stable_files;
mod recovery;
mod director;

pub(super) use context::RolloutContext;
pub(super) use director::Director;

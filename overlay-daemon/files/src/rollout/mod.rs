//! Decides which pods get a new version first, and whether it becomes stable or is rolled back. Performs no I/O.
//!
//! The *stable* version of a ConfigMap is the last one that was rolled out successfully. The *latest* version is
//! whatever the user's ConfigMap has now. While the two differ, the latest one is the *new* version, and a *rollout*
//! tries it on a few pods, the *canaries*, before all pods get it.
//!
//! The operator gives a [`Judge`] the saved [`State`] and the [`Facts`]. It saves the state that it gets back, then writes the
//! stable version to the key, and then [`State::target`]. It may end between any two of these.
//!
//! The decision is in this crate so that the simulator runs it together with real followers.
//!
//! | Module | Does |
//! | --- | --- |
//! | `timing` | has the time limits, and their relations |
//! | `template`, `facts` | describe the pods, and what the user asks for |
//! | `trial`, `state` | hold what is saved: one attempt at a version, and the rest |
//! | `listing` | decides which pod templates start with the stable version |
//! | `partners` | keeps versions that share a pod in step |
//! | `canary_health`, `cohort` | judge one pod, and the pods of one workload or template |
//! | `downtime` | ignores workloads that were down before the change |
//! | `canaries` | chooses and replaces canaries |
//! | `outcome`, `failures` | say where a rollout stands, and when a failure begins and ends |
//! | `judge` | takes these steps in order |

mod timing;
mod template;
mod facts;
mod trial;
mod state;
mod listing;
mod partners;
mod canary_health;
mod cohort;
mod downtime;
mod canaries;
mod outcome;
mod failures;
mod judge;

pub use facts::{Facts, Phase, Pod, PodReport, Policy, Request, Step};
pub use judge::{Decision, Judge};
pub use outcome::Outcome;
pub use partners::OtherRollout;
pub use state::{LaterFormat, State};
pub use template::Template;
pub use timing::{MIN_OBSERVATION, PROGRESS_DEADLINE};

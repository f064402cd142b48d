//! Carries out the rollout of a ConfigMap. `overlay_files::rollout` makes the decisions.
//!
//! ```text
//! ConfigMap ──┬── source ──▶ the candidate's key
//!             └─ director ─▶ stable copy ── source ──▶ the key ── targets ──▶ the target
//!                   ▲             └──▶ the kubelets, with the list of templates
//!           pods and reports
//! ```

mod error;
mod context;
mod desired;
mod owned;
mod evidence;
mod hanging;
mod known_versions;
mod recovery;
mod director;

pub(super) use context::RolloutContext;
pub(super) use director::Director;

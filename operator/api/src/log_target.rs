//! The target of this crate's log events. The module of the same name in `overlay-controllers` has the others, and says
//! why each event names one.

/// Events about the operator's process as a whole.
pub const RUNTIME: &str = "overlay_operator::reconcile";

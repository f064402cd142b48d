//! Applies [the rules of admission](crate::admission) to sessions.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `admission` | whether a session, request or stream may start |
//! | `flow_control` | how fast a session may send |

pub(super) mod admission;
pub(super) mod flow_control;

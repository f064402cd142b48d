//! Five real daemons with default timers and their sidecars, in a network that is cut. A subscriber has every message
//! that was accepted, or knows that it may not. Needs root.

mod history;
mod checker;
mod mesh;
mod applications;
mod world;
mod cases;
mod values;
mod absence;
mod versions;
mod soak;

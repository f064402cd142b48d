//! Values in simulated meshes. The clients run the real [`crate::values::View`], and are judged by what their applications
//! are told.

mod job;
mod client;
mod excuses;
mod history;
mod scene;
mod cases;
mod faults;
mod reads;
mod order;
mod replaces;
mod room;

pub(super) use client::ValueClient;

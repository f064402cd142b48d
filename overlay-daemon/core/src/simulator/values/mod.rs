//! Values in simulated meshes. The clients run the real [`crate::values::View`], and are judged by what their applications
//! are told.

mod client;
mod scene;
mod cases;
mod faults;

pub(super) use client::ValueClient;

//! Meshes lose whole zones while applications in each zone publish messages and write values.
//!
//! The usual checkers judge every scene. They allow a reported loss when two daemons fail together, so `site` adds the
//! stricter checks for the scenes in which we promise to survive.

mod site;
mod drawn;
mod cases;

//! Tests values in simulated meshes. The clients run the real [`overlay_protocol::client::values::View`] and
//! [`overlay_protocol::client::values::Write`], and are judged only by what their applications are told.
//!
//! | Modules | Subject |
//! | --- | --- |
//! | `allowed_losses`, `history` | the checker |
//! | `scene` | a mesh with such clients, which the tests drive |
//! | `cases`, `currency`, `absence`, `zones`, `freshness`, `faults`, `reads`, `order`, `replaces`, `lifetimes`, `source_key`, `room`, `budgets`, `resync`, `regressions` | the tests |

mod allowed_losses;
mod history;
mod scene;

mod cases;
mod currency;
mod absence;
mod zones;
mod freshness;
mod faults;
mod reads;
mod order;
mod replaces;
mod lifetimes;
mod source_key;
mod room;
mod budgets;
mod resync;
mod regressions;

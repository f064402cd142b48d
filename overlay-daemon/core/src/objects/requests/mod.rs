//! Serves the requests of clients, such as `put` and `get`.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `lookup` | Finds an object, or proves that the mesh lacks it |
//! | `upload` | Holds the bytes of a `put` until they are verified |
//! | `request` | The stages of one request |
//! | `open_requests` | All open requests, and their limit |

mod lookup;
mod upload;
mod request;
pub(super) mod open_requests;

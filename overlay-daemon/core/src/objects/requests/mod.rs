//! Serves the requests of clients, such as `put` and `get`.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `lookup` | Finds an object, or proves that the mesh lacks it |
//! | `upload` | Holds the bytes of a `put` until they are verified |
//! | `client` | The stages of one request |
//! | `clients` | All open requests, and their limit |

mod lookup;
mod upload;
mod client;
pub(super) mod clients;

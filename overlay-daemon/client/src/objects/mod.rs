//! Objects by name. Each request has a session to itself while it lasts, so that no message waits behind an object.

mod types;
mod handle;
mod request;
mod lookup;
mod room;
mod reader;
mod writer;

pub use handle::Objects;
pub use reader::ObjectReader;
pub use types::{ObjectError, ObjectInfo, PutOptions};
pub use writer::ObjectWriter;

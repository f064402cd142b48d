//! The tower service below each client, to which other modules add their layers.

use hyper::{Request, Response};
use kube::client::{Body, DynBody};
use tower::BoxError;
use tower::util::BoxService;

/// The size of a queue between two layers. Further requests wait for capacity. kube's own queue has the same size.
pub const MAX_QUEUED_REQUESTS: usize = 1024;

/// Sends a request to the API server.
pub type HttpService = BoxService<Request<Body>, Response<Box<DynBody>>, BoxError>;

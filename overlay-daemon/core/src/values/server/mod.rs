//! The daemon's side of watches, and the engine that the rest of the daemon calls.
//!
//! A client opens a stream for each request about values. `engine` passes the request to the client's tenant. A write
//! gets a *writer*, from the layer `writes`. A *watch*, which follows the changes of some keys, gets a *watcher*. A
//! *copy* is a watch that adds and removes keys while it runs, and fills a client's mirror.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `watcher` | Builds the updates of one stream |
//! | `watch_index` | Finds the watchers that a changed key may concern |
//! | `watchers` | All watchers of one tenant |
//! | `tenant` | Authorizes a tenant's requests, and hands them to writers and watchers |
//! | `tenants` | The limits that all tenants share |
//! | `report_eviction` | Evicts another application's reports to admit a new report |
//! | `objects` | Keeps the objects of large values alive |
//! | `stats` | The figures for the daemon's metrics and its `status` command |
//! | `engine` | The entry point for the rest of the daemon |

mod watcher;
mod watch_index;
pub(super) mod watchers;
pub(super) mod tenant;
mod tenants;
mod report_eviction;
mod objects;
pub(super) mod stats;
pub(super) mod engine;

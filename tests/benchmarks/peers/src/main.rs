//! The programs beside which `tests/bench` measures the daemon.
//!
//! | arguments | runs |
//! | --- | --- |
//! | `gossipsub INDEX NETWORK FOLDER` | a node of a mesh, with its Unix sockets in FOLDER |
//! | `iroh-gossip INDEX NETWORK FOLDER` | the same |
//! | `zenoh-router FOLDER` | a router, with the certificates in FOLDER |
//! | `zenoh-clients FOLDER ADDRESS SUBSCRIBERS BYTES` | a publisher and subscribers of that router |

mod node;
mod session;
mod gossipsub;
mod iroh;
mod zenoh;

use std::path::Path;

use anyhow::{Result, bail};

use crate::node::Node;
use crate::session::Session;

fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["gossipsub", index, network, folder] => run_node(gossipsub::run, index, network, folder),
        ["iroh-gossip", index, network, folder] => run_node(iroh::run, index, network, folder),
        ["zenoh-router", folder] => zenoh::router(Path::new(folder)),
        ["zenoh-clients", folder, address, subscribers, bytes] => {
            zenoh::clients(Path::new(folder), address.parse()?, subscribers.parse()?, bytes.parse()?)
        }
        _ => bail!("unknown arguments: tests/bench starts this program"),
    }
}

/// Runs a node and its socket until one of them fails.
fn run_node<F>(run: fn(Node, Session) -> F, index: &str, network: &str, folder: &str) -> Result<()>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut tasks = tokio::task::JoinSet::new();
        let session = session::listen(&Path::new(folder).join(index), &mut tasks)?;
        // As a task: on the main thread, each message would wake one more thread.
        tasks.spawn(run(Node { index: index.parse()?, network: network.to_owned() }, session));
        tasks.join_next().await.transpose()?.unwrap_or(Ok(()))
    })
}

//! A node of iroh-gossip, over QUIC, with its default configuration. It uses no relay, no lookup service and no port
//! mapper: it is told the addresses of all nodes.

use anyhow::{Context as _, Result};
use futures::StreamExt as _;
use iroh::address_lookup::memory::MemoryLookup;
use iroh::endpoint::presets;
use iroh::protocol::Router;
use iroh::{Endpoint, EndpointAddr, RelayMode, SecretKey};
use iroh_gossip::api::Event;
use iroh_gossip::{ALPN, Gossip, TopicId};
use tokio::io::AsyncWriteExt as _;

use crate::node::{NODES, Node};
use crate::session::Session;

/// Runs a node.
pub async fn run(node: Node, mut session: Session) -> Result<()> {
    let endpoint = bind(&node).await?;
    let gossip = Gossip::builder().spawn(endpoint.clone());
    let _router = Router::builder(endpoint).accept(ALPN, gossip.clone()).spawn();
    let bootstrap = node.bootstrap().map(|index| key(index).public()).to_vec();
    let (sender, mut receiver) = gossip.subscribe(TopicId::from_bytes([0; 32]), bootstrap.clone()).await?.split();
    let mut delivered = 0;
    loop {
        tokio::select! {
            Some(message) = session.published.recv() => sender.broadcast(message).await?,
            event = receiver.next() => match event.context("the topic has ended")?? {
                Event::Received(message) => {
                    delivered += 1;
                    let _ = session.received.send(message.content);
                }
                Event::NeighborDown(_) if !receiver.is_joined() => sender.join_peers(bootstrap.clone()).await?,
                Event::NeighborUp(_) | Event::NeighborDown(_) | Event::Lagged => {}
            },
            asker = session.duplicates.accept() => {
                asker?.0.write_u64(gossip.metrics().msgs_data_recv.get().saturating_sub(delivered)).await?;
            }
        }
    }
}

async fn bind(node: &Node) -> Result<Endpoint> {
    let addresses = MemoryLookup::new();
    for index in 0..NODES {
        addresses.add_endpoint_info(EndpointAddr::new(key(index).public()).with_ip_addr(node.address(index)?));
    }
    let builder = Endpoint::builder(presets::Minimal)
        .secret_key(key(node.index))
        .relay_mode(RelayMode::Disabled)
        .address_lookup(addresses)
        .clear_ip_transports()
        .bind_addr(node.address(node.index)?)?;
    Ok(builder.bind().await?)
}

fn key(index: usize) -> SecretKey {
    SecretKey::from_bytes(&Node::seed(index))
}

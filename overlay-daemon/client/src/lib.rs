//! Publish to and subscribe at an `overlay-daemon`.
//!
//! ```no_run
//! use futures::StreamExt;
//! use overlay_client::{Client, Event, OutgoingMessage};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::local("/run/overlay/overlay.sock");
//! let mut orders = client.subscribe(vec!["orders.*".parse()?]).await?;
//!
//! let id = client.publish(OutgoingMessage::new("orders.new".parse()?, "hello")).await?;
//! println!("accepted as {id}");
//!
//! while let Some(event) = orders.next().await {
//!     match event? {
//!         Event::Message(message) => println!("{}: {:?}", message.envelope.topic, message.payload),
//!         Event::Gap { missed: 0, .. } => println!("some messages were lost"),
//!         Event::Gap { missed, .. } => println!("{missed} messages were lost"),
//!         Event::Disconnected(reason) => println!("{reason}; reconnecting"),
//!         Event::Resumed => println!("connected again"),
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] connects through [the pod's sidecar](Client::from_env), by a Unix socket, or over the network with
//! [`Client::remote`]. [`Endpoint`] has more choices.
//! A client reconnects by itself, also to another daemon of the mesh. It repeats messages until the mesh has accepted
//! them, and subscribers get each once and in order. Subscriptions go on where they were interrupted.
//!
//! A subscription that may lack messages says so, for example in a partition: see [`Subscription::doubt`] and
//! [`Subscription::next_update`]. To go on in another process, save its [`Checkpoint`] and call [`Client::resume`].
//!
//! What is larger than a message is put and read by name: see [`Objects`]. What a program needs whenever it starts, such as
//! a flag, is set and watched by key: see [`Values`]. A [`Cache`] keeps what a program has read from its database,
//! and all replicas invalidate it together.
//!
//! Underneath is a [`Session`], which speaks OAP/1 as `docs/client-protocol.md` describes it.
//!
//! A program for the last release of this crate compiles with this one, unless the upgrade notes name a step. That
//! includes the types of other crates that it exposes, but nothing else in those crates, and no item that this
//! documentation hides. The client works with the daemons of its own release, and of the one before and after it.

mod timeouts;
mod retry;
mod error;
mod token;
mod withdrawal;
mod elapsed;
mod doubt;
#[doc(hidden)]
pub mod content;
mod currency;
mod cache_registry;

mod connection;

mod publish;
mod subscribe;
mod objects;
mod values;

mod client;
mod cache;

#[cfg(test)]
mod protocol_examples;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use cache::{Cache, CacheBuilder, CacheStats};
pub use cache_registry::NotInMemory;
pub use client::{Client, EnvError, Receipt, Reservation};
pub use connection::attempts::{Attempts, FailedAttempt};
pub use connection::caps::ReachedCap;
pub use connection::endpoint::{ConnectError, Endpoint, MeshEndpoint};
pub use connection::session::{AnySession, ByteStream, SESSION_BYTES, Session, StreamId};
pub use connection::tunnel::TUNNEL_PROTOCOL;
pub use currency::NotCurrent;
pub use doubt::Doubt;
pub use error::{PublishError, Rejection, SessionError, printable};
pub use objects::{ObjectError, ObjectInfo, ObjectReader, ObjectWriter, Objects, PutOptions};
pub use overlay_protocol::application::ApplicationName;
pub use overlay_protocol::config::{KeyExchange, Tls};
pub use overlay_protocol::grant::REPORT_PREFIX;
pub use overlay_protocol::identity::{SpiffeId, TenantId, Topic, TopicFilter};
pub use overlay_protocol::message::MessageId;
pub use overlay_protocol::object::{InvalidObjectName, ObjectName};
pub use overlay_protocol::values::{InvalidVersion, Unknown, Version};
pub use overlay_transport::credentials::KmsError;
pub use publish::message::{Headers, OutgoingMessage};
pub use subscribe::driver::SubscribeError;
pub use subscribe::position::{Checkpoint, InvalidPosition, Position, PositionError};
pub use subscribe::received::{ReceivedEvent, ReceivedMessage};
pub use subscribe::subscription::{Event, SubscribeOptions, Subscription, Update};
pub use token::{FixedToken, Token, TokenFile, UnverifiedClaims, decode_claims};
pub use values::{Change, CopyStats, SetOptions, Value, ValueError, ValueSet, ValueState, Values, Watch, WatchMonitor};

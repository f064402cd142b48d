//! Passes the messages of a cache's topic, and the state of its subscription, to its store.

use std::sync::Arc;
use std::time::Duration;

use overlay_protocol::identity::Topic;
use overlay_protocol::time::Time;
use tokio::sync::watch;
use tokio::time::sleep;

use super::locked_store::LockedStore;
use super::message::{self, Notice};
use super::outage::{News, OutageLog};
use crate::cache_registry::Invalidation;
use crate::client::Client;
use crate::currency::Currency;
use crate::retry::backoff;
use crate::subscribe::driver::SubscribeError;
use crate::subscribe::subscription::{Event, State, Update};

const CHECK_OUTAGE_EVERY: Duration = Duration::from_secs(1);

pub(super) struct InvalidationReceiver<V> {
    pub(super) client: Client,
    pub(super) topic: Topic,
    pub(super) store: Arc<LockedStore<V>>,
    /// Why there is no subscription, if an attempt has failed.
    pub(super) failure: watch::Sender<Option<String>>,
}

impl<V> InvalidationReceiver<V> {
    pub(super) async fn run(&self) {
        tokio::join!(self.stay_subscribed(), self.log_outages());
    }

    async fn log_outages(&self) {
        let mut log = OutageLog::default();
        let topic = &self.topic;
        loop {
            match self.store.with(|store, time| log.check(store.reason(time.now), time.now)) {
                Some(News::Lasts { reason }) => {
                    tracing::warn!("the cache of {topic} is not current, so all reads go to its loader: {reason}");
                }
                Some(News::Ended { after_ms }) => {
                    tracing::warn!("the cache of {topic} is current again after {} s", after_ms / 1_000);
                }
                None => {}
            }
            sleep(CHECK_OUTAGE_EVERY).await;
        }
    }

    /// Subscribes again and again. A subscription resumes by itself, so only a refusal ends one.
    async fn stay_subscribed(&self) {
        let mut backoff = backoff();
        loop {
            if let Err(error) = self.receive().await {
                let failure = Some(error.to_string());
                if self.failure.send_replace(failure.clone()) != failure {
                    tracing::warn!("the cache of {} has no subscription, and tries again: {error}", self.topic);
                }
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn receive(&self) -> Result<(), SubscribeError> {
        // A new subscription has none of the earlier messages.
        self.store.with(|store, _| {
            store.set_currency(Currency::DISCONNECTED);
            store.handle_invalidation(&Invalidation::All);
        });
        let mut subscription = self.client.subscribe(self.topic.clone()).await?;
        self.failure.send_replace(None);
        self.handle(None, subscription.state());

        let mut has_warned = false;
        while let Some(update) = subscription.next_state().await {
            let update = update.inspect_err(|_| self.store.with(|store, _| store.set_currency(Currency::DISCONNECTED)));
            let notice = match update? {
                Update::Event(Event::Message(received)) => {
                    let headers = crate::Headers::decode(&received.envelope.headers);
                    let notice = message::parse(headers.get("content-type"), &received.payload);
                    if notice.is_none() && !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(
                            "a message on {} has emptied the cache, because it is no array of strings",
                            self.topic
                        );
                    }
                    Some(notice.unwrap_or(Notice::Invalidation(Invalidation::All)))
                }
                Update::Event(Event::Gap { .. }) => Some(Notice::Invalidation(Invalidation::All)),
                Update::Event(Event::Disconnected(_) | Event::Resumed) | Update::Progress => None,
            };
            self.handle(notice, subscription.state());
        }
        Ok(())
    }

    /// Both change under one lock, since the state holds only for who has had the notice.
    fn handle(&self, notice: Option<Notice>, state: &State) {
        self.store.update(|store, time| {
            store.set_currency(currency(state, time));
            match notice {
                Some(Notice::Invalidation(invalidation)) => store.handle_invalidation(&invalidation),
                Some(Notice::Heartbeat) => store.handle_heartbeat(time.now),
                None => {}
            }
        });
    }
}

fn currency(state: &State, time: Time) -> Currency {
    match state.doubt {
        Some(doubt) => Currency::Lost(doubt.cause.label()),
        None => Currency::Until(time.now.after(state.current_until_unix_ms.saturating_sub(time.unix_ms))),
    }
}

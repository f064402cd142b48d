//! What the gossip engine has ready: deliveries for subscribers, and confirmations for publishers.

use super::{Node, Output};
use crate::time::Millis;

impl Node {
    /// Delivers and confirms what the gossip engine has ready.
    pub(super) fn handle_gossip_output(&mut self, now: Millis) {
        self.update_other_memory();
        if self.engine.poll_news() {
            self.review_subscriptions(true, now);
            let cause = self.engine.doubt().map(|doubt| doubt.cause);
            if std::mem::replace(&mut self.load.cause, cause) != cause {
                self.sessions.output(Output::Current(cause));
            }
        }
        while let Some(delivery) = self.engine.poll_delivery() {
            self.deliver(&delivery);
        }
        while let Some((message, confirmed)) = self.engine.poll_confirmation() {
            self.handle_confirmation(message, confirmed);
        }
    }
}

//! What the gossip engine has ready: deliveries for subscribers, and confirmations for publishers.

use bytes::Bytes;

use super::Node;
use crate::record::Record;
use crate::time::Millis;

impl Node {
    /// Delivers and confirms what the gossip engine has ready.
    pub(super) fn handle_gossip_output(&mut self, now: Millis) {
        self.update_other_memory();
        while let Some((link, tenant, record)) = self.sessions.poll_sent_to_version1() {
            if let Some(Record::Message { envelope, .. } | Record::Begin { envelope, .. }) = Record::decode(record) {
                let ack = (Record::Ack(vec![envelope.id(tenant)]), Bytes::new());
                let _is_known = self.engine.handle_record(link, tenant, ack, now, &mut self.sessions);
            }
        }
        if self.engine.poll_new_beginning() {
            self.restart_subscriptions();
        }
        while let Some(delivery) = self.engine.poll_delivery() {
            self.deliver(&delivery);
        }
        while let Some((message, confirmed)) = self.engine.poll_confirmation() {
            self.handle_confirmation(message, confirmed);
        }
    }
}

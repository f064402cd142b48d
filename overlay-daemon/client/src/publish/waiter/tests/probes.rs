//! Large messages after a 429.

use overlay_protocol::client::publisher::WINDOW_CODE;
use overlay_protocol::frame::{CHUNK_BYTES, MAX_MESSAGE_BYTES};

use super::*;

const PAUSE: Duration = Duration::from_millis(500);

impl Test {
    /// Two large messages were uploaded and rejected, and the first has sent its probe.
    fn probing() -> Self {
        let mut test = Self::new();
        test.publish_large();
        test.publish_large();
        test.open();
        test.opened();
        assert_eq!(test.uploads(), "message of 4, message of 4");
        test.reject(Status::QuotaExhausted, false);
        test.reject(Status::Unavailable, false);
        test.pass(PAUSE);
        assert!(test.queue.poll_transmit(&test.topic, Capacity::Message, test.now).is_none());
        assert_eq!(test.uploads(), "probe of 1");
        test
    }

    fn publish_large(&mut self) {
        self.publish(vec![0; 3 * CHUNK_BYTES], "t");
    }

    /// What is sent now, with the number of records.
    fn uploads(&mut self) -> String {
        let mut sent = Vec::new();
        while let Some(transmit) = self.transmit() {
            sent.push(match transmit {
                Transmit::Message(_, records) => format!("message of {}", records.len()),
                Transmit::Probe(_, records) => format!("probe of {}", records.len()),
                Transmit::Chunks(_, records) => format!("{} chunks", records.len()),
                other => panic!("{other:?}"),
            });
        }
        sent.join(", ")
    }

    fn window(&mut self, kept_chunks: usize) {
        let window = (MAX_MESSAGE_BYTES - kept_chunks * CHUNK_BYTES) as u32;
        self.answer(WINDOW_CODE, false, Bytes::copy_from_slice(&window.to_be_bytes()));
    }
}

#[test]
fn only_messages_that_have_met_a_rejection_ask_first() {
    let mut test = Test::probing();
    test.publish_large();
    test.window(0);
    assert_eq!(test.uploads(), "3 chunks, probe of 2");
    test.window(0);
    assert_eq!(test.uploads(), "");
    test.window(1);
    assert_eq!(test.uploads(), "2 chunks, message of 4");
}

#[test]
fn the_window_after_a_rejection_admits_nothing() {
    let mut test = Test::probing();
    test.reject(Status::QuotaExhausted, false);
    test.pass(PAUSE);
    assert_eq!(test.uploads(), "");
    test.window(0);
    assert_eq!(test.uploads(), "probe of 1");
}

#[test]
fn a_window_that_overtakes_its_rejection_admits_nothing() {
    let mut test = Test::probing();
    test.window(0);
    test.uploads();
    test.window(0);
    test.window(0);
    assert!(!test.queue.is_probing(), "other topics may ask");
    test.accept(1);
    assert_eq!(test.uploads(), "");
    test.reject(Status::QuotaExhausted, false);
    test.pass(PAUSE);
    assert_eq!(test.uploads(), "probe of 1");
}

#[test]
fn a_message_whose_chunks_come_too_late_is_sent_whole() {
    let mut test = Test::probing();
    test.window(0);
    test.reject(Status::BadRequest, false);
    assert_eq!(test.uploads(), "message of 4, probe of 2");
}

#[test]
fn a_probe_ends_with_its_session() {
    let mut test = Test::probing();
    test.queue.handle_disconnect();
    test.open();
    test.opened();
    assert_eq!(test.uploads(), "probe of 1");
}

//! How many messages of a session may wait for an answer.

/// Maximum size of the window. A larger one would only queue more messages at the daemon.
pub const MAX_WINDOW: usize = 256;

/// What an answer says about the load of the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// It accepted a message.
    Accepted,
    /// It is busy.
    Busy,
    /// Nothing.
    Unknown,
}

/// How many messages may wait for an answer. It halves if the daemon is busy, and grows by one for each window of
/// accepted messages, like TCP's.
#[derive(Debug, Default)]
pub struct Window {
    max_size: usize,
    size: usize,
    /// Messages accepted since the size last changed.
    accepted: usize,
}

impl Window {
    /// The window of a new session, whose daemon allows `max_inflight` requests.
    #[must_use]
    pub fn new(max_inflight: u32) -> Self {
        let max_size = (max_inflight as usize).clamp(1, MAX_WINDOW);
        Self { max_size, size: max_size, accepted: 0 }
    }

    /// Whether no further message may be sent while `inflight` have no answer.
    #[must_use]
    pub fn is_full(&self, inflight: usize) -> bool {
        inflight >= self.size
    }

    /// Adapts the size to an answer.
    pub fn handle_load(&mut self, load: Load) {
        match load {
            Load::Unknown => {}
            Load::Busy => self.resize((self.size / 2).max(1)),
            Load::Accepted if self.accepted + 1 < self.size => self.accepted += 1,
            Load::Accepted => self.resize(self.max_size.min(self.size + 1)),
        }
    }

    fn resize(&mut self, size: usize) {
        self.size = size;
        self.accepted = 0;
    }
}

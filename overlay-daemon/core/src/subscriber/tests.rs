//! The rules of a subscriber, each with records that a daemon would send.

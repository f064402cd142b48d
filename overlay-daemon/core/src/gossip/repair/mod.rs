//! How a daemon gets the messages that the push did not bring.
//!
//! | Modules | Question |
//! | --- | --- |
//! | `fetch`, `pages` | How does it ask for what it lacks, and handle the answer? |
//! | `answer` | How does it answer such a request? |
//! | `overdue` | By when must an announced message have come? |
//! | `announce` | How do peers tell each other what they have? |

pub(super) mod fetch;
pub(super) mod pages;
pub(super) mod answer;
pub(super) mod overdue;
pub(super) mod announce;

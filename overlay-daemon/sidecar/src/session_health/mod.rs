//! Whether the clients of `GET /session`, such as file followers, are current. Only the metrics depend on this.

mod scanner;
mod health;
mod monitor;
#[cfg(test)]
mod tests;

pub(crate) use monitor::Monitor;

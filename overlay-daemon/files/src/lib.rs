//! Files as values. `docs/files.md` is the manual, and `docs/design/files.md` has the design.
//!
//! | Part | Does | Command |
//! | --- | --- | --- |
//! | [`source`] | makes a key or a prefix equal to a file or a folder | `value sync` |
//! | [`follower`] | keeps a file or a folder equal to a key, and reports what it has applied | `value follow` |
//! | [`status`] | reads these reports | `value status` |
//!
//! All three are ordinary clients, built on the public interface of `overlay-client`. None spawns a task: its work ends when
//! its future is dropped, except for a file operation that is under way.
//!
//! For ConfigMaps, the operator also writes a [`target`], and lets [`rollout`] decide which followers get a change first.
//!
//! **This crate is internal:** any version may change it.

mod timing;
mod log;
mod blocking;
mod retry;
mod content;
mod changes;
mod report;

pub mod target;
pub mod source;
pub mod follower;
pub mod status;
pub mod rollout;
#[cfg(test)]
mod simulator;

pub use content::{FOLDER_TYPE, content_name, file_warning, folder_files, short_name};
pub use log::{Log, Notice};
pub use report::{follower_name, narrow_report_right, report_keys, report_right};
pub use timing::DEFAULT_REPORT_TTL;

#[cfg(test)]
mod tests {
    use overlay_client::Client;

    use super::*;

    /// The operator runs them on a runtime with several threads.
    #[test]
    fn the_futures_can_move_between_threads() {
        fn assert_send(_: impl Send) {}
        let client = Client::local("unused.sock");
        let key: overlay_client::Topic = "conf".parse().unwrap();
        let log = Log::new(|_| ());

        let source = source::Source { values: client.values(), keys: (&key).into(), ttl: None, log: log.clone() };
        assert_send(source.keep_synced(&mut source::PathInput::new("conf".into(), source::Empty::Refuse)));
        assert_send(status::Survey::new(client.values(), std::slice::from_ref(&key)).unwrap().changed());

        let token = overlay_client::Token::Fixed(overlay_client::FixedToken::default());
        let report = follower::ReportOptions { name: "pod".to_owned(), token, ttl: DEFAULT_REPORT_TTL };
        let options = follower::FollowOptions::new(key, "/conf".into());
        assert_send(follower::Follower { values: client.values(), options, log }.run(&report, async {}));
    }
}

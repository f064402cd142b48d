//! Progress bars on standard error, if that is a terminal.

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use overlay_process::terminal::escape;

pub(super) struct ProgressBars(MultiProgress);

impl ProgressBars {
    pub(super) fn new(is_quiet: bool) -> Self {
        let target = if is_quiet { ProgressDrawTarget::hidden() } else { ProgressDrawTarget::stderr() };
        Self(MultiProgress::with_draw_target(target))
    }

    /// A bar that vanishes when it is dropped.
    pub(super) fn bar(&self, label: &str, size: Option<u64>) -> ProgressBar {
        let (bar, template) = match size {
            Some(size) => {
                (ProgressBar::new(size), "{prefix:20!} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta} {msg}")
            }
            None => (ProgressBar::no_length(), "{prefix:20!} {bytes} {bytes_per_sec} {msg}"),
        };
        let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        self.0.add(bar.with_style(style).with_prefix(escape(label).into_owned()))
    }

    /// Hides the bars while something else is printed.
    pub(super) fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.0.suspend(print)
    }
}

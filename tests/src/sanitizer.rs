//! What the tier `tsan` needs from the tests: its options reach every program, and a report fails the test.

use std::env;
use std::process::Command;

const OPTIONS: &str = "TSAN_OPTIONS";
const REPORT_HEADING: &str = "WARNING: ThreadSanitizer:";

/// Whether the programs run under the sanitizer. It inflates their resident memory, so tests then skip limits for that.
pub fn is_active() -> bool {
    env::var_os(OPTIONS).is_some()
}

/// Removes all of the command's environment variables, except the sanitizer's options.
pub fn clear_environment(command: &mut Command) -> &mut Command {
    command.env_clear().envs(env::var_os(OPTIONS).map(|options| (OPTIONS, options)))
}

/// A program's output from the sanitizer's first report on, if it contains one.
pub fn report_in(output: &str) -> Option<&str> {
    output.find(REPORT_HEADING).map(|start| &output[start..])
}

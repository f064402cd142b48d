//! Scripts for shell completion.

use std::process::Command;

use anyhow::{Result, ensure};
use overlay_tests::programs;

#[test]
fn both_programs_complete_their_options() -> Result<()> {
    for (program, option) in [("overlay-daemon", "content-type"), ("overlay-operator", "exit-when-ready")] {
        for shell in ["bash", "zsh", "fish"] {
            let output = Command::new(programs::built(program)?).args(["completion", shell]).output()?;
            ensure!(output.status.success() && String::from_utf8(output.stdout)?.contains(option), "{program} {shell}");
        }
    }
    Ok(())
}

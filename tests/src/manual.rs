//! Runs the commands of a page of the manual as a reader would, and compares their output with the page.
//!
//! In a `console` block, a command begins with `$ `, and goes on after a line that ends with `\`. The lines below it are
//! what the reader sees then. In them, `…` stands for any text.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::cluster::Cluster;
use crate::process::Process;
use crate::wait::{self, Poll};
use crate::{objects, programs};

/// The files of the repository that the pages use.
const EXAMPLES: [&str; 6] = [
    "deploy/examples/mesh.yaml",
    "deploy/examples/files.yaml",
    "deploy/examples/cache/replica.py",
    "deploy/examples/cache/invalidate.py",
    "deploy/examples/requirement/mesh.yaml",
    "deploy/examples/requirement/send-compressed",
];

/// A command of a page.
#[derive(Debug)]
pub struct Step {
    /// What the reader types.
    pub command: String,
    /// The lines of output that the page shows.
    pub shown: Vec<String>,
}

/// The commands between a heading of a page, such as `## Start a mesh`, and the next heading of the second level.
///
/// # Errors
/// The page lacks the heading, or has no commands there.
pub fn steps(page: &str, heading: &str) -> Result<Vec<Step>> {
    let text = fs::read_to_string(programs::repository().join(page))?;
    let (_, rest) = text.split_once(&format!("{heading}\n")).with_context(|| format!("{page} lacks {heading}"))?;
    let section = rest.split("\n## ").next().unwrap_or_default();

    let mut steps: Vec<Step> = Vec::new();
    for block in section.split("```console\n").skip(1) {
        for line in block.lines().take_while(|line| *line != "```") {
            if let Some(command) = line.strip_prefix("$ ") {
                steps.push(Step { command: command.to_owned(), shown: Vec::new() });
                continue;
            }
            let step = steps.last_mut().with_context(|| format!("{page} has output without a command: {line}"))?;
            if step.command.ends_with('\\') {
                step.command.push('\n');
                step.command.push_str(line);
            } else {
                step.shown.push(line.to_owned());
            }
        }
    }
    ensure!(!steps.is_empty(), "{page} has no commands under {heading}");
    Ok(steps)
}

/// Copies the libraries, and the examples that use them, to where a fresh clone in `folder` has them.
///
/// # Errors
/// They cannot be copied.
pub fn copy_libraries_and_examples(folder: &Path) -> Result<()> {
    let script = "tar --create --exclude=node_modules --exclude=dist --exclude=__pycache__ \
        overlay-daemon/sdk deploy/examples/apps deploy/examples/shop | tar --extract --directory \"$0\"";
    let mut bash = programs::command("bash");
    objects::output(bash.args(["-o", "pipefail", "-c", script]).arg(folder).current_dir(programs::repository()))?;
    Ok(())
}

/// A reader's shell, in a folder that has the examples and the built programs where a clone has them.
#[derive(Debug)]
pub struct Shell {
    // Fields drop in this order: the jobs end before their files are removed.
    jobs: Vec<Process>,
    folder: TempDir,
    /// The program and the arguments that start bash.
    bash: Vec<OsString>,
    /// The `export` commands and functions so far. They run again before each command.
    definitions: String,
}

impl Shell {
    /// `bash` is a command that starts bash, for example in the network of a cluster. Its environment is not used.
    ///
    /// # Errors
    /// The programs are not built.
    pub fn new(bash: &Command) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        for example in EXAMPLES {
            let copy = folder.path().join(example);
            fs::create_dir_all(copy.parent().context("an example is in no folder")?)?;
            fs::copy(programs::repository().join(example), copy)?;
        }
        fs::create_dir_all(folder.path().join("target/debug"))?;
        for name in ["overlay-operator", "overlay-daemon"] {
            symlink(programs::built(name)?, folder.path().join("target/debug").join(name))?;
        }

        let mut words = vec![bash.get_program().to_owned()];
        words.extend(bash.get_args().map(OsString::from));
        Ok(Self { jobs: Vec::new(), folder, bash: words, definitions: String::new() })
    }

    /// The shell of a cluster's administrator, with kubectl, helm and a kubeconfig of its own.
    ///
    /// # Errors
    /// The programs are not built.
    pub fn on_cluster(cluster: &Cluster) -> Result<Self> {
        let mut shell = Self::new(&cluster.in_network(Path::new("bash")))?;
        let kubeconfig = shell.folder.path().join("kubeconfig");
        fs::copy(cluster.admin().kubeconfig(), &kubeconfig)?;
        let kubectl = cluster.programs().program("kubectl");
        let programs = kubectl.parent().context("kubectl is in no folder")?;

        shell.define(&format!("export PATH='{}':\"$PATH\"", programs.display()));
        shell.define(&format!("export KUBECONFIG='{}'", kubeconfig.display()));
        shell.define(&format!("export HOME='{}'", shell.folder.path().display()));
        Ok(shell)
    }

    /// The folder that stands for the reader's clone.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Keeps an `export` command or a function for all later commands.
    pub fn define(&mut self, command: &str) {
        self.definitions.push_str(command);
        self.definitions.push('\n');
    }

    /// Starts a command, and leaves it running. Its output goes to a file of its own.
    ///
    /// # Errors
    /// bash cannot be started.
    pub fn start(&self, command: &str) -> Result<Process> {
        let log = tempfile::NamedTempFile::new_in(self.folder.path())?.into_temp_path().keep()?;
        let script = format!("{}{command}", self.definitions);
        let (program, arguments) = self.bash.split_first().context("no command for bash")?;
        Process::start(command, Path::new(program), &log, |bash| {
            bash.args(arguments).args(["-e", "-o", "pipefail", "-c", &script]);
            bash.current_dir(self.folder.path());
        })
    }

    /// Checks that the commands so far have left the reader's clone clean.
    ///
    /// # Errors
    /// A command has edited a tracked file.
    pub fn check_examples_unchanged(&self) -> Result<()> {
        for example in EXAMPLES {
            let original = fs::read(programs::repository().join(example))?;
            ensure!(fs::read(self.folder.path().join(example))? == original, "the page edits {example}");
        }
        Ok(())
    }

    /// Runs a step. A test types faster than a reader, so a command whose output the page shows is repeated until that
    /// output appears. Any other command must succeed at once. Where the page shows an `error:`, the command must fail.
    ///
    /// # Errors
    /// The command fails, or its output stays different.
    pub fn run(&mut self, step: &Step) -> Result<()> {
        let command = step.command.as_str();
        if command.starts_with("export ") || command.contains("() {") {
            self.define(command);
            return Ok(());
        }
        if let Some(job) = command.strip_suffix(" &") {
            let job = self.start(job)?;
            wait::until(command, || Ok(compare(&step.shown, &job.log())))?;
            self.jobs.push(job);
            return Ok(());
        }

        let earlier_lines: Vec<usize> = self.jobs.iter().map(|job| job.log().lines().count()).collect();
        let must_fail = step.shown.iter().any(|line| line.starts_with("error:"));
        wait::until(command, || {
            let mut process = self.start(command)?;
            let status = process.wait()?;
            let mut seen = process.log();
            if status.success() == must_fail {
                ensure!(!step.shown.is_empty(), "{command}: {status}:\n{seen}");
                return Ok(Poll::Pending(format!("{status}:\n{seen}")));
            }
            // The reader also sees what the jobs in the background print meanwhile.
            for (job, earlier) in self.jobs.iter().zip(&earlier_lines) {
                for line in job.log().lines().skip(*earlier) {
                    seen.push('\n');
                    seen.push_str(line);
                }
            }
            Ok(compare(&step.shown, &seen))
        })
    }
}

/// Ready if `seen` has every line that the page shows.
pub fn compare(shown: &[String], seen: &str) -> Poll<()> {
    for pattern in shown {
        if !seen.lines().any(|line| is_match(pattern, line)) {
            return Poll::Pending(format!("no line {pattern:?} in:\n{seen}"));
        }
    }
    Poll::Ready(())
}

/// Whether a line of output is the one that the page shows, in which each `…` stands for any text.
fn is_match(pattern: &str, line: &str) -> bool {
    let Some((start, later)) = pattern.split_once('…') else {
        return pattern == line;
    };
    let Some(rest) = line.strip_prefix(start) else {
        return false;
    };
    (0..=rest.len()).filter_map(|skipped| rest.get(skipped..)).any(|end| is_match(later, end))
}

//! The commands of the manual's recipes.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::{env, fs};

use anyhow::{Context, Result};
use overlay_tests::programs::repository;

const PAGE: &str = "overlay-daemon/docs/files.md";

/// The two shell commands of a recipe.
pub(crate) struct Recipe {
    pub(crate) program: String,
    pub(crate) follower: String,
    /// What the page's table says that the status of a broken version is.
    pub(crate) state_if_broken: String,
}

impl Recipe {
    /// Reads the recipe under a heading, and moves its paths into `root` and its URL to `port`.
    pub(crate) fn read(heading: &str, root: &Path, port: u16) -> Result<Self> {
        let page = fs::read_to_string(repository().join(PAGE))?;
        let block = between(&page, &format!("### {heading}\n\n```sh\n"), "\n```").context("the page has no recipe")?;
        let mut block = block.replace(":9090/", &format!(":{port}/"));
        for folder in ["/run/", "/etc/"] {
            block = block.replace(folder, &format!("{}{folder}", root.display()));
        }
        let block = with_own_process_name(&block, root, port)?;
        let (program, follower) = block.split_once('\n').context("the recipe has only one command")?;
        let row = between(&page, &format!("| [{heading}]"), " |\n").context("the table has no row")?;
        let state = row.rsplit("| ").next().and_then(|cell| cell.split(',').next()).unwrap_or_default();
        Ok(Self { program: program.to_owned(), follower: follower.to_owned(), state_if_broken: state.to_owned() })
    }

    /// A shell command that tells the program of a version as its follower would.
    pub(crate) fn reload(&self) -> String {
        if let Some(signal) = between(&self.follower, r#""signal": {"name": ""#, "\"")
            && let Some((_, pid_file)) = self.program.split_once(" -p ")
        {
            return format!("kill -{signal} $(cat {pid_file})");
        }
        match self.follower.split_once("--notify ") {
            Some((_, url)) => format!("curl --noproxy '*' -sS -X POST {url}"),
            None => between(&self.follower, "--exec '", "'").unwrap_or("true").to_owned(),
        }
    }

    /// The command that fetches the first version, before the program runs.
    pub(crate) fn follower_once(&self) -> String {
        if let Some((before, signal)) = self.follower.split_once(r#", "signal": {"#)
            && let Some((_, after)) = signal.split_once('}')
        {
            return format!("{before}{after} --once");
        }
        let end = ["--exec", "--notify"].iter().find_map(|option| self.follower.find(option));
        format!("{} --once", &self.follower[..end.unwrap_or(self.follower.len())])
    }

    /// The follower's command, with a check that runs `script` first.
    pub(crate) fn follower_with_check(&self, script: &str) -> String {
        match self.follower.split_once("--check '") {
            Some((before, after)) => format!("{before}--check '{script}; {after}"),
            None => format!("{} --check '{script}'", self.follower),
        }
    }
}

/// A follower signals every process with the program's name, and here no container hides the others. So a program that
/// gets a signal runs under a name of its own, through a symbolic link in `root`.
fn with_own_process_name(block: &str, root: &Path, port: u16) -> Result<String> {
    let Some(name) = between(block, r#""process": ""#, "\"") else {
        return Ok(block.to_owned());
    };
    let search_path = env::var("PATH")?;
    let program = env::split_paths(&search_path).map(|folder| folder.join(name)).find(|file| file.is_file());
    let program = program.with_context(|| format!("{name} is not installed"))?;
    let own_name = format!("{name}-{port}");
    let alias = root.join(&own_name);
    symlink(program, &alias)?;

    let rest = block.strip_prefix(name).context("the recipe does not start the process that it signals")?;
    let rest = rest.replace(&format!(r#""process": "{name}""#), &format!(r#""process": "{own_name}""#));
    Ok(format!("{}{rest}", alias.display()))
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

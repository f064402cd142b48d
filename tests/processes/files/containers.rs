//! Commands that are the first process of a container.

use rustix::process::{Pid, Signal, kill_process};

use super::*;

const NAMESPACES: [&str; 4] = ["--map-root-user", "--pid", "--kill-child", "--mount-proc"];

/// Starts a command that has the PID 1, and sees no other process.
pub(super) fn start(site: &Site, command: &Command) -> Result<Process> {
    Process::start("container", Path::new("unshare"), &site.path("container.log"), |unshare| {
        unshare.args(NAMESPACES).arg(command.get_program()).args(command.get_args()).current_dir(site.folder.path());
    })
}

/// The children of a process, including zombies.
fn children(parent: u32) -> Result<Vec<u32>> {
    let processes = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let parent_of = |id: &u32| overlay_tests::process::proc_field(&format!("/proc/{id}/status"), "PPid:").ok();
    Ok(processes.filter(|id| parent_of(id) == Some(parent.into())).collect())
}

fn terminate(process: u32) -> Result<()> {
    Ok(kill_process(Pid::from_raw(process.try_into()?).context("no process")?, Signal::TERM)?)
}

/// Ends the `sleep` commands that the first process has inherited, waits until they are reaped, and stops the container.
fn end_orphans(container: &mut Process, count: usize) -> Result<()> {
    let first = *children(container.id())?.first().context("the container is empty")?;
    let orphans = || -> Result<Vec<u32>> {
        let is_sleep = |id: &u32| fs::read_to_string(format!("/proc/{id}/comm")).is_ok_and(|name| name == "sleep\n");
        Ok(children(first)?.into_iter().filter(is_sleep).collect())
    };
    wait::until_true("the orphans", || Ok(orphans()?.len() == count))?;
    orphans()?.into_iter().try_for_each(terminate)?;
    wait::until_true("the zombies to be reaped", || Ok(orphans()?.is_empty()))?;
    terminate(first)?;
    ensure!(container.wait()?.success(), "{}", container.log());
    Ok(())
}

#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn a_follower_reaps_orphans_and_still_gets_the_exit_codes_of_its_commands() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let mut follow = site.value("follow edge/conf live")?;
    follow.args(["--check", "sleep 1h & exit $(cat $OVERLAY_CANDIDATE)", "--exec", "sleep 1h &"]);
    let mut container = start(&site, &follow)?;
    site.run("set edge/conf 0")?;
    site.wait_for_followers("edge/conf", "applied", 1)?;
    site.run("set edge/conf 7")?;
    let status = site.wait_for_followers("edge/conf", "refused", 1)?;
    ensure!(status.to_string().contains("exit status: 7"), "{status}");
    end_orphans(&mut container, 3)?;

    let mut once = start(&site, follow.arg("--once"))?;
    ensure!(once.wait()?.code() == Some(1), "{}", once.log());
    Ok(())
}

#[test]
#[ignore = "needs the right to create namespaces: tests/run processes"]
fn a_follower_reaps_the_children_of_the_script_that_it_has_replaced() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    site.run("set edge/conf one")?;
    let follow = site.value("follow edge/conf live")?;
    let mut script = overlay_tests::programs::command("sh");
    script.args(["-c", r#"sleep 1h & exec "$0" "$@""#]).arg(follow.get_program()).args(follow.get_args());
    let mut container = start(&site, &script)?;
    site.wait_for_file("live", "one")?;
    end_orphans(&mut container, 1)
}

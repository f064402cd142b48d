//! A real Open Policy Agent loads its bundle from a sidecar, with nothing but configuration.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use overlay_tests::cases::Suite;
use overlay_tests::local_mesh::Mesh;
use overlay_tests::objects::output;
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::{http, programs, wait};

pub(crate) fn suite() -> Suite {
    Suite::new("opa", || Ok(()), &[("open_policy_agent_long_polls_for_its_bundle", |()| long_polls_for_its_bundle())])
}

fn long_polls_for_its_bundle() -> Result<()> {
    let built = output(programs::command(programs::repository().join("tests/tools/kubernetes/build")).arg("opa"))?;
    let opa = Path::new(built.trim()).join("opa");
    let mesh = Mesh::start_file(&programs::repository().join("deploy/examples/mesh.yaml"))?;
    let daemons = mesh.ready()?;
    let ready = mesh.event("ready")?;
    let folder = mesh.folder();
    let [url, token_file] = ["url", "token_file"].map(|name| ready["sidecars"][0][name].as_str().context("no sidecar"));
    let release = |version: u32, padding: usize| {
        let noise: String = std::iter::repeat_with(fastrand::alphanumeric).take(padding).collect();
        fs::write(folder.join("policy.rego"), format!("package policy\nversion := {version}\nnoise := \"{noise}\"\n"))?;
        output(programs::command(&opa).args(["build", "policy.rego"]).current_dir(folder))?;
        let mut set = programs::daemon()?;
        set.args([
            "value",
            "set",
            "bundles/policy",
            "--content-type",
            "application/vnd.openpolicyagent.bundles",
            "--file",
        ]);
        output(set.arg(folder.join("bundle.tar.gz")).arg("--socket").arg(&daemons[0].socket))
    };
    release(1, 0)?;

    // The manual has the configuration. Without long polling, this one would ask again only after a day.
    let page = fs::read_to_string(programs::repository().join("overlay-daemon/docs/files.md"))?;
    let config =
        page.split("```yaml\n").find(|block| block.starts_with("# opa.yaml")).and_then(|it| it.split("```").next());
    let config = config.context("the manual has no configuration for OPA")?;
    let slow = config
        .replace("min_delay_seconds: 1, max_delay_seconds: 2", "min_delay_seconds: 86400, max_delay_seconds: 86400");
    ensure!(slow != config);
    fs::write(folder.join("opa.yaml"), slow)?;
    let address = SocketAddr::from(([127, 0, 0, 1], free_ports::<1>()?[0]));
    let variables = [("OVERLAY_URL", url?), ("OVERLAY_TOKEN_FILE", token_file?)];
    let mut agent = Process::start("opa", &opa, &folder.join("opa.log"), |command| {
        command.args([
            "run",
            "--server",
            "--skip-version-check",
            "--config-file=opa.yaml",
            &format!("--addr={address}"),
        ]);
        command.current_dir(folder).envs(variables);
    })?;
    // The last bundle is large enough to be an object.
    for (version, next_padding) in [(1, Some(0)), (2, Some(300_000)), (3, None)] {
        wait::until_true(&format!("version {version}"), || {
            agent.check()?;
            Ok(http::get(address, "/v1/data/policy/version")
                .is_ok_and(|it| it.body.contains(&format!("\"result\":{version}"))))
        })?;
        next_padding.map(|padding| release(version + 1, padding)).transpose()?;
    }
    ensure!(!agent.log().contains("\"level\":\"error\""), "{}", agent.log());
    Ok(())
}

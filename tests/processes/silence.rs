//! A healthy mesh is silent. Whoever is warned during ordinary operations learns to ignore warnings.

mod application;
mod signals;

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use overlay_tests::files::replace;
use overlay_tests::local_mesh::{Daemon, Mesh};
use overlay_tests::trust::{Authority, leaf_params};
use overlay_tests::{http, profile, wait};
use rcgen::{ExtendedKeyUsagePurpose, KeyPair};
use rustix::process::Signal;
use serde_json::Value;

use self::application::Application;
use self::signals::Tolerance;

const DAEMON_IDENTITY: &str = "spiffe://overlay.local/ns/default/overlaynode/mesh";
const SIDECAR_IDENTITY: &str = "spiffe://overlay.local/ns/default/client/mesh.sidecar";
/// Longer than every idle timeout, and than a daemon waits before it warns of a missing peer.
const IDLE: Duration = Duration::from_secs(65);
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);

/// What the edits change.
struct Settings {
    replicas: usize,
    requests_per_second: u32,
    /// Another one restarts the daemons.
    drain_timeout: &'static str,
    /// The content of a ConfigMap.
    greeting: &'static str,
}

impl Settings {
    fn manifests(&self) -> String {
        let Self { replicas, requests_per_second, drain_timeout, greeting } = self;
        let profile = profile::primary_in_spec();
        format!(
            r#"apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata: {{name: mesh}}
spec:
  {profile}
  replicas: {replicas}
  readiness: {{minPeers: 1}}
  drain: {{timeout: {drain_timeout}}}
  limits: {{requestsPerSecond: {requests_per_second}, timeouts: {{handshake: 30s, read: 30s, write: 30s}}}}
  values: {{configMaps: [{{name: settings, key: conf/settings}}]}}
  sidecar:
    metricsPort: 9581
    publish: [news]
    subscribe: [news]
    values: {{read: ["flags/*"], write: ["flags/*"]}}
    applications: [{{serviceAccount: app, files: [{{key: conf/settings, mountPath: /etc/settings}}]}}]
---
{{apiVersion: v1, kind: ConfigMap, metadata: {{name: settings}}, data: {{greeting: {greeting}}}}}
"#
        )
    }
}

/// A mesh with an application.
struct Run {
    application: Application,
    mesh: Mesh,
    settings: Settings,
    daemons: Vec<Daemon>,
    /// The sidecars, as the event `ready` describes them.
    sidecars: Vec<Value>,
    /// How many bytes of the log are from the time of an earlier tolerance.
    judged_log: usize,
}

impl Run {
    fn start() -> Result<Self> {
        let settings = Settings { replicas: 3, requests_per_second: 500, drain_timeout: "60s", greeting: "hello" };
        let mesh = Mesh::start(&settings.manifests())?;
        let daemons = mesh.whole()?;
        wait::until_true("the gauges of a mesh at rest", || {
            Ok(daemons.iter().all(|daemon| daemon.metrics().and_then(|it| signals::check_gauges(&it)).is_ok()))
        })?;
        let sidecars: Vec<Value> = serde_json::from_value(mesh.event("ready")?["sidecars"].take())?;
        let shared = sidecars.iter().find(|sidecar| sidecar["name"] == "mesh-sidecar").context("no sidecar")?;
        let application = Application::start(text(shared, "url")?, text(shared, "token_file")?.into())?;
        let mut run = Self { application, mesh, settings, daemons, sidecars, judged_log: 0 };
        run.judge_log(Tolerance::SlowStart)?;
        Ok(run)
    }

    /// Checks the new lines of the log with a tolerance, so that later checks skip them.
    fn judge_log(&mut self, tolerance: Tolerance) -> Result<()> {
        let log = self.mesh.operator.log();
        signals::check_log(&log[self.judged_log..], tolerance)?;
        self.judged_log = log.rfind('\n').map_or(0, |end| end + 1);
        Ok(())
    }

    /// Lets the application work until `is_done`, and fails as soon as anything is not silent.
    fn work_until(&mut self, what: &str, is_done: impl Fn(&Self) -> Result<bool>) -> Result<()> {
        let result = wait::until_true(what, || {
            self.application.work()?;
            self.check_silence()?;
            is_done(self)
        });
        result.with_context(|| format!("while waiting for {what}:\n{}", self.mesh.operator.log_tail()))
    }

    fn check_silence(&self) -> Result<()> {
        self.application.check_streams()?;
        signals::check_log(&self.mesh.operator.log()[self.judged_log..], self.application.tolerance)?;
        // A daemon that is restarting doesn't answer.
        for metrics in self.daemons.iter().filter_map(|daemon| daemon.metrics().ok()) {
            signals::check_counters(&metrics)?;
        }
        Ok(())
    }

    fn changes(&self) -> Result<Vec<Value>> {
        Ok(self.mesh.events()?.into_iter().filter(|event| event["event"] == "changed").collect())
    }

    /// Saves the manifests with a change, and works until that is in force.
    fn edit(&mut self, what: &str, change: impl FnOnce(&mut Settings)) -> Result<()> {
        let changes_before = self.changes()?.len();
        change(&mut self.settings);
        self.mesh.edit(&self.settings.manifests())?;
        self.work_until(what, |run| Ok(run.changes()?.len() > changes_before))?;
        self.daemons = serde_json::from_value(self.changes()?[changes_before]["daemons"].take())?;
        ensure!(self.daemons.len() == self.settings.replicas, "{what}: {:?}", self.daemons);
        Ok(())
    }

    /// A metric of each daemon.
    fn metric(&self, name: &str) -> Result<Vec<f64>> {
        let of_daemon = |daemon: &Daemon| http::metric_sum(&daemon.metrics()?, name).context(name.to_owned());
        self.daemons.iter().map(of_daemon).collect()
    }

    /// Does something, and works until that has changed a metric of every daemon.
    fn change_metric(&mut self, name: &str, action: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let before = self.metric(name)?;
        action(self)?;
        self.work_until(name, |run| Ok(run.metric(name)?.iter().zip(&before).all(|(now, before)| now != before)))
    }

    fn raise_limit(&mut self) -> Result<()> {
        let reloads_before = self.metric("overlay_config_reloads_total")?;
        self.edit("a raised limit", |settings| settings.requests_per_second = 1_000)?;
        let reloads = self.metric("overlay_config_reloads_total")?;
        ensure!(reloads.iter().zip(&reloads_before).all(|(now, before)| now > before), "`changed` came too early");
        Ok(())
    }

    fn edit_config_map(&mut self, greeting: &'static str) -> Result<()> {
        self.edit("a changed ConfigMap", |settings| settings.greeting = greeting)?;
        let folder = self.sidecars.iter().find_map(|sidecar| sidecar["files"].as_str()).context("no files")?;
        let file = Path::new(folder).join("etc/settings/greeting");
        self.work_until("the new file", |_| Ok(fs::read_to_string(&file).is_ok_and(|text| text == greeting)))
    }

    fn scale_up_and_down(&mut self) -> Result<()> {
        let log_before = self.mesh.operator.log().len();
        self.edit("two more daemons", |settings| settings.replicas = 5)?;
        self.edit("two fewer daemons", |settings| settings.replicas = 3)?;
        signals::check_current(&self.mesh.operator.log()[log_before..], &self.daemons)
    }

    /// `local` issues all tokens anew whenever the manifests are saved.
    fn renew_tokens(&mut self) -> Result<()> {
        let token_before = self.application.token()?;
        self.change_metric("overlay_token_expiry_timestamp_seconds", |run| run.edit("new tokens", |_| {}))?;
        ensure!(self.application.token()? != token_before, "the application's token was not renewed");
        Ok(())
    }

    /// The key of the run's CA is in no file, so the certificates come from a second one.
    fn renew_certificates(&mut self) -> Result<()> {
        let authority = Authority::new()?;
        let trust_folders: Vec<_> = self.daemons.iter().map(|daemon| daemon.file("trust")).collect();
        let mut folders = trust_folders.clone();
        for sidecar in &self.sidecars {
            folders.push(Path::new(text(sidecar, "token_file")?).with_file_name(""));
        }
        self.change_metric("overlay_key_reloads_total", |_| {
            for bundle in folders.iter().map(|folder| folder.join("ca.crt")) {
                replace(&bundle, fs::read_to_string(&bundle)? + authority.ca_pem())?;
            }
            Ok(())
        })?;
        self.change_metric("overlay_certificate_expiry_timestamp_seconds", |run| {
            for folder in &trust_folders {
                renew_certificate(&authority, folder, DAEMON_IDENTITY)?;
            }
            renew_certificate(&authority, &run.application.token_file.with_file_name(""), SIDECAR_IDENTITY)
        })
    }

    fn restart_daemons(&mut self) -> Result<()> {
        let processes = |run: &Self| run.daemons.iter().map(|it| run.mesh.process_of(it)).collect::<Result<Vec<_>>>();
        let before = processes(self)?;
        self.application.tolerance = Tolerance::SlowMove;
        self.edit("a rolling restart", |settings| settings.drain_timeout = "61s")?;
        // Once the files have another edit, and the subscription all messages, every client has moved.
        self.edit_config_map("restarted")?;
        self.application.wait_for_all_messages()?;
        wait::until_true("the sidecar to be ready", || Ok(self.application.why_not_ready()?.is_none()))?;
        self.judge_log(Tolerance::SlowMove)?;
        self.application.end_tolerance();
        ensure!(processes(self)?.iter().all(|process| !before.contains(process)), "a daemon has not restarted");
        Ok(())
    }

    fn idle(&mut self) -> Result<()> {
        let began = wait::now();
        wait::until_true("an idle minute", || {
            self.check_silence()?;
            Ok(began.elapsed() >= IDLE)
        })?;
        for daemon in &self.daemons {
            signals::check_gauges(&daemon.metrics()?)?;
        }
        for sidecar in &self.sidecars {
            let address = text(sidecar, "metrics_url")?.trim_start_matches("http://").trim_end_matches("/metrics");
            signals::check_sidecar(&http::get(address.parse()?, "/metrics")?.body)?;
        }
        Ok(())
    }

    /// Presses Ctrl-C while the application's subscription and watch are open.
    fn interrupt(mut self) -> Result<()> {
        self.application.work()?;
        self.application.wait_for_all_messages()?;
        self.check_silence()?;
        self.mesh.operator.signal(Signal::INT);
        ensure!(self.mesh.operator.wait()?.success(), "{}", self.mesh.operator.log_tail());
        self.application.finish()?;
        let events = self.mesh.events()?;
        ensure!(events.iter().all(|event| event["event"] != "exited"), "{events:?}");
        let log = self.mesh.operator.log();
        ensure!(log.contains("the daemon is current"), "the log lacks the daemons' lines: {log}");
        signals::check_log(&log[self.judged_log..], Tolerance::None)
    }
}

fn text<'a>(object: &'a Value, member: &str) -> Result<&'a str> {
    object[member].as_str().with_context(|| format!("no {member} in {object}"))
}

/// Replaces the certificate in a folder, and keeps its key. Two files could not be replaced at the same moment.
fn renew_certificate(authority: &Authority, folder: &Path, identity: &str) -> Result<()> {
    let key = KeyPair::from_pem(&fs::read_to_string(folder.join("tls.key"))?)?;
    let mut params = leaf_params(identity)?;
    params.not_after = (SystemTime::now() + CERTIFICATE_LIFETIME).into();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    replace(&folder.join("tls.crt"), authority.issue(&params, &key)?.pem())
}

/// Starts a mesh, and does all that an administrator ordinarily does.
fn operate() -> Result<Run> {
    let mut run = Run::start()?;
    run.raise_limit()?;
    run.edit_config_map("again")?;
    run.scale_up_and_down()?;
    run.renew_tokens()?;
    run.renew_certificates()?;
    run.restart_daemons()?;
    Ok(run)
}

#[test]
fn a_healthy_mesh_is_silent() -> Result<()> {
    operate()?.interrupt()
}

/// Some warnings come only after a minute, such as that of a peer which was removed and still counts as missing.
#[test]
#[ignore = "idles for a minute: tests/run processes"]
fn a_healthy_mesh_stays_silent() -> Result<()> {
    let mut run = operate()?;
    run.idle()?;
    run.interrupt()
}

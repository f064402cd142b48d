//! A mesh with some limit, and the metrics of its first daemon.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use overlay_client::ObjectName;
use overlay_tests::http::{metric_sum, sample};
use overlay_tests::local_mesh::{Daemon, Mesh};
use overlay_tests::wait::{self, Poll};
use overlay_tests::{profile, programs};

/// A key and a content that no earlier call has used.
pub(super) struct Subject {
    /// The key, which is the content too.
    pub(super) key: String,
    /// A file with that content.
    pub(super) file: PathBuf,
}

impl Subject {
    /// The words of a command or a request line, with `KEY`, `NAME` and `FILE` replaced.
    pub(super) fn words(&self, template: &str) -> Vec<String> {
        let name = ObjectName::of(self.key.as_bytes()).to_string();
        let text = template.replace("KEY", &self.key).replace("NAME", &name);
        text.split(' ').map(|word| word.replace("FILE", &self.file.to_string_lossy())).collect()
    }
}

pub(super) struct Site {
    pub(super) mesh: Mesh,
    pub(super) daemons: Vec<Daemon>,
    subjects: Cell<u32>,
    expected_totals: RefCell<BTreeMap<&'static str, u32>>,
}

impl Site {
    /// `limits` has members of `spec.limits`, in flow form.
    pub(super) fn start(replicas: u32, limits: &str) -> Result<Self> {
        let profile = profile::primary_in_spec();
        let mesh = Mesh::start(&format!(
            "apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata: {{name: mesh}}
spec:
  {profile}
  replicas: {replicas}
  drain: {{delay: 0s, timeout: 1s}}
  readiness: {{recoverAtPercent: 9, shedAtPercent: 10}}
  limits: {{{limits}, timeouts: {{handshake: 5m, read: 5m, write: 5m, idle: 5m}}}}
"
        ))?;
        let daemons = mesh.ready()?;
        Ok(Self { mesh, daemons, subjects: Cell::default(), expected_totals: RefCell::default() })
    }

    /// Makes a new subject, runs the commands with it, and waits until all earlier clients are gone.
    pub(super) fn prepare(&self, commands: &[&str]) -> Result<Subject> {
        self.subjects.set(self.subjects.get() + 1);
        let key = format!("key{}", self.subjects.get());
        let subject = Subject { file: self.mesh.folder().join(&key), key };
        fs::write(&subject.file, &subject.key)?;
        for template in commands {
            let mut command = programs::daemon()?;
            command.args(subject.words(template)).args(["--timeout", "5m", "--socket"]).arg(&self.daemons[0].socket);
            let output = command.output()?;
            ensure!(output.status.success(), "{template}: {}", String::from_utf8_lossy(&output.stderr));
        }
        self.wait_until_unused()?;
        Ok(subject)
    }

    pub(super) fn wait_until_unused(&self) -> Result<()> {
        let local_sessions = || sample(&self.daemons[0].metrics()?, "overlay_sessions_active", "group=\"none\"");
        wait::until_true("all clients to be gone", || Ok(local_sessions()? == 0.0))
    }

    pub(super) fn metric(&self, name: &str) -> Result<u32> {
        Ok(metric_sum(&self.daemons[0].metrics()?, name).with_context(|| format!("no {name}"))? as u32)
    }

    /// The rejections with the code 429 or 503.
    pub(super) fn rejected(&self, code: u16) -> Result<u32> {
        let label = if code == 429 { "reason=\"quota\"" } else { "reason=\"degraded\"" };
        Ok(sample(&self.daemons[0].metrics()?, "overlay_rejected_total", label)? as u32)
    }

    /// Waits until a counter is the sum of all growth that was expected of it. The counter lags behind by a heartbeat, so
    /// a reading from before a call would not be exact.
    pub(super) fn expect_growth(&self, name: &'static str, growth: u32) -> Result<()> {
        let mut totals = self.expected_totals.borrow_mut();
        let expected = totals.entry(name).or_default();
        *expected += growth;
        wait::until(&format!("{name} to be {expected}"), || {
            let total = self.metric(name)?;
            Ok(if total == *expected { Poll::Ready(()) } else { Poll::Pending(total.to_string()) })
        })
    }
}

//! Which cluster each command asks, and what it prints if it cannot.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_tests::ports::free_ports;
use overlay_tests::process::Process;
use overlay_tests::wait::{self, Poll};
use overlay_tests::{nginx, programs};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::injection::pod_with;
use super::world::World;

const COMMANDS: [&str; 7] = [
    "check",
    "wait configmap/a --timeout 30s",
    "inject pod.json",
    "trust status",
    "trust rotate",
    "token create --file mesh.json --publish a --namespace overlay-system",
    "run --admin-addr 127.0.0.1:0 --log-level debug",
];

/// Runs its arguments with the files of a made-up ServiceAccount, which only they see.
const IN_POD: &str = r#"set -e; account=/var/run/secrets/kubernetes.io/serviceaccount
mount -t tmpfs tmpfs /var/run; mkdir -p $account; cp ca.crt $account
printf example >$account/token; printf default >$account/namespace; exec "$@""#;

/// The working folder and the home of the commands.
struct Folder(TempDir);

impl Folder {
    fn new() -> Result<Self> {
        let folder = Self(tempfile::tempdir()?);
        let version = "overlay.rustyonions.io/v1alpha1";
        let node = json!({ "apiVersion": version, "kind": "OverlayNode", "metadata": { "name": "mesh" }, "spec": {} });
        folder.write("mesh.json", &node)?;
        folder.write("pod.json", &pod_with("mesh", "{}")?)?;
        fs::create_dir(folder.0.path().join(".kube"))?;
        fs::copy(&programs::recorded("trust/ca.crt")?[0], folder.0.path().join("ca.crt"))?;
        Ok(folder)
    }

    fn write(&self, name: &str, content: &Value) -> Result<()> {
        Ok(fs::write(self.0.path().join(name), format!("{content:#}"))?)
    }

    fn start(&self, program: &Path, prepare: impl FnOnce(&mut Command)) -> Result<Process> {
        let log = self.0.path().join("log");
        fs::write(&log, "")?;
        Process::start("the command", program, &log, |command| {
            prepare(command.current_dir(&self.0).env("HOME", self.0.path()));
        })
    }

    /// The server to which a command in a pod connects first, if any. `list` is the value of KUBECONFIG.
    fn asked_server(&self, program: &Path, words: &str, list: &str) -> Result<Option<&'static str>> {
        let mut servers = Vec::new();
        for name in ["pod", "first", "second", ".kube/config"] {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            listener.set_nonblocking(true)?;
            let cluster =
                json!({ "server": format!("https://{}", listener.local_addr()?), "insecure-skip-tls-verify": true });
            self.write(name, &kubeconfig(name, &cluster, &json!({ "token": "example" })))?;
            servers.push((name, listener));
        }
        let own = servers[0].1.local_addr()?;
        let mut process = self.start(Path::new("unshare"), |command| {
            command.args(["--map-root-user", "--mount", "sh", "-c", IN_POD, "sh"]).arg(program).args(words.split(' '));
            command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1").env("KUBERNETES_SERVICE_PORT", own.port().to_string());
            // kubectl's last resort would be localhost:8080.
            command.env("KUBERNETES_MASTER", format!("http://{own}")).env("KUBECONFIG", list);
        })?;
        let asked = wait::until("a connection, or the end of the command", || {
            let has_ended = process.check().is_err();
            let asked = servers.iter().find(|(_, listener)| listener.accept().is_ok()).map(|(name, _)| *name);
            Ok(if has_ended || asked.is_some() { Poll::Ready(asked) } else { Poll::Pending(process.log_tail()) })
        })?;
        process.kill()?;
        Ok(asked)
    }

    /// Checks that each command prints `expected` with this kubeconfig, and no secret.
    fn all_commands_say(&self, kubeconfig: &Value, expected: &str) -> Result<()> {
        self.write("config", kubeconfig)?;
        COMMANDS.into_iter().try_for_each(|words| self.command_says(words, expected))
    }

    /// The same for one command, with the kubeconfig in the file `config`.
    fn command_says(&self, words: &str, expected: &str) -> Result<()> {
        let mut process = self.start(&programs::built("overlay-operator")?, |command| {
            command.args(words.split(' ')).env("KUBECONFIG", "config");
        })?;
        wait::until_true(words, || Ok(process.check().is_err() || process.log().contains(expected)))?;
        process.kill()?;
        let said = process.log();
        ensure!(said.contains(expected) && !said.contains("made-up"), "{words}: expected {expected:?} in {said}");
        Ok(())
    }
}

pub(crate) fn kubeconfig(name: &str, cluster: &Value, user: &Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Config", "current-context": name,
        "clusters": [{ "name": name, "cluster": cluster }], "users": [{ "name": name, "user": user }],
        "contexts": [{ "name": name, "context": { "cluster": name, "user": name } }],
    })
}

fn real_server(world: &World) -> Result<String> {
    world.admin().run(&["config", "view", "-o", "jsonpath={.clusters[0].cluster.server}"])
}

pub(crate) fn every_command_asks_the_same_cluster_as_kubectl(world: &World) -> Result<()> {
    let folder = Folder::new()?;
    let context = |name, cluster| json!([{ "name": name, "context": { "cluster": cluster, "user": cluster } }]);
    folder.write("unset", &json!({ "current-context": "" }))?;
    folder.write("switch", &json!({ "current-context": "second" }))?;
    folder.write("shadow", &json!({ "contexts": context("first", "second") }))?;
    folder.write("clusterless", &json!({ "current-context": "a", "contexts": context("a", "") }))?;
    folder.write("broken", &json!({ "clusters": 1 }))?;
    for (list, option, expected) in [
        ("first:second", "", Some("first")),
        ("absent::/dev/null:second", "", Some("second")),
        ("unset:first", "", Some("first")),
        ("switch:first:second", "", Some("second")),
        ("shadow:first:second", "", Some("second")),
        ("absent:first:second", " --context second", Some("second")),
        ("broken", " --kubeconfig second", Some("second")),
        ("", "", Some(".kube/config")),
        (":", "", Some("pod")),
        ("absent:unset", "", Some("pod")),
        ("clusterless", "", Some("pod")),
        ("switch:first", "", None),
        ("broken:first", "", None),
        ("first", " --kubeconfig absent", None),
    ] {
        let kubectl = world.plane.programs().program("kubectl");
        let asked = folder.asked_server(&kubectl, &format!("get --raw /version{option}"), list)?;
        ensure!(asked == expected, "with {list:?}{option}, kubectl asks {asked:?}");
        for words in COMMANDS {
            let asked =
                folder.asked_server(&programs::built("overlay-operator")?, &format!("{words}{option}"), list)?;
            ensure!(asked == expected, "with {list:?}{option}, {words} asks {asked:?}");
        }
    }
    Ok(())
}

pub(crate) fn errors_have_no_secrets(_: &World) -> Result<()> {
    let folder = Folder::new()?;
    let server = TcpListener::bind("127.0.0.1:0")?;
    let mut cluster =
        json!({ "server": format!("https://{}", server.local_addr()?), "certificate-authority": "ca.crt" });
    let status = json!({ "token": "made-up", "expirationTimestamp": "2020-01-01T00:00:00Z" });
    folder.write("expired", &json!({ "status": status }))?;
    let fails_to_refresh = "test -e ran-$PPID && exit 4; touch ran-$PPID; cat expired";
    for (program, script, expected) in [
        ("sh", "echo made-up; exit 3", "plugin sh failed with exit status: 3"),
        ("sh", "echo '{status: made-up'", "plugin sh printed no valid"),
        ("sh", "echo {}", "plugin sh printed no valid"),
        ("sh", fails_to_refresh, "ServiceError: the credential plugin sh failed with exit status: 4"),
        ("absent", "", "plugin absent cannot be started"),
        ("sh --client-secret=made-up", "", "(its command has a space) cannot be started"),
    ] {
        let exec = json!({
            "apiVersion": "client.authentication.k8s.io/v1beta1", "command": program,
            "args": ["-c", script, "--client-secret=made-up"], "env": [{ "name": "SECRET", "value": "made-up" }],
        });
        folder.all_commands_say(&kubeconfig("a", &cluster, &json!({ "exec": exec })), expected)?;
    }
    // The cause comes before the advice.
    folder.command_says("wait configmap/a", "error: cannot connect to a cluster: the credential plugin")?;
    let provider =
        json!({ "auth-provider": { "name": "gcp", "config": { "cmd-path": "sh --client-secret=made-up" } } });
    folder.all_commands_say(&kubeconfig("a", &cluster, &provider), "(its command has a space) cannot be started")?;
    let config = json!({ "cmd-path": "echo", "cmd-args": "made-up", "token-key": "{.token}" });
    let provider = json!({ "auth-provider": { "name": "gcp", "config": config } });
    folder.all_commands_say(&kubeconfig("a", &cluster, &provider), "plugin echo printed no valid JSON")?;
    folder.all_commands_say(&kubeconfig("a", &cluster, &json!({ "token": ["made-up"] })), "is invalid near line")?;
    cluster["proxy-url"] = format!("ftp://user:made-up@{}", server.local_addr()?).into();
    folder.all_commands_say(&kubeconfig("a", &cluster, &json!({})), "the proxy's URL")
}

pub(crate) fn a_failed_connection_names_its_cause(world: &World) -> Result<()> {
    let folder = Folder::new()?;
    let [closed] = free_ports()?;
    let real = real_server(world)?;
    for (server, cause) in
        [(format!("https://127.0.0.1:{closed}"), "Connection refused"), (real, "invalid peer certificate")]
    {
        let cluster = json!({ "server": server, "certificate-authority": "ca.crt" });
        folder.all_commands_say(&kubeconfig("a", &cluster, &json!({})), cause)?;
    }
    Ok(())
}

pub(crate) fn check_tells_a_wrong_context_from_a_wrong_token(world: &World) -> Result<()> {
    let folder = Folder::new()?;
    let cluster = json!({ "server": real_server(world)?, "insecure-skip-tls-verify": true });
    folder.write("config", &kubeconfig("a", &cluster, &json!({ "token": "made-up" })))?;
    folder.command_says("check", "your credentials are refused: Unauthorized")?;
    folder.command_says("check --context absent", r#"cannot use the kubeconfig: there is no context "absent""#)
}

pub(crate) fn an_error_of_a_proxy_is_explained(_: &World) -> Result<()> {
    let cases = [
        ("text/html", "403 '<p>made-up</p>'", "403 Forbidden, as a web page"),
        ("text/html", "200 '<p>made-up</p>'", "200 OK, as a web page"),
        ("text/html", "302 /login", "302 Found, as a web page"),
        ("application/json", "502 '{}'", "an error without a message"),
        ("text/plain", "502 ' '", "the error 502 without a message"),
        ("text/html", "503 '<p>made-up</p>'", "503 Service Unavailable"),
    ];
    for (content_type, response, expected) in cases {
        let folder = Folder::new()?;
        let server = |address| format!("listen {address}; default_type {content_type}; return {response};");
        let (_proxy, address) = nginx::start(folder.0.path(), server)?;
        let cluster = json!({ "server": format!("http://{address}") });
        folder.all_commands_say(&kubeconfig("a", &cluster, &json!({})), expected)?;
    }
    Ok(())
}

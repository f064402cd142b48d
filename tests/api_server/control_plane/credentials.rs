//! Which credentials a command sends and how it runs a plugin, compared with kubectl.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use overlay_tests::process::Process;
use overlay_tests::programs::{self, Kubernetes};
use overlay_tests::{nginx, wait};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::kubeconfigs::kubeconfig;
use super::world::World;

const WAIT: &str = "wait configmap/a --timeout 60s";
const PROTOCOL: &str = "client.authentication.k8s.io/v1";
/// nginx answers with an error that names the credentials which it has got.
const SERVER: &str = r#"
    ssl_certificate kube/tls.crt; ssl_certificate_key kube/tls.key; ssl_verify_client optional_no_ca;
    default_type application/json;
    if ($http_authorization = "Bearer revoked") { return 401 '{}'; }
    return 403 '{"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 403,
        "message": "got <$http_authorization|$ssl_client_s_dn>"}';"#;

/// A server, and the working folder of the commands. The kubeconfig and its files are in the subfolder `kube`.
struct Site {
    _server: Process,
    folder: TempDir,
    url: String,
    kubectl: PathBuf,
}

impl Site {
    fn new(world: &World) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        fs::create_dir(folder.path().join("kube"))?;
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()])?;
        params.distinguished_name.push(rcgen::DnType::CommonName, "me");
        let key = rcgen::KeyPair::generate()?;
        fs::write(folder.path().join("kube/tls.crt"), params.self_signed(&key)?.pem())?;
        fs::write(folder.path().join("kube/tls.key"), key.serialize_pem())?;
        let (server, address) = nginx::start(folder.path(), |address| format!("listen {address} ssl; {SERVER}"))?;
        let kubectl = world.plane.programs().program("kubectl");
        Ok(Self { _server: server, folder, url: format!("https://{address}"), kubectl })
    }

    fn read(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(self.folder.path().join(name))?)
    }

    fn write(&self, name: &str, content: impl ToString) -> Result<()> {
        Ok(fs::write(self.folder.path().join(name), content.to_string())?)
    }

    fn config(&self, user: &Value) -> Value {
        kubeconfig("a", &json!({ "server": self.url, "certificate-authority": "tls.crt" }), user)
    }

    fn prepare(&self, command: &mut Command, words: &str) {
        command.args(words.split(' ')).args(["--kubeconfig", "kube/config"]).current_dir(&self.folder);
        command.env("HOME", self.folder.path()).stdin(Stdio::null());
    }

    /// What a program has printed when its pipes are closed.
    fn output(&self, mut command: Command, words: &str) -> Result<String> {
        self.prepare(&mut command, words);
        let output = command.output()?;
        Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
    }

    fn ours(&self, words: &str) -> Result<String> {
        self.output(programs::operator()?, words)
    }

    /// What kubectl prints, and what we print. `command` gets the program.
    fn both(&self, config: impl ToString, command: fn(&Path) -> Command) -> Result<[String; 2]> {
        self.write("kube/config", config)?;
        let kubectl = self.output(command(&self.kubectl), "get --raw /version")?;
        Ok([kubectl, self.output(command(&programs::built("overlay-operator")?), WAIT)?])
    }

    fn both_say(&self, config: impl ToString, expected: &str) -> Result<()> {
        let config = config.to_string();
        let said = self.both(&config, without_terminal)?;
        ensure!(said.iter().all(|text| text.contains(expected)), "{config}: expected {expected:?} in {said:#?}");
        Ok(())
    }
}

fn without_terminal(program: &Path) -> Command {
    programs::command(program)
}

fn on_terminal(program: &Path) -> Command {
    let mut command = programs::command("python3");
    command.args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])"]).arg(program);
    command
}

/// The field `exec` for a shell script.
fn plugin(script: &str) -> Value {
    json!({ "apiVersion": PROTOCOL, "command": "sh", "args": ["-c", script], "interactiveMode": "IfAvailable" })
}

/// A script that prints an ExecCredential.
fn print(status: &Value) -> String {
    format!("printf %s '{}'", json!({ "apiVersion": PROTOCOL, "kind": "ExecCredential", "status": status }))
}

fn wrapped_base64(text: &str) -> String {
    text.as_bytes().chunks(48).map(|line| STANDARD.encode(line) + "\r\n").collect()
}

pub(crate) fn are_those_of_kubectl(world: &World) -> Result<()> {
    const TOKEN: &str = "<Bearer right|>";
    const CERTIFICATE: &str = "<|CN=me>";
    let site = Site::new(world)?;
    site.write("kube/token", "right\n")?;
    std::os::unix::fs::symlink("/bin/sh", site.folder.path().join("kube/sh"))?;
    let certificate = site.read("kube/tls.crt")?;
    let key = site.read("kube/tls.key")?;
    let exec = |token: &str, certificate: &str, key: &str| {
        plugin(&print(&json!({ "token": token, "clientCertificateData": certificate, "clientKeyData": key })))
    };
    let mut relative = exec("right", "", "");
    relative["command"] = "./sh".into();
    let wrapped =
        json!({ "client-certificate-data": wrapped_base64(&certificate), "client-key-data": wrapped_base64(&key) });
    for (user, expected) in [
        (json!({ "token": "right" }), TOKEN),
        (json!({ "tokenFile": "token" }), TOKEN),
        (json!({ "token": "", "tokenFile": "token" }), TOKEN),
        (json!({ "token": "right", "tokenFile": "absent" }), TOKEN),
        (json!({ "token": "right", "client-certificate-data": "", "client-key-data": "" }), TOKEN),
        (json!({ "token": "right", "client-certificate": "", "client-key": "tls.key", "tokenFile": "" }), TOKEN),
        (json!({ "token": "right", "username": "", "password": "", "as": "", "exec": null }), TOKEN),
        (json!({ "token": "right", "exec": plugin("exit 1") }), TOKEN),
        (json!({ "username": "me" }), "<Basic bWU6|>"),
        (wrapped, CERTIFICATE),
        (json!({ "client-certificate": "tls.crt", "client-key": "tls.key", "exec": plugin("exit 1") }), CERTIFICATE),
        (json!({ "token": "", "exec": relative }), TOKEN),
        (json!({ "exec": exec("", &certificate, &key) }), CERTIFICATE),
        (json!({ "exec": exec("right", &certificate, &key) }), "<Bearer right|CN=me>"),
    ] {
        site.both_say(site.config(&user), expected)?;
    }
    // The oldest kubectl prefers `token`.
    if !Kubernetes::is_oldest() {
        site.both_say(site.config(&json!({ "token": "old", "tokenFile": "token" })), TOKEN)?;
    }

    let user = json!({ "token": "right" });
    let cluster = json!({
        "server": site.url, "certificate-authority-data": wrapped_base64(&certificate), "certificate-authority": "",
        "tls-server-name": "", "proxy-url": "", "extensions": [{ "name": "empty" }],
    });
    site.both_say(kubeconfig("a", &cluster, &user), TOKEN)?;
    let mut config = site.config(&user);
    let unused = json!({ "name": "unused", "user": { "auth-provider": { "name": "gcp", "config": null } } });
    config["users"] = json!([unused, { "name": "", "user": user }]);
    config["contexts"] = json!([{ "name": "a", "context": { "cluster": "a" } }, { "name": "unused", "context": {} }]);
    site.both_say(&config, TOKEN)?;
    let yaml = serde_saphyr::to_string(&site.config(&user))?;
    site.both_say(format!("current-context: repeated\n{yaml}"), TOKEN)?;

    // kubectl refuses both a number and a line end. We ignore the line end.
    for (token, expected) in [("0123", "is invalid near line"), (r#""right\n""#, TOKEN)] {
        site.write("kube/config", yaml.replace("right", token))?;
        let said = site.ours(WAIT)?;
        ensure!(said.contains(expected), "{token}: {said}");
    }
    Ok(())
}

pub(crate) fn errors_name_the_field(world: &World) -> Result<()> {
    let site = Site::new(world)?;
    site.write("kube/empty", "\n")?;
    site.write("kube/v1.crt", include_str!("x509-v1.crt"))?;
    let with_server = |server: &str| kubeconfig("a", &json!({ "server": server }), &json!({ "token": "made-up" }));
    let with_plugin = |status: Value| site.config(&json!({ "exec": plugin(&print(&status)) }));
    let provider = json!({ "name": "oidc", "config": { "id-token": "made-up\nmade-up" } });
    let broken_key = "-----BEGIN PRIVATE KEY----- made-up";
    for (config, expected) in [
        (with_server(site.url.trim_start_matches("https://")), "`server`"),
        (with_server("/path"), "`server`"),
        (site.config(&json!({ "token": "made-up\nmade-up" })), "`token` has a line break"),
        (site.config(&json!({ "auth-provider": provider })), "`id-token` has a line break"),
        (site.config(&json!({ "tokenFile": "empty" })), r#""kube/empty" is empty"#),
        (site.config(&json!({ "token": "made-up", "username": "me", "password": "made-up" })), "remove one"),
        (site.config(&json!({ "client-certificate": "v1.crt", "client-key": "tls.key" })), r#"v1.crt" is X.509 v1"#),
        (with_plugin(json!({ "token": "made-up\nmade-up" })), "printed a token that has a line break"),
        (with_plugin(json!({ "token": "a", "expirationTimestamp": "made-up" })), "no valid ExecCredential"),
        (with_plugin(json!({ "clientKeyData": "made-up" })), "no valid ExecCredential"),
        (with_plugin(json!({ "clientCertificateData": "a", "clientKeyData": broken_key })), "is not valid PEM"),
        (site.config(&json!({ "exec": plugin("exec yes made-up") })), "no valid ExecCredential"),
    ] {
        site.write("kube/config", &config)?;
        let said = site.ours(WAIT)?;
        ensure!(said.contains(expected) && !said.contains("made-up"), "{config}: expected {expected:?} in {said}");
    }
    Ok(())
}

pub(crate) fn a_plugin_runs_as_with_kubectl(world: &World) -> Result<()> {
    let site = Site::new(world)?;
    let record = r#"test -t 0; echo "[$?, \"${EMPTY-unset}\", $KUBERNETES_EXEC_INFO]" >>runs"#;
    let mut exec = plugin(&format!("{record}; {}", print(&json!({ "token": "right" }))));
    exec["provideClusterInfo"] = true.into();
    exec["env"] = json!([{ "name": "EMPTY", "value": "" }]);
    let extension = json!({ "name": "client.authentication.k8s.io/exec", "extension": { "audience": "" } });
    for (mode, command) in [
        ("IfAvailable", without_terminal as fn(&Path) -> Command),
        ("IfAvailable", on_terminal),
        ("Never", on_terminal),
        ("Always", on_terminal),
    ] {
        exec["interactiveMode"] = mode.into();
        let mut config = site.config(&json!({ "exec": exec }));
        config["clusters"][0]["cluster"]["extensions"] = json!([extension]);
        site.write("runs", "")?;
        let said = site.both(config, command)?;
        ensure!(said.iter().all(|text| text.contains("<Bearer right|>")), "{mode}: {said:#?}");
        let runs: Vec<Value> =
            serde_json::Deserializer::from_str(&site.read("runs")?).into_iter().collect::<Result<_, _>>()?;
        ensure!(matches!(&runs[..], [kubectl, ours] if kubectl == ours), "{mode}: {runs:?}");
    }
    site.both_say(site.config(&json!({ "exec": exec })), "standard input is not a terminal")?;

    let mut exec = plugin("echo Log in again. >&2; exit 1");
    site.both_say(site.config(&json!({ "exec": exec })), "Log in again.")?;
    exec["command"] = "absent".into();
    exec["installHint"] = "Ask the platform team.".into();
    site.both_say(site.config(&json!({ "exec": exec })), "Ask the platform team.")
}

pub(crate) fn an_expired_or_refused_token_is_renewed_once(world: &World) -> Result<()> {
    let expired = json!({ "token": "expired", "expirationTimestamp": "2020-01-01T00:00:00Z" });
    for first in [expired, json!({ "token": "revoked" })] {
        let site = Site::new(world)?;
        let second = print(&json!({ "token": "right", "expirationTimestamp": "2999-01-01T00:00:00Z" }));
        let script = format!("if test -e runs; then {second}; else {}; fi; echo >>runs", print(&first));
        site.write("kube/config", site.config(&json!({ "exec": plugin(&script) })))?;
        let log = site.folder.path().join("log");
        let operator = Process::start("the operator", &programs::built("overlay-operator")?, &log, |command| {
            site.prepare(command, "run --admin-addr 127.0.0.1:0");
        })?;
        wait::until_text("<Bearer right|>", || Ok(operator.log()))?;
        let runs = site.read("runs")?.lines().count();
        ensure!(runs == 2, "{first}: {runs} runs");
    }
    Ok(())
}

pub(crate) fn a_plugin_ends_with_the_timeout(world: &World) -> Result<()> {
    // The subshell outlives the plugin. It ends with the folder, or else leaves a file after a minute.
    let hang = "echo $$ >pid; (for _ in $(seq 60); do test -e pid || exit; sleep 1; done; touch late); exit 1";
    let expired = print(&json!({ "token": "expired", "expirationTimestamp": "2020-01-01T00:00:00Z" }));
    for script in [hang.to_owned(), format!("if mkdir ran; then {expired}; else {hang}; fi")] {
        let site = Site::new(world)?;
        site.write("kube/config", site.config(&json!({ "exec": plugin(&script) })))?;
        // On a busy machine, the time may be up before the plugin has begun.
        wait::until_true("the plugin to hang", || {
            let said = site.ours("wait configmap/a --timeout 1s")?;
            ensure!(said.contains("gave up after 1s"), "{said}");
            Ok(site.read("pid").is_ok_and(|pid| !pid.is_empty()))
        })?;
        let program = Path::new("/proc").join(site.read("pid")?.trim()).join("exe");
        wait::until_true("the plugin to end", || Ok(!program.exists()))?;
        ensure!(site.read("late").is_err(), "the plugin has outlasted the command");
    }
    Ok(())
}

pub(crate) fn check_says_that_it_waits_for_a_plugin(world: &World) -> Result<()> {
    let site = Site::new(world)?;
    // The plugin ends with the folder.
    let hang = "touch hangs; while test -e hangs; do sleep 1; done";
    site.write("kube/config", site.config(&json!({ "exec": plugin(hang) })))?;
    let log = site.folder.path().join("log");
    let check = Process::start("check", &programs::built("overlay-operator")?, &log, |command| {
        site.prepare(command, "check");
    })?;
    wait::until_text("waiting: the kubeconfig's credential plugin", || Ok(check.log()))
}

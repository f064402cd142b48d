//! Unchanged programs beside a follower.

use std::net::SocketAddr;

use overlay_tests::http;
use overlay_tests::ports::free_ports;

use super::*;

/// All instances share it, so each has its address in a file of its own working folder.
const NGINX_CONF: &str = "pid pid; events {} http {
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    server { include /proc/self/cwd/listen.conf; location / { empty_gif; } include deny.conf; }
}";
const CHECK: &str = "nginx -e stderr -p $PWD -t -q -c $OVERLAY_CANDIDATE/nginx.conf";
const RELOAD: &str = "nginx -e stderr -p $PWD -c $OVERLAY_PATH/nginx.conf -s reload";

struct Nginx {
    _follower: Process,
    _server: Process,
    address: SocketAddr,
}

impl Nginx {
    /// Starts as a container would: it waits for the first version, and then runs both programs.
    fn start(site: &Site, name: &str, key: &str) -> Result<Self> {
        let address = SocketAddr::from(([127, 0, 0, 1], free_ports::<1>()?[0]));
        site.write(&format!("{name}/listen.conf"), format!("listen {address};"))?;
        let mut first = site.follow(name, key, &["--once", "--check", CHECK])?;
        ensure!(first.wait()?.success(), "{}", first.log());
        let server = Process::start("nginx", Path::new("nginx"), &site.path(&format!("{name}/log")), |command| {
            command.args(["-e", "stderr", "-g", "daemon off;", "-c", "live/nginx.conf", "-p"]).arg(site.path(name));
            command.current_dir(site.path(name));
        })?;
        let nginx = Self {
            _follower: site.follow(name, key, &["--check", CHECK, "--exec", RELOAD])?,
            _server: server,
            address,
        };
        nginx.wait_for("/", 200)?;
        Ok(nginx)
    }

    fn wait_for(&self, path: &str, status: u16) -> Result<()> {
        wait::until_true(path, || Ok(http::get(self.address, path).is_ok_and(|answer| answer.status == status)))
    }
}

#[test]
#[ignore = "needs nginx: tests/run processes"]
fn nginx_serves_a_changed_deny_list_and_refuses_a_broken_one() -> Result<()> {
    let site = Site::start("replicas: 3")?;
    let deny = |path: &str| format!("location {path} {{ deny 127.0.0.1; empty_gif; }}\n");
    let roll_out = |key: &str, followers: usize| {
        let content = site.run(&format!("sync conf {key}"))?;
        site.value(&format!("status {key} --wait --expect {followers} --content {}", content.trim()))
    };
    site.write("conf/nginx.conf", NGINX_CONF)?;
    site.write("conf/deny.conf", deny("/old"))?;
    site.run("sync conf edge/canary")?;
    site.run("sync conf edge/conf")?;
    let canary = Nginx::start(&site, "canary", "edge/canary")?;
    let mut edges: Vec<Nginx> =
        ["a", "b", "c"].map(|it| Nginx::start(&site, it, "edge/conf")).into_iter().collect::<Result<_>>()?;

    site.write("conf/deny.conf", deny("/new"))?;
    objects::output(&mut roll_out("edge/canary", 1)?)?;
    canary.wait_for("/new", 403)?;
    for edge in &edges {
        ensure!(http::get(edge.address, "/new")?.status == 200, "the change has passed the canary");
    }
    let applied = objects::output(&mut roll_out("edge/conf", 3)?)?;
    let good = applied.trim().strip_prefix("3 of 3 have applied ").context(applied.clone())?;
    for edge in &edges {
        edge.wait_for("/new", 403)?;
        edge.wait_for("/old", 200)?;
    }
    edges.push(Nginx::start(&site, "late", "edge/conf")?);
    ensure!(http::get(edges[3].address, "/new")?.status == 403);

    site.write("conf/deny.conf", "location /broken { deny")?;
    let refusal = failure(&roll_out("edge/conf", 4)?.output()?)?;
    ensure!(refusal.contains("the check failed: ") && refusal.contains(" in deny.conf:1"), "{refusal}");
    site.wait_for_followers("edge/conf", "refused", 4)?;
    let table = site.run("status edge/conf")?;
    ensure!(
        table.contains(&format!("and 4 keep {good}")) && table.contains("late      edge         refused"),
        "{table}"
    );
    for edge in &edges {
        ensure!(http::get(edge.address, "/new")?.status == 403 && http::get(edge.address, "/")?.status == 200);
    }
    ensure!(site.read("a/live/deny.conf")? == deny("/new"));
    Ok(())
}

#[test]
#[ignore = "needs Prometheus: tests/run processes"]
fn prometheus_is_notified_once_it_listens_and_its_refusal_brings_the_good_file_back() -> Result<()> {
    let site = Site::start("replicas: 1")?;
    let address = SocketAddr::from(([127, 0, 0, 1], free_ports::<1>()?[0]));
    let config = |interval: &str| format!("global: {{scrape_interval: {interval}}}\n");
    let sync = |interval: &str| {
        site.write("prometheus.yml", config(interval)).and_then(|()| site.run("sync prometheus.yml edge/prometheus"))
    };
    let runs_with =
        |interval: &str| Ok::<_, anyhow::Error>(http::get(address, "/api/v1/status/config")?.body.contains(interval));
    sync("17s")?;
    let follower = site.follow("pod", "edge/prometheus", &["--notify", &format!("http://{address}/-/reload")])?;
    wait_for_log(&follower, "nothing listens")?;
    ensure!(site.wait_for_followers("edge/prometheus", "pending", 1)?["followers"][0]["content"].is_null());

    let _prometheus = Process::start("prometheus", Path::new("prometheus"), &site.path("pod/log"), |command| {
        command.args(["--config.file=live", "--storage.tsdb.path=data", "--web.enable-lifecycle"]);
        command.arg(format!("--web.listen-address={address}")).current_dir(site.path("pod"));
    })?;
    site.wait_for_followers("edge/prometheus", "applied", 1)?;
    sync("23s")?;
    site.wait_for_followers("edge/prometheus", "applied", 1)?;
    ensure!(runs_with("23s")?);

    sync("soon")?;
    let refusal = site.fail("status edge/prometheus --wait")?;
    ensure!(refusal.contains("pod: /-/reload answered 500: failed to reload config"), "{refusal}");
    ensure!(site.read("pod/live")? == config("23s") && runs_with("23s")?);
    Ok(())
}

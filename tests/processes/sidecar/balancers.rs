//! A remote sidecar behind HAProxy, which passes TLS through.

use overlay_tests::daemon::Daemon;
use overlay_tests::ports::free_ports;
use overlay_tests::trust::leaf_params;

use super::*;

const CLIENT: &str = "spiffe://overlay.test/ns/test/client/target.vm";

#[test]
#[ignore = "needs HAProxy: tests/run processes"]
fn a_balancer_routes_by_the_dialed_name_and_its_proxy_protocol_is_named() -> Result<()> {
    let daemon = Daemon::start(profile::primary(), |_| {})?;
    let folder = tempfile::tempdir()?;
    let key = rcgen::KeyPair::generate()?;
    let token = String::from_utf8(daemon.token(CLIENT)?.to_vec())?;
    fs::write(folder.path().join("ca.crt"), daemon.authority.ca_pem())?;
    fs::write(folder.path().join("tls.crt"), daemon.authority.issue(&leaf_params(CLIENT)?, &key)?.pem())?;
    fs::write(folder.path().join("tls.key"), key.serialize_pem())?;
    fs::write(folder.path().join("token"), &token)?;

    let [port] = free_ports()?;
    let address = daemon.address;
    let config = format!(
        "defaults
            mode tcp
            timeout connect 1m
            timeout client 1m
            timeout server 1m
        frontend shared
            bind 127.0.0.1:{port}
            tcp-request inspect-delay 1m
            tcp-request content accept if {{ req.ssl_hello_type 1 }}
            use_backend mesh if {{ req.ssl_sni -m str localhost }}
            use_backend proxy_protocol unless {{ req.ssl_sni -m found }}
        backend mesh
            server daemon {address}
        backend proxy_protocol
            server daemon {address} send-proxy\n"
    );
    fs::write(folder.path().join("haproxy.cfg"), config)?;
    let mut haproxy = Process::start("HAProxy", Path::new("haproxy"), &folder.path().join("haproxy"), |command| {
        command.args(["-db", "-f", "haproxy.cfg"]).current_dir(&folder);
    })?;
    wait::until_true("HAProxy to listen", || {
        haproxy.check().map(|()| TcpStream::connect(("127.0.0.1", port)).is_ok())
    })?;

    let publish_through = |host: &str| {
        let process =
            Process::start("sidecar", &programs::built("overlay-daemon")?, &folder.path().join(host), |command| {
                command.args(["sidecar", "--listen", "127.0.0.1:0", "--credentials", "."]).current_dir(&folder);
                command.arg(format!("--connect={host}:{port}"));
            })?;
        let sidecar = Sidecar::of(process)?;
        let mut response =
            sidecar.send("POST", "/topics/news", "x", &[("authorization", &format!("Bearer {token}"))])?;
        anyhow::Ok((response.status(), response.body_mut().read_to_string()?))
    };
    let (status, answer) = publish_through("localhost")?;
    ensure!(status == 200, "{answer}");
    // An address is sent as no name.
    let (status, answer) = publish_through("127.0.0.1")?;
    ensure!(status == 503 && answer.contains("PROXY protocol"), "{answer}");
    Ok(())
}

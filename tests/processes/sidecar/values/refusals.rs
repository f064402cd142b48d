//! A wrong request is told its cause in a few lines, and a doubtful one gets a warning.

use super::*;

#[test]
fn a_refusal_names_its_cause_and_does_not_repeat_the_request() -> Result<()> {
    let app = Application::start("")?;
    let long = "k".repeat(20_000);
    for (method, path, body, status, cause) in [
        ("POST", "/values".to_owned(), json!(json!({ &long: 1 }).to_string()).to_string(), 400, "encoded twice"),
        ("POST", "/values".to_owned(), json!({ &long: 1 }).to_string(), 400, "1 to 255 bytes"),
        ("POST", "/values".to_owned(), String::new(), 400, "empty"),
        ("PUT", format!("/values/{long}"), String::new(), 400, "1 to 255 bytes"),
        ("PUT", format!("/values/flags/a?{long}"), String::new(), 400, "no parameter"),
        ("PUT", format!("/values/flags/a?ttl={long}"), String::new(), 400, "such as 60s"),
        ("GET", format!("/values?key={long}"), String::new(), 400, "must be a key"),
        ("GET", format!("/values?{long}"), String::new(), 400, "no parameter"),
        ("POST", format!("/topics/{long}"), String::new(), 400, "1 to 255 bytes"),
        ("GET", format!("/topics/{long}"), String::new(), 405, "use POST"),
        ("GET", format!("/messages?topic={long}"), String::new(), 400, "the topic"),
        ("GET", format!("/messages?since={long}"), String::new(), 400, "since="),
        ("GET", format!("/messages?{long}"), String::new(), 400, "no parameter"),
        ("PUT", format!("/objects?ttl={long}"), String::new(), 400, "1s to 30d"),
        ("PUT", format!("/objects?{long}"), String::new(), 400, "no parameter"),
        ("GET", format!("/{long}"), String::new(), 404, "there is no"),
        ("GET", "/values/flags/".to_owned(), String::new(), 404, "?key=flags/*"),
    ] {
        let (code, text) = app.answer(method, &path.replace(&long, &long[..2_000]), &body)?;
        ensure!(code == status && text.contains(cause) && text.len() < 500, "{method} {path:.50}: {code} {text:.600}");
    }
    let mut packed = app.send("POST", "/values", b"\x1f\x8b\x08\x00", &[("content-encoding", "gzip")])?;
    ensure!(packed.status() == 415 && packed.body_mut().read_to_string()?.contains("Content-Encoding"));
    let refused = app.command(&format!("value get {long}"))?;
    ensure!(refused.status.code() == Some(2) && refused.stderr.len() < 500, "{} bytes", refused.stderr.len());
    Ok(())
}

#[test]
fn a_refused_duration_names_only_limits_that_hold() -> Result<()> {
    let app = Application::start("maxLifetime: 720h")?;
    for (method, path, detail) in [
        ("GET", "/messages?topic=other&since=366d", "since=366d must be from 1ms to 365d"),
        ("PUT", "/values/flags/a?ttl=10", "ttl=10 must be a number with a unit, such as 60s or 7d"),
        ("PUT", "/values/flags/a?ttl=400d", "exceed neither the mesh's values.maxLifetime nor 365d"),
        ("PUT", "/values/flags/a?ttl=90d", "values.maxLifetime is 30d"),
    ] {
        app.expect(method, path, "", (400, detail))?;
    }
    Ok(())
}

#[test]
fn a_doubtful_request_is_served_with_a_warning() -> Result<()> {
    let app = Application::start("")?;
    let twice = r#"{"flags/a": 1, "flags/b": 1, "flags/\u0061": 2}"#;
    let written: Value = app.send("POST", "/values", twice.as_bytes(), &[])?.body_mut().read_json()?;
    let warning = written["warnings"][0].as_str().unwrap_or_default();
    ensure!(written["set"] == 2 && warning.contains("\"flags/a\" is given more than once"), "{written}");
    app.expect("GET", "/values/flags/a", "", (200, "2"))?;
    ensure!(app.answer("POST", "/values", r#"{"flags/b": 1}"#)? == (200, r#"{"set":1}"#.to_owned()));
    app.expect("POST", "/topics/news?ttl=1h", "hello", (200, "were ignored"))?;
    app.expect("GET", "/values?key=flags/", "", (200, "such as flags/*"))?;
    for (method, path, status, warning) in [
        ("GET", "/values/flags/a?revision=7", 200, Some("were ignored")),
        ("HEAD", "/values/flags/a?revision=7", 200, Some("were ignored")),
        ("GET", "/values/flags/a?_=17", 200, None),
        ("PUT", "/values/flags/a?ttl=1h", 200, None),
        ("GET", &format!("/objects/b3:{}?download", "0".repeat(64)), 403, Some("were ignored")),
        ("GET", "/values?key=flags/&watch", 200, Some("such as flags/*")),
        ("GET", "/values?key=flags/*&watch", 200, None),
        ("GET", "/values/flags/none", 404, None),
        ("DELETE", "/values/flags/", 204, Some("such as flags/*")),
    ] {
        let response = app.send(method, path, b"", &[])?;
        let text = header(&response, "overlay-warning");
        let is_expected = warning.map_or(text.is_empty(), |warning| text.contains(warning));
        ensure!(response.status() == status && is_expected, "{method} {path}: {response:?}");
    }
    for (tag, wait, warning) in [("\"a\"", "wait=1s", "whole seconds"), ("a", "wait=1", "with its quotes")] {
        let response = app.send("GET", "/values/flags/a", b"", &[("if-none-match", tag), ("prefer", wait)])?;
        ensure!(header(&response, "overlay-warning").contains(warning), "{response:?}");
    }
    Ok(())
}

#[test]
fn a_list_takes_the_most_and_longest_keys_and_says_why_a_prefix_is_unknown() -> Result<()> {
    let app = Application::start("maxLifetime: 10s")?;
    let keys: Vec<String> = (0..64).map(|number| format!("key=flags/{number:0249}")).collect();
    // This URL is too long for the buffer of the other requests' client.
    let address = app.url.trim_start_matches("http://").parse()?;
    let token = std::fs::read_to_string(&app.token_file)?;
    let list = http::get_with(address, &format!("/values?{}", keys.join("&")), token.trim())?;
    ensure!(list.status == 200 && list.body.contains(r#""values":[]"#), "{}", list.body);
    for path in ["/values/revoked/1", "/values?key=revoked/*"] {
        app.expect("GET", path, "", (503, "the source is new"))?;
    }
    app.expect("POST", "/values?complete=revoked/*", "{}", (200, ""))?;
    wait::until_true("the fill to reach its lifetime", || {
        Ok(app.answer("GET", "/values/revoked/1", "")?.1.contains("has reached values.maxLifetime"))
    })
}

#[test]
fn a_403_names_the_topic_or_key_and_the_client() -> Result<()> {
    let app = Application::start("")?;
    for (method, path, text) in [
        ("POST", "/topics/prices", "Topic: prices. Client: spiffe://"),
        ("GET", "/messages?topic=other&topic=prices", "Topic: prices. Client: "),
        ("GET", "/values/prices", "Key: prices. Client: "),
        ("PUT", "/values/prices", "Key: prices. Client: "),
        ("GET", "/values?key=flags/*&key=prices/*&watch", "Key: prices/*. Client: "),
        ("DELETE", "/values?prefix=prices/*", "Key: prices/*. Client: "),
    ] {
        app.expect(method, path, "", (403, text))?;
    }
    Ok(())
}

#[test]
fn a_message_that_is_posted_to_messages_gets_a_hint() -> Result<()> {
    let app = Application::start("")?;
    app.expect("POST", "/messages", r#"{"topic": "news"}"#, (400, "POST /topics/TOPIC"))?;
    app.expect("POST", "/messages?topic=news", "hello", (400, "POST /topics/TOPIC"))
}

#[test]
fn a_message_with_invalid_json_is_accepted_with_a_warning() -> Result<()> {
    const WARNING: &str = "not valid JSON";
    let app = Application::start("")?;
    for (content_type, body, warns) in [
        ("application/json", "{a:1}", true),
        ("application/ld+JSON;charset=utf-8", "{}{}", true),
        ("application/json", "\u{feff}[1]", false),
        ("application/x-ndjson", "{}\n{}", false),
        ("text/plain", "{a:1}", false),
    ] {
        let headers = [("content-type", content_type)];
        let mut published = app.send("POST", "/topics/news", body.as_bytes(), &headers)?;
        let answer = published.body_mut().read_to_string()?;
        ensure!(published.status() == 200 && answer.contains(WARNING) == warns, "{content_type}: {answer}");
        let output = app.command(&format!("pub news {body} --content-type {content_type}"))?;
        let has_warned = String::from_utf8_lossy(&output.stderr).contains(WARNING);
        ensure!(output.status.success() && has_warned == warns, "{output:?}");
    }
    let compressed = [("content-type", "application/json"), ("content-encoding", "gzip")];
    let answer: Value = app.send("POST", "/topics/news", b"\x1f\x8b", &compressed)?.body_mut().read_json()?;
    ensure!(answer["id"].is_string() && answer["warnings"].is_null(), "{answer}");
    Ok(())
}

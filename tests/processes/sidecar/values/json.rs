//! A flag reaches its readers as JSON, and what is declared as JSON is JSON.

use ureq::SendBody;

use super::*;

const JSON: &str = "application/json";
const CURL: &str = "application/x-www-form-urlencoded";

#[test]
fn a_flag_without_a_type_is_json() -> Result<()> {
    let app = Application::start("")?;
    for (named, content, stored, warns) in [
        (None, "false", JSON, false),
        (Some(CURL), "false\n", JSON, false),
        (Some(CURL), "False", CURL, true),
        (Some(CURL), "1.10", CURL, false),
        (Some("application/octet-stream"), "false", "application/octet-stream", false),
    ] {
        let headers = Vec::from_iter(named.map(|named| ("content-type", named)));
        let set = app.send("PUT", "/values/flags/a", content.as_bytes(), &headers)?;
        ensure!(header(&set, "overlay-warning").contains("take it for true") == warns, "{content}: {set:?}");
        let mut got = app.send("GET", "/values/flags/a", b"", &[])?;
        ensure!(header(&got, "content-type") == stored, "{named:?} {content}: {got:?}");
        ensure!(got.body_mut().read_to_string()? == content);
    }
    let lines = [json!({"key": "flags/b", "data": "false"}), json!({"key": "flags/c", "data": "False"})];
    let lines = format!("{}\n{}", lines[0], lines[1]);
    let mut filled = app.send("POST", "/values", lines.as_bytes(), &[("content-type", "application/x-ndjson")])?;
    let answer = filled.body_mut().read_to_string()?;
    ensure!(answer.contains(r#"["\"flags/c\": it looks like a flag"#), "{answer}");
    app.expect("GET", "/values?key=flags/b", "", (200, r#""data":false"#))
}

#[test]
fn a_value_that_is_not_the_declared_json_is_refused_at_any_size() -> Result<()> {
    let app = Application::start("")?;
    let token = format!("Bearer {}", std::fs::read_to_string(&app.token_file)?.trim());
    let large = json!({"items": vec!["tea"; 400_000]}).to_string();
    for (content_type, content, is_accepted) in [
        (JSON, "\u{feff}[1]", true),
        ("application/x-ndjson", "{}\n{}", true),
        (JSON, &large, true),
        (JSON, "False", false),
        (JSON, "", false),
        ("application/ld+JSON;charset=utf-8", "{}{}", false),
        (JSON, &large[..100_000], false),
        (JSON, &large[..large.len() - 1], false),
    ] {
        app.expect("PUT", "/values/flags/a", "before", (200, ""))?;
        let with_length = app.send("PUT", "/values/flags/a", content.as_bytes(), &[("content-type", content_type)])?;
        let request = agent().put(format!("{}/values/flags/a", app.url)).header("authorization", &token);
        let chunked = request.content_type(content_type).send(SendBody::from_reader(&mut content.as_bytes()))?;
        for mut response in [with_length, chunked] {
            let answer = response.body_mut().read_to_string()?;
            let is_refused = response.status() == 400 && answer.contains("not valid JSON");
            ensure!(if is_accepted { response.status() == 200 } else { is_refused }, "{content:.20}: {answer}");
        }
        let stored = if is_accepted { content } else { "before" };
        ensure!(app.answer("GET", "/values/flags/a", "")? == (200, stored.to_owned()), "{content:.20}");

        let arguments = format!("value set flags/b -f - --content-type {content_type}");
        let (code, text) = app.pipe(&arguments, content.as_bytes())?;
        ensure!((code == Some(0)) == is_accepted && text.contains("not valid JSON") != is_accepted, "{text}");
    }
    Ok(())
}

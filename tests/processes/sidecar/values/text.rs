//! Text reaches a client as it was meant, whatever its charset.

use super::*;

#[test]
fn text_arrives_as_data_in_a_stream_that_names_its_charset() -> Result<()> {
    let app = Application::start("")?;
    for (content_type, content, data, base64) in [
        ("text/plain", "Åland ✅".as_bytes(), json!("Åland ✅"), None),
        ("text/plain; charset=us-ascii", b"on", json!("on"), Some("b24=")),
        ("text/plain; charset=ISO-8859-1", b"gr\xfc\xdfe", json!("grüße"), Some("Z3L832U=")),
        ("text/plain; charset=utf-16", b"\xff\xfea\0", json!("a"), Some("//5hAA==")),
        ("application/json", b"\xef\xbb\xbf[1]", json!([1]), Some("77u/WzFd")),
        ("image/png", b"on", Value::Null, Some("b24=")),
    ] {
        app.send("PUT", "/values/flags/a", content, &[("content-type", content_type)])?;
        let event = app.watch("key=flags/a&watch")?()?;
        ensure!(event["data"] == data && event["data_base64"].as_str() == base64, "{event}");
    }
    for path in ["/values?key=flags/a&watch", "/messages?topic=other"] {
        for accept in ["text/event-stream", "application/x-ndjson"] {
            let response = app.send("GET", path, b"", &[("accept", accept)])?;
            ensure!(header(&response, "content-type") == format!("{accept}; charset=utf-8"), "{response:?}");
        }
    }
    Ok(())
}

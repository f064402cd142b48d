use overlay_protocol::values::{Entry, Kind};

use super::*;
use crate::value_json::Encoder;

/// Each member as its key, content type and content.
fn read(bytes: &[u8], layout: Layout) -> Result<Vec<(String, String, Vec<u8>)>, String> {
    let input = Input::decode(bytes.to_vec(), layout).map_err(|error| error.to_string())?;
    let mut members = Vec::new();
    for member in input.members() {
        let Member { key, content_type, content, .. } = member?;
        let content = match content {
            Content::Bytes(bytes) => bytes.into_owned(),
            Content::Object(name) | Content::ListedObject(name) => name.to_string().into_bytes(),
            Content::Unknown => b"unknown".to_vec(),
        };
        members.push((key.to_string(), content_type.into_owned(), content));
    }
    Ok(members)
}

fn member(key: &str, content_type: &str, content: &[u8]) -> (String, String, Vec<u8>) {
    (key.to_owned(), content_type.to_owned(), content.to_vec())
}

#[test]
fn an_object_is_read_however_it_was_saved() {
    let text = "\r\n{\t\"ä\\u00e4\" : {\"}\": [1, \",\"]} ,\r\n\"b\":-1.50,\"c\":null}\r\n";
    let marked = format!("\u{feff}{text}");
    let expected = [("ää", r#"{"}": [1, ","]}"#), ("b", "-1.50"), ("c", "null")];
    let expected = expected.map(|(key, json)| member(key, "application/json", json.as_bytes()));
    let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for bytes in [text.into(), marked.into_bytes(), little, big] {
        assert_eq!(read(&bytes, Layout::Object).unwrap(), expected, "{bytes:?}");
    }
    assert_eq!(read(b" { } ", Layout::Object).unwrap(), []);
    assert_eq!(read(b"{}\n", Layout::Lines).unwrap(), []);
}

#[test]
fn the_lines_of_a_list_give_its_values_again() {
    for (content_type, content) in [
        ("", &b"text"[..]),
        ("", b"\xff"),
        ("", b""),
        ("application/json", b"null"),
        ("application/json", b"\"text\""),
        ("application/json", b"\xef\xbb\xbf{}"),
        ("application/json", b"no JSON"),
        ("text/plain", b"true"),
        ("text/plain; charset=ISO-8859-1", b"gr\xfc\xdfe"),
        ("image/png", b"\x89PNG"),
        ("no media type", b"a"),
    ] {
        let entry = Entry::new(Kind::Bytes, "a", content_type, content, Some(1_000)).unwrap();
        let mut line = Vec::new();
        Encoder::default().value(&entry, true, &mut line);
        assert_eq!(read(&line, Layout::Lines).unwrap(), [member("a", content_type, content)]);
    }
}

#[test]
fn lines_need_only_a_key_and_its_content() {
    let name = format!("b3:{}", "1".repeat(64));
    let text = format!("{{\"key\":\"a\",\"data\":[1]}}\r\n\r\n{{\"key\":\"b\",\"object\":\"{name}\",\"size\":7}}");
    let expected = [member("a", "application/json", b"[1]"), member("b", "", name.as_bytes())];
    assert_eq!(read(text.as_bytes(), Layout::Lines).unwrap(), expected);
}

#[test]
fn a_refusal_is_short_and_names_its_cause() {
    let long = "k".repeat(100_000);
    let objects = [
        (b" \n".to_vec(), "empty"),
        (b"\x1f\x8b\x08\x00".to_vec(), "line 1: not valid UTF-8"),
        (b"\xff\xfe\0\0{\0\0\0}\0\0\0".to_vec(), "UTF-32"),
        (b"{\0}\0".to_vec(), "UTF-16 without a byte order mark"),
        (b"\xff\xfe{\0\x00\xd8".to_vec(), "UTF-16"),
        (b"{\n\"a\": \"gr\xfc\xdfe\"}".to_vec(), "line 2: not valid UTF-8"),
        (b"{\"a\": 1,\n}".to_vec(), "line 2"),
        (b"{\"a\": 1".to_vec(), "EOF"),
        (b"[1]".to_vec(), "an array"),
        (b"{\"a\": 1}\n{\"b\": 1}".to_vec(), "--lines"),
        (br#"{"\ud800": 1}"#.to_vec(), "surrogate"),
        (format!("\"{long}\"").into(), "encoded twice"),
        (format!("{{\"{long}\": 1}}").into(), "1 to 255 bytes"),
    ];
    let lines = [
        (String::new(), "empty"),
        (format!("\n\"{long}\""), "line 2"),
        (format!("{{\"{long}\": 1}}"), "unknown field"),
        (r#"{"key": "a"}"#.to_owned(), "one of data"),
        (r#"{"key": "a", "data": 1, "object": "b"}"#.to_owned(), "one of data"),
        (r#"{"key": "a", "object": "b"}"#.to_owned(), "b3:"),
        (r#"{"key": "a", "data": 1, "expires": "1h"}"#.to_owned(), "a time such as"),
        (r#"{"key": "a", "data_base64": "!"}"#.to_owned(), "not base64"),
        (r#"{"key": "a", "data": 1, "content_type": "text/plain"}"#.to_owned(), "a string"),
        (r#"{"key": "a", "data": "a", "content_type": "text"}"#.to_owned(), "media type"),
        (r#"{"key": "a", "data": "ä", "content_type": "text/plain; charset=latin1"}"#.to_owned(), "charset"),
    ];
    let objects = objects.map(|(bytes, cause)| (read(&bytes, Layout::Object), cause));
    let lines = lines.map(|(text, cause)| (read(text.as_bytes(), Layout::Lines), cause));
    for (result, cause) in objects.into_iter().chain(lines) {
        let error = result.expect_err(cause);
        assert!(error.contains(cause) && error.len() < 400, "{cause}: {error:.500}");
    }
}

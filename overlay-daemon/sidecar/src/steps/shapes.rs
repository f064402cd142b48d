//! Draws the inputs that take most memory for their size. The loads of the tier `memory` use this file too.

use fastrand::Rng;

const EVENT: &str = r#""specversion":"1.0","id":"1","source":"/shop","type":"export""#;
/// The media type of shared calls.
pub(crate) const CALLS: &str = "application/vnd.rustyonions.overlay.calls";
pub(crate) const PACK: &str = "application/vnd.rustyonions.overlay.pack+json";
/// A request has at most 64 KiB of calls, and 256 of them.
const CALLS_BYTES: usize = 64_000;
const MAX_CALLS: usize = 256;

/// What makes an input expensive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Nested,
    TinyMembers,
    Escapes,
    LongNames,
}

impl Shape {
    pub(crate) const ALL: [Self; 4] = [Self::Nested, Self::TinyMembers, Self::Escapes, Self::LongNames];

    /// Bodies of at most about `bytes`, which have this shape in each place of their media type.
    pub(crate) fn bodies(self, media_type: &str, bytes: usize, rng: &mut Rng) -> Vec<Vec<u8>> {
        let texts = match media_type {
            "application/cloudevents+json" => self.events(bytes, rng),
            "application/x-ndjson" => self.lines(bytes, rng),
            "application/x-www-form-urlencoded" => vec![self.query("topic", bytes, rng), self.url_text(bytes, rng)],
            CALLS => self.calls(bytes.min(CALLS_BYTES), rng),
            PACK => self.packs(bytes, rng),
            json if json.ends_with("json") => return self.saved_json(bytes, rng),
            _ => return self.texts(bytes),
        };
        texts.into_iter().map(String::into_bytes).collect()
    }

    /// A query with the parameter `name`.
    pub(crate) fn query(self, name: &str, bytes: usize, rng: &mut Rng) -> String {
        match self {
            Self::TinyMembers => list(bytes, "&", |number| format!("{name}={number:x}")),
            _ => format!("{name}={}", self.url_text(bytes, rng)),
        }
    }

    /// A text that may stand in a URL.
    pub(crate) fn url_text(self, bytes: usize, rng: &mut Rng) -> String {
        match self {
            Self::Nested => repeat("a/", bytes),
            Self::TinyMembers => repeat("1s.", bytes),
            Self::Escapes => repeat(choose(&["%01", "%22", "%ff", "%C2%85"], rng), bytes),
            Self::LongNames => repeat("a", bytes),
        }
    }

    /// Values of a header.
    pub(crate) fn header_values(self, bytes: usize) -> Vec<String> {
        let lists: &[(&str, &str)] = match self {
            Self::Nested => &[("", "(")],
            Self::TinyMembers => &[("", "a,"), ("", ";"), ("text/plain", ";a=b"), ("bytes=", "0-0,")],
            Self::Escapes => &[("", "\"\\"), ("", "%01"), ("", "\u{85}")],
            Self::LongNames => &[("", "a")],
        };
        lists.iter().map(|(start, part)| format!("{start}{}", repeat(part, bytes))).collect()
    }

    fn texts(self, bytes: usize) -> Vec<Vec<u8>> {
        let parts: &[&[u8]] = match self {
            Self::Nested => &[b"["],
            Self::TinyMembers => &[b"a\n"],
            // In other charsets, the last two are a character of three bytes, and one at which line readers split.
            Self::Escapes => &[b"\x01", b"\"", "\u{85}".as_bytes(), b"\x80", b"\x85"],
            Self::LongNames => &[b"a"],
        };
        parts.iter().map(|part| part.repeat(bytes / part.len())).collect()
    }

    /// JSON values. The first is an object.
    fn values(self, bytes: usize, rng: &mut Rng) -> Vec<String> {
        match self {
            Self::Nested => {
                let depth = rng.usize(2..60);
                let row = format!("{}1{}", r#"{"":"#.repeat(depth), "}".repeat(depth));
                let rows = format!(r#"{{"rows":[{}]}}"#, list(bytes, ",", |_| row.clone()));
                vec![rows, format!("{}{}", repeat("[", bytes / 2), repeat("]", bytes / 2)), repeat("[", bytes)]
            }
            Self::TinyMembers => {
                let members = list(bytes, ",", |number| format!(r#""{number:x}":1"#));
                vec![format!("{{{members}}}"), format!("[{}]", list(bytes, ",", |_| "1".to_owned()))]
            }
            Self::Escapes => {
                let string = |part| format!("\"{}\"", repeat(part, bytes));
                let name = string(choose(&["\\u0001", "\\\"", "\u{85}", "\x7f"], rng));
                // The last two are base64 of control characters, once with escapes of its own.
                let strings = ["\\u0001", "\\n", "\u{85}", "\u{2028}", "\x7f", "hYWF", "AQE\\/"].map(string);
                [format!("{{{name}:1}}")].into_iter().chain(strings).collect()
            }
            Self::LongNames => {
                let string = format!("\"{}\"", repeat(choose(&["a", ";"], rng), bytes));
                let with_one_escape = format!("\"{}\\n\"", repeat("a", bytes));
                vec![format!("{{{string}:1}}"), string, with_one_escape, repeat("1", bytes)]
            }
        }
    }

    /// Objects that begin with `start`, and have a value of this shape under one of the `names`, or its members.
    fn objects(self, start: &str, names: &[&str], bytes: usize, rng: &mut Rng) -> Vec<String> {
        let values = self.values(bytes, rng);
        let mut objects = vec![format!("{{{start},{}", &values[0][1..])];
        for name in names {
            objects.extend(values.iter().map(|value| format!(r#"{{{start},"{name}":{value}}}"#)));
        }
        objects
    }

    fn events(self, bytes: usize, rng: &mut Rng) -> Vec<String> {
        let mut events = self.objects(EVENT, &["rows", "data", "datacontenttype"], bytes, rng);
        for content_type in ["text/plain", "text/plain; charset=iso-8859-2", "image/png"] {
            let start = format!(r#"{EVENT},"datacontenttype":"{content_type}""#);
            events.extend(self.objects(&start, &["data", "data_base64"], bytes, rng));
        }
        events
    }

    fn lines(self, bytes: usize, rng: &mut Rng) -> Vec<String> {
        let mut lines = self.objects(r#""key":"k""#, &["data", "data_base64", "object"], bytes, rng);
        lines.extend(self.objects(r#""key":"k","data":"a""#, &["content_type", "version"], bytes, rng));
        for value in self.values(bytes, rng) {
            lines.push(format!(r#"{{"data":1,"key":{value}}}"#));
            lines.push(format!("{{\"key\":\"k\",\"data\":1}}\n{value}"));
        }
        if self == Self::TinyMembers {
            lines.push(list(bytes, "\n", |number| format!(r#"{{"key":"{number:x}","data":1}}"#)));
        }
        lines
    }

    /// Packs with an event of this shape, or with as many events as possible.
    fn packs(self, bytes: usize, rng: &mut Rng) -> Vec<String> {
        let mut packs: Vec<_> = self.values(bytes, rng).iter().map(|event| format!("[1,{event}]")).collect();
        if self == Self::TinyMembers {
            packs.push(format!("[{}1]", repeat("1,", bytes)));
        }
        packs
    }

    /// Shared calls that have this shape in their line, path, headers or body. The tiny ones are as many as possible.
    fn calls(self, bytes: usize, rng: &mut Rng) -> Vec<String> {
        let mut bodies = Vec::new();
        let lines = self.objects(r#""method":"GET","path":"/values/k""#, &["headers", "length"], bytes - 128, rng);
        bodies.extend(lines.into_iter().map(|line| line + "\n"));
        bodies.push(call("GET", &format!("/values/{}", self.url_text(bytes - 128, rng)), "", ""));
        for value in self.header_values(bytes / 4) {
            let headers = format!(r#""overlay-sender":{}"#, serde_json::to_string(&value).unwrap_or_default());
            bodies.push(call("POST", "/topics/shared", &headers, ""));
        }
        for body in self.values(bytes - 256, rng) {
            let headers = r#""content-type":"application/json""#;
            bodies.push(call("POST", "/topics/shared", headers, &body));
            bodies.push(call("PUT", "/values/k/new", headers, &body));
        }
        if self == Self::TinyMembers {
            let headers = list(16 * 7, ",", |number| format!(r#""{number:x}":"""#));
            let targets = [
                ("GET", "/values/k/text"),
                ("GET", "/values/k/large"),
                ("PUT", "/values/k/new"),
                ("POST", "/topics/shared"),
            ];
            for (method, path) in targets {
                bodies.push(call(method, path, &headers, "").repeat(MAX_CALLS));
            }
        }
        bodies
    }

    /// JSON as programs save it: also with a byte order mark, or in UTF-16.
    fn saved_json(self, bytes: usize, rng: &mut Rng) -> Vec<Vec<u8>> {
        let mut bodies = Vec::new();
        for value in self.values(bytes, rng) {
            bodies.push(format!(r#"{{"k":{value}}}"#).into());
            bodies.push(format!("\u{feff}{value}").into());
            bodies.push(value.into());
        }
        let marked = format!("\u{feff}{}", self.values(bytes / 2, rng)[0]);
        bodies.push(marked.encode_utf16().flat_map(u16::to_le_bytes).collect());
        bodies
    }
}

/// The frame of a shared call. `headers` are the members of an object.
pub(crate) fn call(method: &str, path: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!("{{\"method\":\"{method}\",\"path\":\"{path}\",\"headers\":{{{headers}}},\"length\":{length}}}\n{body}")
}

fn choose<'a>(parts: &[&'a str], rng: &mut Rng) -> &'a str {
    parts[rng.usize(..parts.len())]
}

fn repeat(part: &str, bytes: usize) -> String {
    part.repeat(bytes / part.len())
}

/// As many numbered items as fit into `bytes`, and at least one.
fn list(bytes: usize, separator: &str, item: impl Fn(usize) -> String) -> String {
    let mut text = item(0);
    for next in (1..).map(item) {
        if text.len() + separator.len() + next.len() > bytes {
            break;
        }
        text.extend([separator, &next]);
    }
    text
}

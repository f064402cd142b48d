//! Makes requests for each operation in the sidecar's OpenAPI document, so that a new route is loaded too.

use std::fs;

use anyhow::{Context, Result};
use bytes::Bytes;
use fastrand::Rng;
use overlay_tests::programs::repository;
use serde_json::Value;

use super::shapes::{CALLS, Shape, call};

const DOCUMENT: &str = "overlay-daemon/sidecar/src/openapi.json";
/// A head has at most 64 KiB.
const HEAD_BYTES: usize = 60_000;
/// What stands for `*/*`: the media types that the sidecar looks into.
const ANY_MEDIA_TYPE: [&str; 3] = ["application/cloudevents+json", "text/plain", "text/plain; charset=iso-8859-2"];
/// Each client replaces this by its number.
pub(super) const NUMBER: &str = "NUMBER";

/// Valid values of parameters, by their place and name. Each required parameter needs one.
pub(super) type Examples = Vec<(&'static str, &'static str, String)>;

/// A request without its token.
#[derive(Clone)]
pub(super) struct Request {
    /// The request line and headers, each with its line break.
    pub(super) head: String,
    pub(super) body: Bytes,
}

#[derive(Clone)]
struct Parameter {
    /// `path`, `query` or `header`.
    place: String,
    name: String,
    is_required: bool,
    examples: Vec<String>,
}

pub(super) struct Operation {
    method: String,
    path: String,
    parameters: Vec<Parameter>,
    media_types: Vec<String>,
}

pub(super) fn all(examples: &Examples) -> Result<Vec<Operation>> {
    let document: Value = serde_json::from_slice(&fs::read(repository().join(DOCUMENT))?)?;
    let resolve = |value| resolve(&document, value);
    let mut operations = Vec::new();
    for (path, item) in document["paths"].as_object().context("no paths")? {
        for (method, operation) in item.as_object().into_iter().flatten().filter(|(name, _)| *name != "parameters") {
            let declared = [item, operation].into_iter().filter_map(|owner| owner["parameters"].as_array()).flatten();
            let parameters = declared.map(|declared| Parameter::new(resolve(declared), examples));
            let content = resolve(&operation["requestBody"])["content"].as_object();
            let media_types = content.into_iter().flatten().flat_map(|(name, _)| match name.as_str() {
                "*/*" => ANY_MEDIA_TYPE.map(str::to_owned).to_vec(),
                _ => vec![name.clone()],
            });
            operations.push(Operation {
                method: method.to_uppercase(),
                path: path.clone(),
                parameters: parameters.collect::<Result<_>>()?,
                media_types: media_types.collect(),
            });
        }
    }
    Ok(operations)
}

fn resolve<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    value["$ref"].as_str().and_then(|target| document.pointer(target.strip_prefix('#')?)).unwrap_or(value)
}

impl Parameter {
    fn new(declared: &Value, examples: &Examples) -> Result<Self> {
        let place = declared["in"].as_str().context("a parameter without a place")?.to_owned();
        let name = declared["name"].as_str().context("a parameter without a name")?.to_owned();
        let own = examples.iter().filter(|example| example.0 == place && example.1 == name);
        let examples: Vec<String> = own.map(|(_, _, value)| value.clone()).collect();
        let is_required = declared["required"] == true;
        anyhow::ensure!(!is_required || !examples.is_empty(), "the loads need an example of {name} in the {place}");
        Ok(Self { place, name, is_required, examples })
    }

    /// A valid value as it stands in a request.
    fn write(&self, example: &str) -> String {
        if self.place == "query" { format!("{}={example}", self.name) } else { example.to_owned() }
    }

    fn shaped(&self, shape: Shape, rng: &mut Rng) -> Vec<String> {
        match self.place.as_str() {
            "query" => vec![shape.query(&self.name, HEAD_BYTES, rng)],
            "header" => shape.header_values(HEAD_BYTES),
            _ => vec![shape.url_text(HEAD_BYTES, rng)],
        }
    }
}

impl Operation {
    pub(super) fn name(&self) -> String {
        format!("{} {}", self.method, self.path)
    }

    pub(super) fn has_body(&self) -> bool {
        !self.media_types.is_empty()
    }

    /// Small and valid requests, with each example of each parameter.
    pub(super) fn plain(&self) -> Vec<Request> {
        let mut requests = vec![self.small_request(None)];
        for parameter in &self.parameters {
            for example in parameter.examples.iter().skip(usize::from(parameter.is_required)) {
                requests.push(self.small_request(Some((parameter, &parameter.write(example)))));
            }
        }
        requests
    }

    /// Requests that have `shape` in a body of `body_bytes`, or in one parameter.
    pub(super) fn shaped(&self, shape: Shape, body_bytes: usize, rng: &mut Rng) -> Vec<Request> {
        let mut requests = Vec::new();
        for media_type in &self.media_types {
            for body in shape.bodies(media_type, body_bytes, rng) {
                requests.push(self.request(None, Some(media_type), body.into()));
            }
        }
        let accept =
            Parameter { place: "header".to_owned(), name: "Accept".to_owned(), is_required: false, examples: vec![] };
        for parameter in self.parameters.iter().chain([&accept]) {
            for text in parameter.shaped(shape, rng) {
                requests.push(self.small_request(Some((parameter, &text))));
            }
        }
        requests
    }

    fn small_request(&self, chosen: Option<(&Parameter, &str)>) -> Request {
        let media_type = self.media_types.first().map(String::as_str);
        let body = match media_type {
            None => String::new(),
            Some("application/x-www-form-urlencoded") => "topic=news".to_owned(),
            Some(CALLS) => {
                let calls = [("GET", "/values/flag"), ("PUT", "/values/k/new"), ("POST", "/topics/shared")];
                calls.map(|(method, path)| call(method, path, "", "")).concat()
            }
            Some(_) => r#"{"k/new":1}"#.to_owned(),
        };
        self.request(chosen, media_type, body.into())
    }

    /// A request with the `chosen` parameter, and with the first example of each other one that is required.
    fn request(&self, chosen: Option<(&Parameter, &str)>, media_type: Option<&str>, body: Bytes) -> Request {
        let is_chosen = |parameter: &Parameter| chosen.is_some_and(|(chosen, _)| chosen.name == parameter.name);
        let required = self.parameters.iter().filter(|parameter| parameter.is_required && !is_chosen(parameter));
        let required = required.map(|parameter| (parameter, parameter.write(&parameter.examples[0])));
        let mut path = self.path.clone();
        let mut query = String::new();
        let mut headers = format!("Host: sidecar\r\nContent-Length: {}\r\n", body.len());
        for (parameter, text) in required.chain(chosen.map(|(parameter, text)| (parameter, text.to_owned()))) {
            match parameter.place.as_str() {
                "path" => path = path.replace(&format!("{{{}}}", parameter.name), &text),
                "query" => query.extend([if query.is_empty() { "?" } else { "&" }, &text]),
                _ => headers.extend([&parameter.name, ": ", &text, "\r\n"]),
            }
        }
        if let Some(media_type) = media_type {
            headers.extend(["Content-Type: ", media_type, "\r\n"]);
        }
        Request { head: format!("{} {path}{query} HTTP/1.1\r\n{headers}", self.method), body }
    }
}

//! Makes text from programs, pods and specs safe to store in the API server.
//!
//! Such text can contain any character. For example, the status quotes the reason why a program has refused its files.
//!
//! The API server parses the body of a server-side apply as YAML, which forbids some characters that JSON allows.
//! [`apply_body`] escapes those characters, so that data keeps its meaning. [`clean`] replaces them in messages,
//! because people and tools read a status or an event as YAML too.

use overlay_api::resource::{OverlayNodeStatus, Warning};
use serde_json::Value;
use serde_json::value::RawValue;

/// Whether YAML forbids the character or takes it for a line break, or a terminal would obey it, as it obeys ESC.
fn is_unprintable(character: char) -> bool {
    match character {
        // These two are allowed although they are control characters. JSON already writes them as `\t` and `\n`.
        '\t' | '\n' => false,
        // Line separators, controls of the text direction, the byte order mark, and two noncharacters.
        '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => true,
        _ => character.is_control(),
    }
}

/// Replaces each unprintable character of a message with U+FFFD, the replacement character. Events use this too.
pub(crate) fn clean(message: &str) -> String {
    message.replace(is_unprintable, "\u{fffd}")
}

/// Cleans every message of a status, before the status is written.
///
/// Only text for people is listed here. Names and keys are data, so they stay as they are, and `apply_body` escapes
/// them.
pub(crate) fn clean_messages(status: &mut OverlayNodeStatus) {
    let mut messages: Vec<&mut String> = status.warnings.iter_mut().collect();
    messages.extend(status.warning_details.iter_mut().flat_map(texts_of));
    messages.extend(status.conditions.iter_mut().map(|condition| &mut condition.message));
    for finding in &mut status.findings {
        messages.push(&mut finding.problem);
        messages.extend(&mut finding.remedy);
    }
    for config_map in &mut status.config_maps {
        messages.extend(&mut config_map.message);
        messages.extend(config_map.rollout.as_mut().and_then(|rollout| rollout.message.as_mut()));
    }
    for file in &mut status.files {
        messages.extend(&mut file.message);
        messages.extend(&mut file.warnings);
        messages.extend(file.warning_details.iter_mut().flat_map(texts_of));
        messages.extend(file.behind.iter_mut().map(|pod| &mut pod.reason));
        let failures = file.last_change.iter_mut().flat_map(|change| &mut change.failures);
        messages.extend(failures.map(|failure| &mut failure.message));
    }
    for message in messages {
        *message = clean(message);
    }
}

fn texts_of(warning: &mut Warning) -> impl Iterator<Item = &mut String> {
    [&mut warning.problem].into_iter().chain(&mut warning.remedy)
}

/// Serialises `object` for a server-side apply, as JSON that keeps its meaning when it is parsed as YAML.
///
/// Each unprintable character becomes `\uXXXX`, which both formats understand. The result is a `RawValue`, so that the
/// client sends these escapes unchanged.
///
/// # Errors
/// None in practice: the escapes keep the JSON valid.
pub(crate) fn apply_body(object: &Value) -> Result<Box<RawValue>, serde_json::Error> {
    let json = object.to_string();
    let mut escaped = String::with_capacity(json.len());
    // Compact JSON has such characters only inside strings, where an escape is valid. All fit into four hex digits.
    for character in json.chars() {
        if is_unprintable(character) {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    RawValue::from_string(escaped)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refusal_is_cleaned_wherever_the_status_quotes_it() {
        let quoting = |text: &str| -> OverlayNodeStatus {
            let time = "2026-01-01T00:00:00Z";
            let failure = json!({ "application": "a", "refused": true, "message": text });
            let rollout = json!({ "state": "RolledBack", "settings": {}, "message": text });
            let details = json!([{ "kind": "DoubtfulSpec", "problem": text, "remedy": text }]);
            let status = json!({
                "warnings": [text], "warningDetails": details,
                "findings": [{ "kind": "LinksMissing", "problem": text, "remedy": text }],
                "conditions": [{ "type": "Ready", "status": "True", "reason": "A", "lastTransitionTime": time, "message": text }],
                "configMaps": [{ "name": "a", "target": "a\u{ffff}", "state": "Failed", "message": text, "rollout": rollout }],
                "files": [{
                    "key": "a\u{ffff}", "state": "Refused", "pods": 1, "applied": 0, "refused": 1, "message": text,
                    "warnings": [text], "warningDetails": details, "behind": [{ "pod": "a", "reason": text }],
                    "lastChange": { "content": "", "time": time, "failures": [failure] },
                }],
            });
            serde_json::from_value(status).unwrap()
        };
        let mut status = quoting("é\u{ffff}\u{9b}\u{202e}");
        clean_messages(&mut status);
        assert_eq!(status, quoting("é\u{fffd}\u{fffd}\u{fffd}"));
    }
}

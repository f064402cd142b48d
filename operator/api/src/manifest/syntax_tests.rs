//! Reading and writing, without the schema. `tests/api_server/control_plane/manifests.rs` compares both with kubectl.

use serde_json::{Value, json};

use super::document::Reader;
use super::{parse, to_yaml};

const MESH: &str = "apiVersion: overlay.rustyonions.io/v1alpha1\nkind: OverlayNode\nmetadata: {name: m}\nspec: {}\n";

/// The objects, and all errors and warnings.
fn read(bytes: impl AsRef<[u8]>) -> (Vec<Value>, Vec<String>) {
    let mut reader = Reader::default();
    let mut objects = Vec::new();
    let mut messages = Vec::new();
    for document in reader.objects(bytes.as_ref(), "f") {
        match document {
            Ok(object) => objects.push(object.value),
            Err(error) => messages.push(format!("error: {error}")),
        }
    }
    messages.extend(reader.warnings().iter().map(|warning| format!("warning: {warning}")));
    (objects, messages)
}

#[test]
fn large_and_repetitive_files_are_read() {
    let comments = format!("a:\n{}  - b\n", "  # c\n".repeat(5_000));
    assert_eq!(read(comments), (vec![json!({ "a": ["b"] })], vec![]));
    let aliases = format!("a: &a {{b: c}}\nd:\n{}", "- <<: *a\n".repeat(20_000));
    assert_eq!(read(aliases).0[0]["d"], json!(vec![json!({ "b": "c" }); 20_000]));
    assert_eq!(read("a: b\n---\n".repeat(2_000)).0.len(), 2_000);
}

#[test]
fn json_objects_may_follow_each_other() {
    let (objects, messages) = read("{\"a\": 1.0}{\n\t\"a\": \"\\ud83d\\ude00\"\n}\n---\nnull\n---\na: [\n");
    assert_eq!(objects, [json!({ "a": 1 }), json!({ "a": "😀" })]);
    assert_eq!(messages, ["error: f, document 4, line 7: invalid YAML: unclosed bracket '['"]);
}

#[test]
fn files_from_windows_are_read() {
    let text = "\u{feff}a: |\r\n  é\r\n\u{feff}---\r\n\u{feff}b: c\r\n";
    let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
    for bytes in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        assert_eq!(read(bytes), (vec![json!({ "a": "é\n" }), json!({ "b": "c" })], vec![]));
    }
}

#[test]
fn invalid_text_is_refused() {
    let error = "error: f, line 2: not valid UTF-8: save the file as UTF-8".to_owned();
    assert_eq!(read(b"a: 1\nb: caf\xe9\n"), (vec![], vec![error]));
    assert_eq!(read(b"\xff\xfea\0:\0 \0\x00\xd8").1, ["error: f, line 1: not valid UTF-16LE: save the file as UTF-8"]);
}

#[test]
fn what_kubectl_reads_with_a_loss_gets_a_warning() {
    let table: [(&[u8], Value, &str); 4] = [
        (b"a: 1\na: 2\n", json!([{ "a": 2 }]), "f, document 1, line 2: the key a is used twice"),
        (
            b"# c\ra: 1\r---\rb: 2\r",
            json!([{ "a": 1 }, { "b": 2 }]),
            "f, line 1: the line ends with a carriage return (CR)",
        ),
        (b"a: 1\xc2\xa0\n", json!([{ "a": "1\u{a0}" }]), "f, document 1, line 1: a no-break space (U+00A0)"),
        (b"a:\n  b:\xc2\xa0c\n", json!([{ "a": "b:\u{a0}c" }]), "f, document 1, line 2: a no-break space (U+00A0)"),
    ];
    for (bytes, want, warning) in table {
        let (objects, messages) = read(bytes);
        assert_eq!(json!(objects), want);
        assert!(matches!(&messages[..], [only] if only.starts_with(&format!("warning: {warning}"))), "{messages:?}");
    }
    assert_eq!(read("a: 10\u{a0}km # \u{a0}\nb: '\u{a0}'\n").1, [""; 0]);
}

#[test]
fn errors_name_their_cause_in_plain_words() {
    let level = |n: usize| format!("a{n}: &a{n} [{}]\n", vec![format!("*a{}", n - 1); 9].join(","));
    let bomb = format!("a0: &a0 x\n{}", (1..12).map(level).collect::<String>());
    let chain = format!("a0: &a0 x\n{}", (1..300).map(|n| format!("a{n}: &a{n} [*a{}]\n", n - 1)).collect::<String>());
    for (text, want) in [
        ("a:\n\u{a0}\u{a0}b: c\n", "line 2: a no-break space (U+00A0)"),
        ("a: b\nc:\u{a0}d\ne: f\n", "line 2: a no-break space (U+00A0)"),
        ("a:\n  - b\n  -\u{a0}c\n", "line 3: a no-break space (U+00A0)"),
        ("a: b\n\u{200b}c: d\n", "line 2: an invisible character (U+200B)"),
        ("a\0:\0 \0b\0\n\0", "UTF-16 without a byte order mark"),
        ("a: {{ name }}\n", "render the template"),
        ("a: .inf\n", "use quotes"),
        ("a: &a [*a]\n", "inside the value of its own anchor"),
        ("a: b\n--- {c: d}\n", "line 2: another document begins"),
        (&bomb, "the aliases (*name) stand for more than 64 MiB"),
        (&chain, "nested more than 250 levels"),
        (&"[".repeat(10_000), "nested more than 250 levels"),
    ] {
        let messages = read(text).1;
        assert!(
            matches!(&messages[..], [only] if only.starts_with("error") && only.contains(want)),
            "{want}: {messages:?}"
        );
    }
}

#[test]
fn the_items_of_a_list_are_manifests() {
    let item = |text: &str| format!("- {}\n", text.trim_end().replace('\n', "\n  "));
    let list = |second: &str| format!("apiVersion: v1\nkind: List\nitems:\n{}{}", item(MESH), item(second));
    assert_eq!(parse(&list(&MESH.replace("name: m", "name: o")), "f").unwrap().len(), 2);
    let errors = parse(&list(&MESH.replace("{}", "{replicas: -1}")), "f").unwrap_err();
    assert_eq!((errors[0].line, errors[0].field.as_str()), (Some(11), "spec.replicas"));
}

#[test]
fn ordinary_manifests_are_written_without_quotes() {
    let text = "args:\n- --key\n- /etc/key\ndata:\n  empty: {}\n  script: |\n    a\n\n    \tb\nlist:\n- memory: 32Mi\n  port: \"80\"\n";
    assert_eq!(to_yaml(&read(format!("{text}---\n{text}")).0).unwrap(), format!("{text}---\n{text}"));
}

#[test]
fn a_text_that_begins_with_a_tab_is_no_block() {
    assert_eq!(to_yaml([&json!({ "a": ["\n\tb\n"] })]).unwrap(), "a:\n- \"\\n\\tb\\n\"\n");
}

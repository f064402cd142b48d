//! Runs every target on its corpus.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};

use super::TARGETS;

/// Maximum size of a corpus, which every test run processes.
const MAX_BYTES: usize = 128 * 1024;
const MAX_INPUTS: usize = 300;

/// The inputs of a target by their names. `tests/tools/corpus` describes the file.
fn read_corpus(target: &str) -> BTreeMap<String, Vec<u8>> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("corpus/{target}.txt"));
    let mut inputs = BTreeMap::new();
    for line in fs::read_to_string(file).unwrap().lines() {
        let (name, encoded) = line.split_once(' ').unwrap_or((line, ""));
        let bytes = BASE64_STANDARD.decode(encoded).unwrap_or_else(|error| panic!("{target}: {name}: {error}"));
        assert!(inputs.insert(name.to_owned(), bytes).is_none(), "{target}: two inputs have the name {name}");
    }
    inputs
}

/// G-1: inputs that covered new code or once failed.
#[test]
fn every_corpus_passes() {
    for (name, target) in TARGETS {
        let inputs = read_corpus(name);
        let bytes: usize = inputs.values().map(Vec::len).sum();
        let count = inputs.len();
        assert!((1..=MAX_INPUTS).contains(&count) && bytes <= MAX_BYTES, "{name}: {count} inputs of {bytes} bytes");
        for (input_name, input) in inputs {
            println!("{name}: {input_name}"); // after a panic, the last one is the cause
            target(&input);
        }
    }
}

#[test]
fn every_target_has_a_corpus_and_a_fuzzer() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let in_folder = |folder: &str| -> BTreeSet<String> {
        let entries = fs::read_dir(root.join(folder)).unwrap();
        entries.map(|entry| entry.unwrap().path().file_stem().unwrap().to_str().unwrap().to_owned()).collect()
    };
    let names = TARGETS.map(|(name, _)| name.to_owned()).into();
    assert_eq!((in_folder("corpus"), in_folder("targets")), (names, TARGETS.map(|(name, _)| name.to_owned()).into()));
}

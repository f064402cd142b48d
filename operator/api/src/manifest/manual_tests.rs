//! Validates the YAML blocks of every page in the repository.

use std::fs;
use std::path::{Path, PathBuf};

use super::parse;

const HEAD: &str = "apiVersion: overlay.rustyonions.io/v1alpha1\nkind: OverlayNode\nmetadata: {name: mesh}\n";
/// The folders that have pages. The top level is not searched, because it also has the output of builds.
const FOLDERS: [&str; 5] = [".github", "charts", "deploy", "operator", "overlay-daemon"];

fn pages_below(folder: &Path) -> Vec<PathBuf> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let entry = entry.unwrap();
        let path = entry.path();
        if entry.file_type().unwrap().is_dir() {
            pages.extend(pages_below(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
    pages
}

/// The OverlayNode that a block shows, as a whole or by its `spec`.
fn overlay_node(block: &str) -> Option<String> {
    if block.starts_with("spec:") {
        return Some(format!("{HEAD}{block}"));
    }
    block.contains("\nkind: OverlayNode\n").then(|| block.to_owned())
}

/// Any other block must say what it is, so that no part of an OverlayNode escapes the validation.
fn check_other_yaml(block: &str, page: &str) {
    let is_explained = block.starts_with("apiVersion:") || block.starts_with("# ");
    assert!(is_explained, "{page}: begin this block with `spec:`, or with a comment that names its file:\n{block}");
    for document in block.split("\n---\n") {
        let parsed = serde_saphyr::from_str::<serde_json::Value>(document);
        assert!(parsed.is_ok(), "{page}: {parsed:?}\n{document}");
    }
}

#[test]
fn the_examples_in_the_manual_are_valid() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut pages = vec![repository.join("README.md")];
    for folder in FOLDERS {
        pages.extend(pages_below(&repository.join(folder)));
    }

    let mut validated = 0;
    for page in pages {
        let name = page.display().to_string();
        let text = fs::read_to_string(&page).unwrap();
        for rest in text.split("```yaml\n").skip(1) {
            let (block, _) = rest.split_once("```").unwrap();
            if let Some(manifest) = overlay_node(block) {
                assert_eq!(parse(&manifest, &name).unwrap().len(), 1, "{name}:\n{block}");
                validated += 1;
            } else {
                check_other_yaml(block, &name);
            }
        }
    }
    assert!(validated >= 30, "only {validated} manifests were found");
}

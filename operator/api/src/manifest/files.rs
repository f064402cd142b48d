//! Finds and reads manifest files, as `kubectl apply -f` does.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use overlay_process::stderr::print_line;

use super::document::{Manifest, Object, Reader};
use super::error::ManifestError;
use crate::build::names;
use crate::resource::KIND;

/// Size of all files together. The size of one object is left to the API server: a document can be a list of many.
const MAX_BYTES: u64 = 128 << 20;
/// Files in one directory.
const MAX_FILES: usize = 100_000;
/// The path that stands for standard input.
const STANDARD_INPUT: &str = "-";

/// The content of a manifest file, and its name in errors.
#[derive(Debug, PartialEq, Eq)]
struct Source {
    name: String,
    bytes: Vec<u8>,
}

/// What some manifest files contain.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The OverlayNodes.
    pub manifests: Vec<Manifest>,
    /// The ConfigMaps, which are not validated. Even their `apiVersion` and `kind` may be mistyped.
    pub config_maps: Vec<Object>,
}

/// Reads and validates the manifests in `inputs`: files, directories, or `-` for standard input.
///
/// Of a directory it reads the `.yaml`, `.yml` and `.json` files, in the order of their names, but no
/// subdirectories. It passes over objects such as Deployments, unless there are no others. Prints warnings to standard error.
///
/// # Errors
/// Returns all errors of all manifests. If a file cannot be read, returns the errors of reading only.
pub fn load(inputs: &[PathBuf]) -> Result<Loaded, Vec<ManifestError>> {
    let sources = read_all(inputs, io::stdin().lock())?;
    let mut manifests = Vec::new();
    let mut errors = Vec::new();
    let mut names = BTreeMap::new();
    let mut reader = Reader::default();
    for source in &sources {
        match reader.manifests(&source.bytes, &source.name) {
            Ok(parsed) => {
                for manifest in parsed {
                    match check_unique(&mut names, &manifest, &source.name) {
                        Ok(()) => manifests.push(manifest),
                        Err(error) => errors.push(error),
                    }
                }
            }
            Err(more) => errors.extend(more),
        }
    }
    print_warnings(&reader);
    if manifests.is_empty() && errors.is_empty() {
        errors.extend(reader.take_passed_over());
    }
    if errors.is_empty() { Ok(Loaded { manifests, config_maps: reader.take_config_maps() }) } else { Err(errors) }
}

/// What changes whenever a manifest file does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp(u64);

/// The stamp of `inputs`. None if one is missing, or can be read only once, as a pipe can.
#[must_use]
pub fn stamp(inputs: &[PathBuf]) -> Option<Stamp> {
    let mut hasher = DefaultHasher::new();
    for input in inputs {
        if input.as_os_str() == STANDARD_INPUT {
            return None;
        }
        for path in list_files(input).ok()? {
            let file = fs::metadata(&path).ok().filter(fs::Metadata::is_file)?;
            (path, file.ino(), file.len(), file.ctime(), file.ctime_nsec()).hash(&mut hasher);
        }
    }
    Some(Stamp(hasher.finish()))
}

/// Reads the objects of any kind in `inputs`, as [`load`] does, without validating them.
///
/// # Errors
/// All files that cannot be read, or else all documents that cannot be parsed.
pub fn load_objects(inputs: &[PathBuf]) -> Result<Vec<Object>, Vec<ManifestError>> {
    let sources = read_all(inputs, io::stdin().lock())?;
    let mut reader = Reader::default();
    let mut errors = Vec::new();
    let documents = sources.iter().flat_map(|source| reader.objects(&source.bytes, &source.name));
    let objects = documents.filter_map(|document| document.map_err(|error| errors.push(error)).ok()).collect();
    print_warnings(&reader);
    if errors.is_empty() { Ok(objects) } else { Err(errors) }
}

fn print_warnings(reader: &Reader) {
    reader.warnings().iter().for_each(|warning| print_line(format_args!("warning: {warning}")));
}

/// Rejects a second OverlayNode with the same namespace and name. `names` maps those seen to their file.
fn check_unique(
    names: &mut BTreeMap<(String, String), String>,
    manifest: &Manifest,
    source: &str,
) -> Result<(), ManifestError> {
    let namespace = names::namespace(&manifest.node);
    let name = names::name(&manifest.node);
    if let Some(first) = names.get(&(namespace.to_owned(), name.to_owned())) {
        return Err(ManifestError {
            source: source.to_owned(),
            document: manifest.document,
            line: Some(manifest.line),
            field: "metadata.name".to_owned(),
            message: format!("{KIND} {namespace}/{name} is defined twice, first in {first}: remove or rename one"),
        });
    }
    names.insert((namespace.to_owned(), name.to_owned()), source.to_owned());
    Ok(())
}

fn read_all(inputs: &[PathBuf], mut standard_input: impl Read) -> Result<Vec<Source>, Vec<ManifestError>> {
    let mut sources = Vec::new();
    let mut errors = Vec::new();
    let mut add = |source: Result<Source, ManifestError>| match source {
        Ok(source) => sources.push(source),
        Err(error) => errors.push(error),
    };
    let mut standard_input_read = false;
    let mut left = MAX_BYTES;
    for input in inputs {
        if input.as_os_str() == STANDARD_INPUT {
            add(match standard_input_read {
                true => Err(ManifestError::file(STANDARD_INPUT, "standard input can be given only once")),
                false => read("standard input".to_owned(), &mut standard_input, &mut left),
            });
            standard_input_read = true;
            continue;
        }
        match list_files(input) {
            Ok(files) => files.iter().for_each(|file| add(read_file(file, &mut left))),
            Err(error) => add(Err(error)),
        }
    }
    if errors.is_empty() { Ok(sources) } else { Err(errors) }
}

/// The file itself, or the manifests in a directory.
fn list_files(input: &Path) -> Result<Vec<PathBuf>, ManifestError> {
    let name = input.display().to_string();
    let unreadable = |error| cannot_read(&name, &error);
    if !fs::metadata(input).map_err(unreadable)?.is_dir() {
        return Ok(vec![input.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(input).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        let has_extension = path.extension().is_some_and(|e| ["yaml", "yml", "json"].iter().any(|known| e == *known));
        if has_extension && path.is_file() {
            files.push(path);
        }
        if files.len() > MAX_FILES {
            return Err(ManifestError::file(
                &name,
                format!("the directory has more than {MAX_FILES} manifests: pass fewer at a time"),
            ));
        }
    }
    if files.is_empty() {
        return Err(ManifestError::file(&name, "the directory has no .yaml, .yml or .json file"));
    }
    files.sort();
    Ok(files)
}

fn read_file(path: &Path, left: &mut u64) -> Result<Source, ManifestError> {
    let name = path.display().to_string();
    let mut file = File::open(path).map_err(|error| cannot_read(&name, &error))?;
    read(name, &mut file, left)
}

/// Reads at most `left` bytes, and subtracts them.
fn read(name: String, from: &mut impl Read, left: &mut u64) -> Result<Source, ManifestError> {
    let mut bytes = Vec::new();
    from.take(*left + 1).read_to_end(&mut bytes).map_err(|error| cannot_read(&name, &error))?;
    let fits = bytes.len() as u64 <= *left;
    *left = left.saturating_sub(bytes.len() as u64);
    if !fits {
        let message = format!("the manifests are larger than {} MiB in all: pass fewer at a time", MAX_BYTES >> 20);
        return Err(ManifestError::file(&name, message));
    }
    Ok(Source { name, bytes })
}

fn cannot_read(name: &str, error: &io::Error) -> ManifestError {
    match error.kind() {
        io::ErrorKind::NotFound => ManifestError::file(name, "no such file or directory"),
        _ => ManifestError::file(name, format!("cannot be read: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(directory: &Path, name: &str, text: &[u8]) {
        fs::write(directory.join(name), text).unwrap();
    }

    fn texts(inputs: &[PathBuf], input: &str) -> Result<Vec<String>, Vec<String>> {
        let sources = read_all(inputs, input.as_bytes());
        let sources = sources.map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>())?;
        Ok(sources.into_iter().map(|source| String::from_utf8(source.bytes).unwrap()).collect())
    }

    #[test]
    fn files_directories_and_standard_input_are_read_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path();
        for name in ["b.yaml", "a.yml", "c.json", "notes.txt"] {
            write(at, name, name.as_bytes());
        }
        fs::create_dir(at.join("d.yaml")).unwrap();
        let want = |all: &[&str]| Ok(all.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>());
        assert_eq!(texts(&[at.to_owned()], ""), want(&["a.yml", "b.yaml", "c.json"]), "without subdirectories");
        assert_eq!(texts(&[at.join("notes.txt")], ""), want(&["notes.txt"]), "a file with any extension");
        assert_eq!(texts(&["-".into(), at.join("b.yaml")], "piped"), want(&["piped", "b.yaml"]));
    }

    #[test]
    fn unreadable_files_are_errors_with_a_reason() {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path();
        File::create(at.join("large.yaml")).unwrap().set_len(MAX_BYTES / 2 + 1).unwrap();
        fs::create_dir(at.join("empty")).unwrap();
        let table: [(&[&str], &[&str]); 4] = [
            (&["missing.yaml"], &["no such file or directory"]),
            (&["empty"], &["no .yaml, .yml or .json file"]),
            (&["large.yaml", "large.yaml"], &["larger than 128 MiB in all"]),
            (&["missing.yaml", "empty"], &["no such file", "no .yaml"]),
        ];
        for (inputs, want) in table {
            let inputs: Vec<_> = inputs.iter().map(|i| at.join(i)).collect();
            let errors = texts(&inputs, "").unwrap_err();
            assert_eq!(errors.len(), want.len(), "{inputs:?}: {errors:?}");
            for (error, part) in errors.iter().zip(want) {
                assert!(error.contains(part), "{error}");
            }
        }
        let twice = texts(&["-".into(), "-".into()], "x").unwrap_err();
        assert_eq!(twice, ["-: standard input can be given only once"]);
    }
}

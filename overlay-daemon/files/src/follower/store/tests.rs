use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime};

use overlay_client::Version;
use walkdir::WalkDir;

use super::*;
use crate::content::Revision;

fn options(path: &Path) -> FollowOptions {
    FollowOptions::new("conf".parse().unwrap(), path.to_owned())
}

fn open(options: &FollowOptions, kind: PathKind) -> io::Result<Store> {
    Store::open(options.clone(), kind, Listener::Command, Log::new(|_| ()))
}

fn install(store: &mut Store, name: &str, text: &str) -> io::Result<ObjectName> {
    let content = ObjectName::of(text.as_bytes());
    fs::write(store.begin_staging(0)?.join(name), text)?;
    store.finish_staging()?;
    store.carry_out(DiskAction::Install(Revision::new(Version::default(), content))).map(|()| content)
}

fn content(store: &Store) -> Option<ObjectName> {
    store.stored().in_place.map(|in_place| in_place.content)
}

/// The texts of all files that a walk through the folder finds.
fn texts(folder: &Path) -> Vec<String> {
    let files = WalkDir::new(folder).into_iter().flatten().filter(|entry| entry.file_type().is_file());
    files.map(|file| fs::read_to_string(file.path()).unwrap()).collect()
}

fn write_later(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::File::open(path).unwrap().set_modified(SystemTime::now() + Duration::from_secs(5)).unwrap();
}

#[test]
fn the_last_good_version_outlasts_unanswered_ones_and_a_restart_with_its_mode() {
    // A state on another volume makes the store copy what it would rename.
    let other_volume = tempfile::tempdir_in("/dev/shm").unwrap();
    for (kind, path) in [(PathKind::Folder, "live"), (PathKind::File, "live/a")] {
        for (keep_previous, state_dir) in [(None, None), (Some(true), None), (None, Some(other_volume.path().into()))] {
            let root = tempfile::tempdir().unwrap();
            let file = root.path().join("live/a");
            let options = FollowOptions { keep_previous, state_dir, ..options(&root.path().join(path)) };
            let mut store = open(&options, kind).unwrap();
            let good = install(&mut store, "a", "good").unwrap();
            store.carry_out(DiskAction::Confirm).unwrap();
            fs::set_permissions(&file, PermissionsExt::from_mode(0o640)).unwrap();
            let watched = fs::File::open(&file).unwrap();
            for text in ["1", "2", "3"] {
                install(&mut store, if kind == PathKind::Folder { "b" } else { "a" }, text).unwrap();
                let found = texts(&root.path().join("live"));
                assert!(if keep_previous.is_some() { found.len() <= 3 } else { found == [text] }, "{found:?}");
            }
            assert_eq!(watched.metadata().unwrap().nlink() > 0, keep_previous.is_some());
            assert!(open(&options, kind).is_err());
            drop(store);

            let mut store = open(&options, kind).unwrap();
            let unanswered = InPlace {
                content: ObjectName::of(b"3"),
                is_accepted: false,
                has_fallback: true,
                is_fallback: false,
                is_on_trial: false,
            };
            assert_eq!(store.stored().in_place, Some(unanswered));
            store.carry_out(DiskAction::RollBack).unwrap();
            assert_eq!(
                store.stored().in_place,
                Some(InPlace { content: good, has_fallback: false, is_fallback: true, ..unanswered })
            );
            assert_eq!(fs::read_to_string(&file).unwrap(), "good");
            assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o640);
        }
    }
}

#[test]
fn foreign_files_are_left_alone_and_a_damaged_version_does_not_count() {
    let root = tempfile::tempdir().unwrap();
    let live = root.path().join("live");
    let mut store = open(&options(&live), PathKind::Folder).unwrap();
    let first = install(&mut store, "a", "right").unwrap();
    fs::write(live.join("b"), "mine").unwrap();
    assert!(install(&mut store, "b", "2").unwrap_err().to_string().contains("is in the way"));
    assert_eq!(fs::read(live.join("b")).unwrap(), b"mine");

    write_later(&live.join("..data/cache.pyc"), "foreign");
    store.carry_out(DiskAction::Inspect(None)).unwrap();
    assert!(content(&store) == Some(first) && has_version(&live).unwrap());

    write_later(&live.join("a"), "wrong");
    store.carry_out(DiskAction::Inspect(None)).unwrap();
    assert_eq!(content(&store), None);
    drop(store);
    assert_eq!(content(&open(&options(&live), PathKind::Folder).unwrap()), None);
}

#[test]
fn the_programs_own_cache_holds_up_no_version_that_has_one_too() {
    let root = tempfile::tempdir().unwrap();
    let live = root.path().join("live");
    let mut store = open(&options(&live), PathKind::Folder).unwrap();
    install(&mut store, "a.py", "first").unwrap();
    fs::create_dir(live.join("__pycache__")).unwrap();

    let staging = store.begin_staging(0).unwrap();
    fs::create_dir(staging.join("__pycache__")).unwrap();
    fs::write(staging.join("__pycache__/a.pyc"), "compiled").unwrap();
    fs::write(staging.join("a.py"), "second").unwrap();
    store.finish_staging().unwrap();
    let second = ObjectName::of(b"second");
    store.carry_out(DiskAction::Install(Revision::new(Version::default(), second))).unwrap();
    store.carry_out(DiskAction::Inspect(None)).unwrap();
    assert!(content(&store) == Some(second) && has_version(&live).unwrap());
    assert_eq!(fs::read_to_string(live.join("a.py")).unwrap(), "second");
}

#[test]
fn the_edits_of_a_reload_outlast_a_restart_and_damage_does_not_take_the_way_back() {
    for (kind, path) in [(PathKind::Folder, "live"), (PathKind::File, "live/a")] {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("live/a");
        let options = options(&root.path().join(path));
        let mut store = open(&options, kind).unwrap();
        let good = install(&mut store, "a", "good").unwrap();
        write_later(&file, "edited");
        store.adopt_edits(|_| true);
        store.carry_out(DiskAction::Confirm).unwrap();
        drop(store);

        let mut store = open(&options, kind).unwrap();
        assert!(content(&store) == Some(good) && has_version(&options.path).unwrap());
        fs::write(&file, "?").unwrap();
        install(&mut store, "a", "bad").unwrap();
        store.carry_out(DiskAction::RollBack).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "edited");
    }
}

#[test]
fn a_candidate_for_a_check_leaves_the_view_and_stays_private() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("..overlay")).unwrap();
    let options = FollowOptions { check: Some("true".to_owned()), ..options(root.path()) };
    let mut store = open(&options, PathKind::Folder).unwrap();
    let staging = store.begin_staging(0).unwrap();
    store.finish_staging().unwrap();
    assert!(!staging.starts_with(root.path()));
    assert_eq!(fs::metadata(staging.join("..")).unwrap().mode() & 0o777, 0o700);
    store.carry_out(DiskAction::Tidy).unwrap();
    assert!(!staging.exists());
}

#[test]
fn a_record_of_a_later_format_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let options = options(&root.path().join("live"));
    drop(open(&options, PathKind::Folder).unwrap());
    fs::write(root.path().join("..live.overlay/record"), r#"{"format": 2, "good": []}"#).unwrap();
    assert!(open(&options, PathKind::Folder).is_err_and(|error| error.to_string().contains("needs a later version")));
}

#[test]
fn an_accepted_candidate_is_none_to_go_back_to_until_it_is_stable() {
    for is_promoted in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let options = options(&root.path().join("live"));
        let revision = |text: &str| Revision::new(Version::default(), ObjectName::of(text.as_bytes()));
        let switch_to = |revision: Revision| {
            let mut store = open(&options, PathKind::Folder).unwrap();
            fs::write(store.begin_staging(0).unwrap().join("file"), revision.content.0).unwrap();
            store.carry_out(DiskAction::Install(revision)).unwrap();
            store
        };
        switch_to(revision("stable")).carry_out(DiskAction::Confirm).unwrap();
        let mut store = switch_to(revision("tried").on_trial());
        store.carry_out(DiskAction::Confirm).unwrap();
        store.carry_out(DiskAction::Inspect(is_promoted.then(|| revision("tried")))).unwrap();
        drop(store);

        switch_to(revision("refused")).carry_out(DiskAction::RollBack).unwrap();
        let expected = revision(if is_promoted { "tried" } else { "stable" });
        assert_eq!(fs::read(options.path.join("file")).unwrap(), expected.content.0);
    }
}

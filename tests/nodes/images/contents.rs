//! What the images of a release, and the archives that are made from them, contain.

use std::fs;

use anyhow::{Context, Result, ensure};
use overlay_tests::programs::{self, repository};

use super::builder::{DAEMON, Images, OPERATOR, run};

pub(super) fn images_have_the_licences(images: &Images) -> Result<()> {
    let in_both = [
        ("doc/overlay/LICENSE-MIT", "Permission is hereby granted"),
        ("doc/libc6/copyright", "GNU C Library"),
        ("common-licenses/LGPL-2.1", "LESSER GENERAL PUBLIC LICENSE"),
        ("doc/overlay-daemon/LICENSES-RUST.html", "Rust Standard Library"),
        ("doc/overlay-daemon/LICENSES-CRATES.txt", "Tokio Contributors"),
    ];
    let check = |image: &str, file: &str, words: &str| {
        let path = images.files(image).join("usr/share").join(file);
        let text = fs::read_to_string(path).with_context(|| format!("{file} of {image}"))?;
        ensure!(text.contains(words), "{file} of {image} lacks {words:?}");
        Ok(())
    };
    for (file, words) in in_both {
        check(DAEMON, file, words)?;
        check(OPERATOR, file, words)?;
    }
    check(OPERATOR, "doc/overlay-operator/LICENSES-CRATES.txt", "kube-runtime")
}

pub(super) fn archives_have_the_licences(images: &Images) -> Result<()> {
    for program in [DAEMON, OPERATOR] {
        let folder = tempfile::tempdir()?;
        let mut package = programs::command(repository().join("deploy/package"));
        run(package.current_dir(&folder).args(["archive", ".", program, "any"]).arg(images.files(program)))?;
        let archive = format!("{program}-{}-linux-any.tar.gz", env!("CARGO_PKG_VERSION"));
        let files = [program, "LICENSE-APACHE", "LICENSE-MIT", "LICENSES-CRATES.txt", "LICENSES-RUST.html"];
        // tar fails if one of the named files is missing.
        run(programs::command("tar").current_dir(&folder).args(["--extract", "--file", &archive]).args(files))?;
    }
    Ok(())
}

pub(super) fn the_static_program_starts_in_an_empty_root(images: &Images) -> Result<()> {
    let root = images.files(DAEMON).join("static");
    run(programs::command("chroot").arg(root).args(["/overlay-daemon", "--version"])).map(drop)
}

//! The previous release restores today's backups, as after a rollback.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use overlay_tests::local_mesh::{Mesh, one_mesh};
use overlay_tests::{objects, profile, programs, wait};

#[test]
#[ignore = "builds the previous release: the tier `upgrades` runs it"]
fn the_previous_release_restores_a_backup_and_deletes_no_unknown_key() -> Result<()> {
    let previous = programs::previous()?.join("overlay-daemon");
    let today = programs::built("overlay-daemon")?;
    let folder = tempfile::tempdir()?;
    let run = |program: &Path, socket: &Path, words: &str| -> Result<(Option<i32>, String)> {
        let mut command = programs::command(program);
        command.arg("value").args(words.split(' ')).arg("--socket").arg(socket).current_dir(folder.path());
        let output = command.output()?;
        Ok((output.status.code(), String::from_utf8([output.stdout, output.stderr].concat())?))
    };
    let manifest = one_mesh("mesh", profile::primary(), "replicas: 1");
    let large = "x".repeat(100_000);
    fs::write(folder.path().join("large"), &large)?;

    let first = Mesh::start(&manifest)?;
    let socket = first.ready()?.remove(0).socket;
    for words in ["set flags/small 7", "set flags/large --file large", "backup flags/* -o whole.tar"] {
        wait::until_true(words, || Ok(run(&today, &socket, words)?.0 == Some(0)))?;
    }
    objects::write_file(&folder.path().join("lost"), 70_000)?;
    ensure!(run(&today, &socket, "set flags/lost --file lost")?.0 == Some(0));
    objects::lose_content(&socket, "flags/lost")?;
    wait::until_text("unknown keys: 1", || Ok(run(&today, &socket, "backup flags/* -o partial.tar")?.1))?;

    let second = Mesh::start(&manifest)?;
    let socket = second.ready()?.remove(0).socket;
    for (words, code, printed) in [
        ("set flags/lost mended", 0, ""),
        ("restore flags/* partial.tar", 1, "flags/lost is not restored"),
        ("get flags/lost", 0, "mended"),
        ("get flags/large", 0, &large),
        ("set flags/small 8", 0, ""),
        ("restore flags/* whole.tar", 0, "values restored: 2"),
        ("get flags/small", 0, "7"),
        ("get flags/lost", 3, ""),
    ] {
        let (actual, text) = run(&previous, &socket, words)?;
        ensure!(actual == Some(code) && text.contains(printed), "{words}: {actual:?}: {text}");
    }
    Ok(())
}

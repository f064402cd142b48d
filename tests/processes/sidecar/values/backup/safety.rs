//! Neither a backup nor a restore loses values without saying so.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::time::SystemTime;

use overlay_tests::objects;

use super::*;

impl Application {
    /// Runs a command, and checks its exit code and a part of what it prints.
    fn says(&self, arguments: &str, code: i32, part: &str) -> Result<()> {
        let (actual, text) = self.pipe(arguments, b"")?;
        ensure!(actual == Some(code) && text.contains(part), "{arguments}: {actual:?}: {text}");
        Ok(())
    }

    /// Restores `flags/*` from a file, and then from a pipe.
    fn restores_say(&self, file: &str, code: i32, part: &str) -> Result<()> {
        self.says(&format!("value restore flags/* {file}"), code, part)?;
        let mut command = self.prepare("value restore flags/* -")?;
        let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let _is_refused_early = child.stdin.take().context("no pipe")?.write_all(&self.read(file)?);
        let output = child.wait_with_output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code() == Some(code) && text.contains(part), "{file} from a pipe: {output:?}");
        Ok(())
    }

    fn shell(&self, script: &str) -> Result<String> {
        objects::output(programs::command("sh").args(["-ec", script]).current_dir(self.mesh.folder()))
    }

    fn read(&self, file: &str) -> Result<Vec<u8>> {
        Ok(fs::read(self.mesh.folder().join(file))?)
    }

    fn set_large(&self, key: &str, byte: u8, size: usize) -> Result<()> {
        let (code, text) = self.pipe(&format!("value set {key}"), &vec![byte; size])?;
        ensure!(code == Some(0), "{text}");
        Ok(())
    }

    /// Kills all daemons, and waits until the mesh is current with the one key `flags/new`.
    fn lose_data(&self) -> Result<()> {
        let processes = self.daemons.iter().map(|daemon| self.mesh.process_of(daemon)).collect::<Result<Vec<_>>>()?;
        for signal in [Signal::STOP, Signal::KILL] {
            for process in &processes {
                rustix::process::kill_process(*process, signal)?;
            }
        }
        for (daemon, process) in self.daemons.iter().zip(processes) {
            self.mesh.wait_for_successor(daemon, process)?;
        }
        wait::until_true("a write", || Ok(self.command("value set flags/new 1")?.status.success()))?;
        self.back_up_when_current("probe.tar")
    }

    fn back_up_when_current(&self, file: &str) -> Result<()> {
        let arguments = format!("value backup flags/* -o {file}");
        wait::until_true("a backup", || Ok(self.command(&arguments)?.status.success()))
    }
}

#[test]
fn a_regular_backup_keeps_the_only_copy_of_lost_values() -> Result<()> {
    let app = start()?;
    for key in ["a", "b", "deleted"] {
        app.says(&format!("value set flags/{key} 1"), 0, "")?;
    }
    app.back_up_when_current("flags.tar")?;
    let mode = fs::metadata(app.mesh.folder().join("flags.tar"))?.permissions().mode();
    ensure!(mode & 0o777 == 0o600, "others can read the backup: {mode:o}");
    // Without a data loss, a key is missing on purpose.
    app.says("value delete flags/deleted", 0, "")?;
    app.says("value backup flags/* -o flags.tar", 0, "values saved: 2")?;
    // As version 0.12 wrote it, with a value that has ended, and cut off.
    app.shell(
        r#"tar xf flags.tar && tar cf earlier.tar values.v1.ndjson && head -c 600 flags.tar > cut.tar
        echo '{"key": "flags/a", "data": 1, "expires": "2020-01-01T00:00:00Z"}' > values.v1.ndjson
        tar cf ended.tar values.v1.ndjson backup.json"#,
    )?;

    app.lose_data()?;
    // A copy has a new time, and only the archive itself says how old it is.
    File::open(app.mesh.folder().join("flags.tar"))?.set_modified(SystemTime::now())?;
    app.shell("gzip -k flags.tar && cat flags.tar flags.tar > appended.tar")?;
    for (file, remedy) in [
        ("flags.tar.gz", "move it away"),
        ("appended.tar", "move it away"),
        ("flags.tar", "value restore 'flags/*' flags.tar"),
        ("earlier.tar", "lack 2 of its values, such as flags/a"),
        ("cut.tar", "move it away"),
    ] {
        let before = app.read(file)?;
        app.says(&format!("value backup flags/* -o {file}"), 1, remedy)?;
        ensure!(app.read(file)? == before, "{file} has changed");
    }
    app.says("value backup flags/* -o ended.tar", 0, "values saved: 1")?;
    app.says("value restore flags/* flags.tar", 0, "values restored: 2")?;
    app.says("value backup flags/* -o flags.tar", 0, "values saved: 2")?;

    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let unread = app.prepare("value backup flags/*")?.stdout(writer).output()?;
    ensure!(unread.status.code() == Some(1), "a backup that nobody has read succeeds: {unread:?}");
    Ok(())
}

#[test]
fn a_restore_deletes_no_key_outside_the_saved_prefix() -> Result<()> {
    let app = start()?;
    app.says("value set flags/cart/new 1", 0, "")?;
    app.says("value set flags/search/new 2", 0, "")?;
    app.back_up_when_current("probe.tar")?;
    app.says("value backup flags/cart/* -o cart.tar", 0, "")?;
    app.restores_say("cart.tar", 1, "restore it as 'flags/cart/*'")?;
    app.says("value get flags/search/new", 0, "2")?;
    // The backup has all keys of a narrower prefix.
    app.says("value restore flags/cart/n* cart.tar", 0, "values restored: 1")
}

#[test]
fn a_changed_archive_is_restored_only_if_it_is_what_its_owner_means() -> Result<()> {
    let app = start()?;
    app.says("value set flags/rate 100", 0, "")?;
    app.set_large("flags/large", b'Z', 100_000)?;
    app.back_up_when_current("good.tar")?;
    app.shell(
        "sed s/MTAw/MTEw/ good.tar > value.tar && sed s/ZZZ/ZZX/ good.tar > object.tar
        cat good.tar good.tar > appended.tar && gzip -k good.tar
        mkdir files && tar xf good.tar -C files && tar cf dot.tar -C files .
        deep=$(printf %0120d 0) && cp -r files $deep && tar cf gnu.tar $deep && tar cf pax.tar --format=pax $deep
        tar cf reversed.tar -C files checksums.b3 backup.json values.v1.ndjson objects
        sed -i s/MTAw/MTEw/ files/values.v1.ndjson && tar cf edited.tar -C files .
        cp good.tar updated.tar && tar uf updated.tar -C files values.v1.ndjson
        tar cf meant.tar -C files --exclude checksums.b3 .",
    )?;
    app.says("value set flags/rate 7", 0, "")?;
    for (file, cause) in [
        ("value.tar", "does not match its checksum"),
        ("object.tar", "damaged: objects/b3-"),
        ("appended.tar", "twice"),
        ("updated.tar", "twice"),
        ("good.tar.gz", "gunzip"),
        ("edited.tar", "without checksums.b3"),
    ] {
        app.restores_say(file, 1, cause)?;
        app.says("value get flags/rate", 0, "7")?;
    }
    app.lose_data()?;
    app.shell("tar cf lacking.tar -C files values.v1.ndjson")?;
    app.restores_say("lacking.tar", 1, "the backup lacks objects/b3-")?;
    app.restores_say("object.tar", 1, "damaged: objects/b3-")?;
    for (file, rate) in
        [("reversed.tar", "100"), ("meant.tar", "110"), ("dot.tar", "100"), ("gnu.tar", "100"), ("pax.tar", "100")]
    {
        app.restores_say(file, 0, "values restored: 2")?;
        app.says("value get flags/rate", 0, rate)?;
        app.says("value get flags/large", 0, &"Z".repeat(100_000))?;
    }
    Ok(())
}

#[test]
fn a_file_that_cannot_fit_is_refused_before_any_upload() -> Result<()> {
    let sized = |objects: &str, values: &str| {
        let cache = format!("replicas: 3, cache: {{memory: {objects}, maxObjectSize: 1Mi}}");
        manifest(&format!("memory: {values}")).replace("replicas: 3", &cache)
    };
    let app = Application::of(&sized("8Mi", "2Mi"))?;
    for number in 0..7 {
        app.set_large(&format!("flags/large/{number}"), number, 1_000_000)?;
    }
    let small = (0..25).map(|number| (format!("flags/{number}"), json!("x".repeat(60_000))));
    ensure!(app.pipe("value fill", Value::from_iter(small).to_string().as_bytes())?.0 == Some(0));
    wait::until_text("values saved: 32", || Ok(app.pipe("value backup flags/* -o flags.tar", b"")?.1))?;

    // Each daemon has room for some of the contents, and the mesh for all of them only once.
    for (objects, values, cause) in [("4Mi", "2Mi", "no room for the large values"), ("8Mi", "1Mi", "values.memory")] {
        let smaller = Application::of(&sized(objects, values))?;
        fs::write(smaller.mesh.folder().join("flags.tar"), app.read("flags.tar")?)?;
        smaller.says("value restore flags/* flags.tar", 1, cause)?;
        for daemon in &smaller.daemons {
            let listed = objects::output(&mut objects::command(&daemon.socket, &["list"])?)?;
            ensure!(!listed.contains("b3:"), "{listed}");
        }
    }
    // The limit for one object is none for all of them.
    app.lose_data()?;
    app.says("value restore flags/* flags.tar", 0, "values restored: 32")
}

#[test]
fn a_backup_names_unknown_keys_and_a_restore_keeps_them_unknown() -> Result<()> {
    let app = start()?;
    app.says("value set flags/small 1", 0, "")?;
    app.set_large("flags/a", 1, 100_000)?;
    app.set_large("flags/b", 3, 100_000)?;
    app.set_large("flags/kept", 2, 100_000)?;
    app.back_up_when_current("before.tar")?;
    let before = app.read("before.tar")?;
    for key in ["flags/a", "flags/b"] {
        objects::lose_content(&app.daemons[0].socket, key)?;
        wait::until_true("an unknown key", || Ok(!app.command(&format!("value list {key}"))?.status.success()))?;
    }

    app.says("value backup flags/* -o before.tar", 1, "before.tar is kept")?;
    ensure!(app.read("before.tar")? == before, "the only copy of a content is gone");
    let (code, text) = app.pipe("value backup flags/* -o flags.tar", b"")?;
    let parts = ["flags/a is not saved", "flags/b is not saved", "Values saved: 2"];
    ensure!(code == Some(1) && parts.iter().all(|part| text.contains(part)), "{text}");

    app.lose_data()?;
    app.says("value restore flags/* flags.tar", 0, "flags/b is unknown")?;
    app.says("value backup flags/* -o flags.tar", 1, "Values saved: 2, unknown keys: 2")?;
    for (key, code) in [("a", 1), ("b", 1), ("small", 0), ("kept", 0), ("new", 3)] {
        app.says(&format!("value get flags/{key}"), code, "")?;
    }
    wait::until_true("a list that is unknown", || Ok(app.answer("GET", "/values?key=flags/*", "")?.0 == 503))?;
    app.says("value set flags/a 1", 0, "")?;
    app.says("value delete flags/b", 0, "")?;
    app.says("value backup flags/* -o flags.tar", 0, "values saved: 3")
}

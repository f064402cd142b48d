//! The help texts of all commands, and the hints after a wrong command.

use anyhow::{Result, ensure};
use overlay_tests::programs;

/// clap wraps each line by itself. So a paragraph with line breaks of its own leaves stray words in a narrow terminal,
/// and an example that is too long can't be pasted.
#[test]
fn every_help_text_suits_80_columns() -> Result<()> {
    let mut texts = help_texts("overlay-daemon", &[])?;
    texts.extend(help_texts("overlay-operator", &[])?);
    ensure!(texts.len() > 30, "only {} commands were found", texts.len());

    let mut faults = Vec::new();
    for paragraph in texts.iter().flat_map(|text| text.split("\n\n")) {
        let prose_lines = paragraph.lines().filter(|line| !line.starts_with(' ')).count();
        let is_example = paragraph.starts_with("Example");
        let is_wide = paragraph.lines().any(|line| line.chars().count() > 80);
        if prose_lines > 1 || (is_example && is_wide) {
            faults.push(paragraph);
        }
    }
    ensure!(faults.is_empty(), "these paragraphs wrap badly:\n\n{}", faults.join("\n\n"));
    Ok(())
}

#[test]
fn the_help_says_where_a_mesh_loses_its_data() -> Result<()> {
    for (command, place) in [
        ("trust rotate", "--leaked\n"),
        ("trust drop-old", "--leaked\n"),
        ("run", "--trust-domain <"),
        ("local", "Ctrl-C"),
    ] {
        let text = help_texts("overlay-operator", &command.split(' ').collect::<Vec<_>>())?.concat();
        let is_said =
            text.split("\n\n").any(|paragraph| paragraph.contains(place) && paragraph.contains("loses its data"));
        ensure!(is_said, "{text}");
    }
    Ok(())
}

#[test]
fn a_command_without_its_parent_gets_the_whole_command_as_a_hint() -> Result<()> {
    for (program, typed, hint) in [
        ("overlay-daemon", "set", "'value set'"),
        ("overlay-daemon", "follow", "'value follow'"),
        ("overlay-daemon", "statsu", "'status'"),
        ("overlay-operator", "create", "'token create'"),
    ] {
        let output = programs::command(programs::built(program)?).arg(typed).output()?;
        let error = String::from_utf8(output.stderr)?;
        ensure!(output.status.code() == Some(2) && error.contains(hint) && !error.contains("'get'"), "{error}");
    }
    Ok(())
}

#[test]
fn a_key_in_place_of_an_object_gets_the_command_for_values_as_a_hint() -> Result<()> {
    for (typed, hint) in [
        ("get flags/a", Some("get'")),
        ("list flags/*", Some("list'")),
        ("remove flags/a", Some("delete'")),
        ("get b3:12", None),
    ] {
        let output = programs::daemon()?.args(typed.split(' ')).output()?;
        let error = String::from_utf8(output.stderr)?;
        let suggested = error.split_once("'overlay-daemon value ").and_then(|(_, rest)| rest.lines().next());
        ensure!(output.status.code() == Some(2) && suggested == hint, "{error}");
    }
    Ok(())
}

#[test]
fn content_that_begins_like_the_option_for_help_is_an_error() -> Result<()> {
    for (typed, code) in [
        ("value set greeting -hello", 2),
        ("pub news -hello", 2),
        ("pub news -Verbose", 2),
        ("pub news -qh", 2),
        ("pub news -q -h", 0),
        ("pub news --help -hello", 0),
        ("pub -V", 0),
    ] {
        let output = programs::daemon()?.args(typed.split(' ')).output()?;
        let names_fix = String::from_utf8_lossy(&output.stderr).contains("use '-- -");
        ensure!(output.status.code() == Some(code) && names_fix == (code == 2), "{typed}: {output:?}");
    }
    Ok(())
}

#[test]
fn help_is_also_a_command() -> Result<()> {
    for (program, command) in
        [("overlay-daemon", &[][..]), ("overlay-daemon", &["value", "set"]), ("overlay-operator", &[])]
    {
        let by_command = programs::command(programs::built(program)?).arg("help").args(command).output()?;
        let by_option = programs::command(programs::built(program)?).args(command).arg("--help").output()?;
        ensure!(by_command == by_option, "{by_command:?}");
    }
    Ok(())
}

/// The help of a command and of all commands below it, before any line is wrapped.
fn help_texts(program: &str, command: &[&str]) -> Result<Vec<String>> {
    let output =
        programs::command(programs::built(program)?).args(command).arg("--help").env("COLUMNS", "10000").output()?;
    ensure!(output.status.success(), "{program} {command:?} has no help");
    let text = String::from_utf8(output.stdout)?;

    let list = text.split("\n\n").find_map(|paragraph| paragraph.strip_prefix("Commands:\n")).unwrap_or_default();
    let mut texts = Vec::new();
    for name in list.lines().filter_map(|line| line.split_whitespace().next()).filter(|name| *name != "help") {
        texts.extend(help_texts(program, &[command, &[name]].concat())?);
    }
    texts.push(text);
    Ok(texts)
}

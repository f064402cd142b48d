//! Keeps text from files, names and peers from controlling the user's terminal.

use std::borrow::Cow;
use std::ffi::OsString;
use std::{env, io, process};

use clap::Parser;
use clap::builder::Styles;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::excerpt::excerpt;

/// Writes control characters, and those that reorder text, in JSON's notation: `\u001b`. So JSON keeps its meaning.
/// Tabs and line ends stay.
#[must_use]
pub fn escape(text: &str) -> Cow<'_, str> {
    let mut escaped = String::new();
    let mut copied = 0;
    for (at, found) in text.char_indices().filter(|(_, found)| controls_terminal(*found)) {
        if !text[at..].starts_with("\r\n") {
            escaped += &text[copied..at];
            escaped += &format!("\\u{:04x}", u32::from(found));
            copied = at + found.len_utf8();
        }
    }
    if copied == 0 { text.into() } else { (escaped + &text[copied..]).into() }
}

fn controls_terminal(character: char) -> bool {
    match character {
        '\t' | '\n' => false,
        '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => true,
        _ => character.is_control(),
    }
}

/// Like [`Parser::parse`], but escapes the arguments and variables that clap quotes in errors and in the help.
#[must_use]
pub fn parse_arguments<P: Parser>() -> P {
    P::try_parse().unwrap_or_else(|error| {
        if let Some(error) = refuse_accidental_help(&error, env::args_os().skip(1)) {
            error.exit();
        }
        let error = suggest_nested_command(shorten(error), &P::command());
        let error = suggest_separator(error);
        // Without colours, every control character in the message is the user's.
        let plain = P::command().styles(Styles::plain()).try_get_matches().err();
        let plain = plain.map(|error| shorten(error).render().ansi().to_string()).unwrap_or_default();
        let Cow::Owned(escaped) = escape(&plain) else { error.exit() };
        let output: &mut dyn io::Write = if error.use_stderr() { &mut io::stderr() } else { &mut io::stdout() };
        let _closed = output.write_all(escaped.as_bytes()).and_then(|()| output.flush());
        process::exit(error.exit_code())
    })
}

/// clap reads `-hello` as `-h` and more options. It would print the help and succeed, although nothing was done.
fn refuse_accidental_help(error: &clap::Error, mut arguments: impl Iterator<Item = OsString>) -> Option<clap::Error> {
    let requests: &[&str] = match error.kind() {
        ErrorKind::DisplayHelp => &["-h", "--help"],
        ErrorKind::DisplayVersion => &["-V", "--version"],
        _ => return None,
    };
    let letter = requests.first()?.trim_start_matches('-');
    let is_cluster = |word: &str| word.starts_with('-') && !word.starts_with("--") && word.contains(letter);
    // clap stops at the first of these.
    let word = arguments.find_map(|word| {
        let word = word.to_string_lossy();
        (requests.contains(&&*word) || is_cluster(&word)).then(|| word.into_owned())
    })?;
    if requests.contains(&&*word) {
        return None;
    }
    let word = escape(&excerpt(&word)).into_owned();
    let message = format!("unexpected argument '{word}' found\n\n  tip: to pass it as a value, use '-- {word}'\n");
    Some(clap::Error::raw(ErrorKind::UnknownArgument, message))
}

/// clap would repeat a wrong argument whole.
fn shorten(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue) {
        let short = excerpt(value).into_owned();
        error.insert(ContextKind::InvalidValue, ContextValue::String(short));
    }
    error
}

/// clap suggests only commands of the same level, so it would answer `set` with `get` and not with `value set`.
fn suggest_nested_command(mut error: clap::Error, program: &clap::Command) -> clap::Error {
    let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand) else { return error };
    let parents = program.get_subcommands().filter(|parent| parent.find_subcommand(name).is_some());
    let commands: Vec<_> = parents.map(|parent| format!("{} {name}", parent.get_name())).collect();
    if !commands.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(commands));
    }
    error
}

/// For `local FILE pytest -q`, clap would advise `-- -q`, which runs a program named `-q`.
fn suggest_separator(mut error: clap::Error) -> clap::Error {
    let runs_command = error.get(ContextKind::Usage).is_some_and(|usage| usage.to_string().contains("-- <COMMAND>"));
    let is_typo = error.get(ContextKind::SuggestedArg).is_some();
    if runs_command && !is_typo && error.kind() == ErrorKind::UnknownArgument {
        let tip = "if it belongs to your command, write '--' before the name of that command";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_option_may_belong_to_the_users_command() {
        let plain = clap::Command::new("local").arg(clap::arg!([FILE]));
        let with_command = plain.clone().arg(clap::arg!([COMMAND]).last(true));
        for (program, tip) in [(plain, "use '-- -q'"), (with_command, "before the name of that command")] {
            let error = program.try_get_matches_from(["local", "-q"]).unwrap_err();
            let message = suggest_separator(error).to_string();
            assert!(message.contains(tip), "{message}");
        }
    }

    #[test]
    fn a_mistyped_option_is_not_blamed_on_the_users_command() {
        let program = clap::Command::new("local").arg(clap::arg!(--output)).arg(clap::arg!([COMMAND]).last(true));
        let error = program.try_get_matches_from(["local", "--ouput"]).unwrap_err();
        let message = suggest_separator(error).to_string();
        assert!(message.contains("'--output'") && !message.contains("your command"), "{message}");
    }

    #[test]
    fn only_what_controls_a_terminal_is_escaped() {
        assert_eq!(escape("\x1b[2Ja\rb\u{9b}\u{202e}é\x7f"), r"\u001b[2Ja\u000db\u009b\u202eé\u007f");
        assert_eq!(escape("a\tb\r\né\n"), "a\tb\r\né\n");
        let json = serde_json::json!("\\\u{9b}\x1b");
        assert_eq!(escape(&json.to_string()).parse::<serde_json::Value>().unwrap(), json);
    }
}

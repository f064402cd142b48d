//! Finds the `overlay-daemon` program: the one that `OVERLAY_DAEMON` names, or else beside this program, or in `PATH`.

use std::env;
use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const PROGRAM: &str = "overlay-daemon";
/// The environment variable with the program's path.
const VARIABLE: &str = "OVERLAY_DAEMON";

/// The program was not found.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NotFound {
    #[error("OVERLAY_DAEMON: {0} is not an executable file: set it to the path of overlay-daemon, or unset it")]
    Named(String),
    #[error(
        "cannot find the overlay-daemon program in OVERLAY_DAEMON (not set), beside this one ({beside}) or in PATH ({path}): \
         build it with `cargo build`, or set OVERLAY_DAEMON to its path"
    )]
    Searched { beside: String, path: String },
}

/// The locations to search.
struct Locations<'a> {
    /// The directory of this program.
    beside: Option<&'a Path>,
    /// The value of `OVERLAY_DAEMON`.
    variable: Option<&'a OsStr>,
    /// The value of `PATH`.
    path: Option<&'a OsStr>,
}

/// Searches with this process' path and environment.
pub(super) fn find() -> Result<PathBuf, NotFound> {
    let this = env::current_exe().ok();
    let variable = env::var_os(VARIABLE);
    let path = env::var_os("PATH");
    let locations = Locations {
        beside: this.as_deref().and_then(Path::parent),
        variable: variable.as_deref(),
        path: path.as_deref(),
    };
    let found = find_in(&locations, is_program)?;
    // The path is printed in commands that the user runs in other directories.
    Ok(std::path::absolute(&found).unwrap_or(found))
}

/// Returns the first location with the program. If the variable has a wrong path, that is an error: another
/// program would not be the one that the user wants.
fn find_in(locations: &Locations<'_>, is_program: impl Fn(&Path) -> bool) -> Result<PathBuf, NotFound> {
    if let Some(named) = locations.variable.filter(|value| !value.is_empty()).map(PathBuf::from) {
        return if is_program(&named) { Ok(named) } else { Err(NotFound::Named(named.display().to_string())) };
    }
    let beside = locations.beside.map(|directory| directory.join(PROGRAM));
    let directories = locations.path.into_iter().flat_map(env::split_paths);
    let on_path = directories.filter(|directory| !directory.as_os_str().is_empty()).map(|it| it.join(PROGRAM));
    let found = beside.clone().into_iter().chain(on_path).find(|program| is_program(program));
    found.ok_or_else(|| NotFound::Searched {
        beside: beside.map_or_else(|| "this program's directory is unknown".to_owned(), |p| p.display().to_string()),
        path: locations.path.map_or_else(|| "not set".to_owned(), |path| path.to_string_lossy().into_owned()),
    })
}

fn is_program(path: &Path) -> bool {
    path.metadata().is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Case, directory of this program, variable, existing programs, and the result.
    type Row = (&'static str, Option<&'static str>, Option<&'static str>, &'static [&'static str], Found);
    type Found = Result<&'static str, &'static str>;

    #[test]
    fn the_first_location_with_the_program_wins() {
        let beside = Some("/opt/overlay/bin");
        let table: [Row; 8] = [
            (
                "the variable wins",
                beside,
                Some("/v/daemon"),
                &["/opt/overlay/bin/overlay-daemon", "/v/daemon", "/usr/bin/overlay-daemon"],
                Ok("/v/daemon"),
            ),
            (
                "then beside",
                beside,
                None,
                &["/opt/overlay/bin/overlay-daemon", "/usr/bin/overlay-daemon"],
                Ok("/opt/overlay/bin/overlay-daemon"),
            ),
            ("then PATH", beside, None, &["/usr/bin/overlay-daemon"], Ok("/usr/bin/overlay-daemon")),
            (
                "PATH in its order",
                beside,
                None,
                &["/usr/bin/overlay-daemon", "/usr/local/bin/overlay-daemon"],
                Ok("/usr/local/bin/overlay-daemon"),
            ),
            (
                "an empty variable is none",
                beside,
                Some(""),
                &["/usr/bin/overlay-daemon"],
                Ok("/usr/bin/overlay-daemon"),
            ),
            (
                "a wrong variable is an error",
                beside,
                Some("/v/x"),
                &["/opt/overlay/bin/overlay-daemon", "/usr/bin/overlay-daemon"],
                Err("OVERLAY_DAEMON: /v/x is not an executable file"),
            ),
            (
                "nothing",
                beside,
                None,
                &[],
                Err("(/opt/overlay/bin/overlay-daemon) or in PATH (/usr/local/bin::/usr/bin)"),
            ),
            ("no directory", None, None, &[], Err("this program's directory is unknown")),
        ];
        for (case, beside, variable, there, want) in table {
            let locations = Locations {
                beside: beside.map(Path::new),
                variable: variable.map(OsStr::new),
                path: Some(OsStr::new("/usr/local/bin::/usr/bin")),
            };
            let got = find_in(&locations, |p| there.iter().any(|t| Path::new(t) == p));
            match want {
                Ok(path) => assert_eq!(got.as_deref(), Ok(Path::new(path)), "{case}"),
                Err(part) => {
                    let message = got.unwrap_err().to_string();
                    assert!(message.contains(part), "{case}: {message}");
                }
            }
        }
    }
}

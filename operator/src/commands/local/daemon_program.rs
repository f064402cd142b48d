//! Finds the `overlay-daemon` program: first beside this program, then in `OVERLAY_DAEMON`, then in `PATH`.

use std::env;
use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const PROGRAM: &str = "overlay-daemon";
/// The environment variable with the program's path.
const VARIABLE: &str = "OVERLAY_DAEMON";

/// The program was not found. The message names all three locations.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot find the overlay-daemon program beside this one ({beside}), in OVERLAY_DAEMON ({variable}) or in PATH ({path}): \
     build it with `cargo build`, or set OVERLAY_DAEMON to its path"
)]
pub(super) struct NotFound {
    beside: String,
    variable: String,
    path: String,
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
    let beside = locations.beside.map(|directory| directory.join(PROGRAM));
    if let Some(program) = beside.as_ref().filter(|p| is_program(p)) {
        return Ok(program.clone());
    }
    let variable = locations.variable.filter(|v| !v.is_empty()).map(PathBuf::from);
    match &variable {
        Some(program) if is_program(program) => return Ok(program.clone()),
        Some(_) => {}
        None => {
            let on_path = locations
                .path
                .into_iter()
                .flat_map(env::split_paths)
                .filter(|directory| !directory.as_os_str().is_empty());
            if let Some(program) = on_path.map(|directory| directory.join(PROGRAM)).find(|p| is_program(p)) {
                return Ok(program);
            }
        }
    }
    Err(NotFound {
        beside: beside.map_or_else(|| "this program's directory is unknown".to_owned(), |p| p.display().to_string()),
        variable: variable
            .map_or_else(|| "not set".to_owned(), |p| format!("{} is not an executable file", p.display())),
        path: match locations.path {
            Some(path) => path.to_string_lossy().into_owned(),
            None => "not set".to_owned(),
        },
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
                "beside wins",
                beside,
                Some("/v/daemon"),
                &["/opt/overlay/bin/overlay-daemon", "/v/daemon", "/usr/bin/overlay-daemon"],
                Ok("/opt/overlay/bin/overlay-daemon"),
            ),
            (
                "then the variable",
                beside,
                Some("/v/daemon"),
                &["/v/daemon", "/usr/bin/overlay-daemon"],
                Ok("/v/daemon"),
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
                &["/usr/bin/overlay-daemon"],
                Err("/v/x is not an executable file"),
            ),
            ("nothing", beside, None, &[], Err("not set")),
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
                    for location in ["beside this one", "OVERLAY_DAEMON", "PATH (/usr/local/bin::/usr/bin)"] {
                        assert!(message.contains(location), "{case}: the message does not name {location}: {message}");
                    }
                }
            }
        }
    }
}

//! `overlay-daemon get`.

use std::fs::{self, File, Permissions};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use overlay_client::ObjectName;
use overlay_service::signals::{Signals, TERMINATION};

use super::Target;
use super::args::GetArgs;
use crate::cli::error::CliError;

pub(in crate::cli) async fn get(args: GetArgs) -> Result<(), CliError> {
    if args.names.len() > 1 && args.output_dir.is_none() {
        return Err(CliError::Usage("several objects need --output-dir FOLDER".to_owned()));
    }
    let output = args.output.as_deref().filter(|path| path.as_os_str() != "-");
    if output.is_some_and(|path| path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/")) {
        return Err(CliError::Usage("--output names a file: for a folder, use --output-dir".to_owned()));
    }
    let fills_terminal = output.is_none() && args.output_dir.is_none() && io::stdout().is_terminal();
    let target = Target::connect(&args.common, args.quiet || fills_terminal).await?;
    let get = async |name: &ObjectName| {
        match (&args.output_dir, output) {
            (Some(folder), _) => {
                fs::create_dir_all(folder).map_err(cannot_write(folder))?;
                save(&target, *name, &folder.join(blake3::Hash::from(name.0).to_hex().as_str())).await?;
            }
            (None, Some(path)) if is_special(path) => {
                copy(&target, *name, &File::create(path).map_err(cannot_write(path))?, cannot_write(path)).await?;
            }
            (None, Some(path)) => save(&target, *name, path).await?,
            (None, None) => {
                // Not through `Stdout`, which writes line by line.
                let stdout = io::stdout().as_fd().try_clone_to_owned().map_err(CliError::Output)?;
                copy(&target, *name, &stdout.into(), CliError::output).await?;
            }
        }
        Ok(String::new())
    };
    let getting = target.for_each(&args.names, get);
    if args.output_dir.is_none() && output.is_none_or(is_special) {
        return getting.await;
    }
    // Caught, so that unfinished files are removed.
    let mut signals = Signals::catch(&TERMINATION).map_err(|error| CliError::Failed(error.to_string()))?;
    tokio::select! {
        result = getting => result,
        () = signals.next() => Err(CliError::Failed("interrupted".to_owned())),
    }
}

/// Whether something is there that must not be replaced, such as a device or a pipe.
fn is_special(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| !metadata.is_file())
}

fn cannot_write(path: &Path) -> impl Fn(io::Error) -> CliError {
    move |error| CliError::Failed(format!("cannot write {}: {error}", path.display()))
}

/// Writes an object beside `path`, and then renames it. A file that is there keeps its permissions and symbolic links.
async fn save(target: &Target, name: ObjectName, path: &Path) -> Result<(), CliError> {
    let failed = cannot_write(path);
    let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path)).map_err(&failed)?;
    let folder = fs::canonicalize(path.parent().unwrap_or(&path)).map_err(&failed)?;
    let permissions = fs::metadata(&path).map_or(Permissions::from_mode(0o666), |metadata| metadata.permissions());
    let file =
        tempfile::Builder::new().prefix(".overlay-").permissions(permissions).tempfile_in(folder).map_err(&failed)?;
    copy(target, name, file.as_file(), &failed).await?;
    file.as_file().sync_data().map_err(&failed)?;
    file.persist(path).map(drop).map_err(|error| failed(error.error))
}

async fn copy(
    target: &Target,
    name: ObjectName,
    mut to: &File,
    failed: impl Fn(io::Error) -> CliError,
) -> Result<(), CliError> {
    let mut reader = target.objects.get(name).await?;
    let (bar, is_terminal) = (target.progress.bar(name.to_string(), Some(reader.info().size)), to.is_terminal());
    let mut previous = 0;
    let mut is_control = |byte: &u8| {
        // U+0080 to U+009F in UTF-8, which may lie across two pieces.
        let is_c1 = matches!((std::mem::replace(&mut previous, *byte), *byte), (0xc2, 0x80..=0x9f));
        is_c1 || byte.is_ascii_control() && !byte.is_ascii_whitespace()
    };
    while let Some(bytes) = reader.next_bytes().await? {
        if is_terminal && bytes.iter().any(&mut is_control) {
            return Err(CliError::Failed("it is no text, and would garble the terminal: use --output FILE".to_owned()));
        }
        to.write_all(&bytes).map_err(&failed)?;
        bar.inc(bytes.len() as u64);
    }
    Ok(())
}

//! `overlay-daemon get`.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::Path;

use overlay_client::{ObjectName, ObjectReader};

use super::Target;
use super::args::GetArgs;
use super::output_file::OutputFile;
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
        let reader = target.objects.get(*name).await?;
        match (&args.output_dir, output) {
            (Some(folder), _) => {
                fs::create_dir_all(folder).map_err(cannot_write(folder))?;
                save(&target, reader, &folder.join(blake3::Hash::from(name.0).to_hex().as_str())).await?;
            }
            (None, Some(path)) if is_special(path) => {
                copy(&target, reader, &File::create(path).map_err(cannot_write(path))?, cannot_write(path)).await?;
            }
            (None, Some(path)) => save(&target, reader, path).await?,
            (None, None) => {
                // Not through `Stdout`, which writes line by line.
                let stdout = io::stdout().as_fd().try_clone_to_owned().map_err(CliError::Output)?;
                copy(&target, reader, &stdout.into(), CliError::output).await?;
            }
        }
        Ok(String::new())
    };
    target.for_each(&args.names, get).await
}

/// Whether something is there that must not be replaced, such as a device or a pipe.
fn is_special(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| !metadata.is_file())
}

fn cannot_write(path: &Path) -> impl Fn(io::Error) -> CliError {
    move |error| CliError::Failed(format!("cannot write {}: {error}", path.display()))
}

async fn save(target: &Target, reader: ObjectReader, path: &Path) -> Result<(), CliError> {
    let output = OutputFile::create(path).map_err(cannot_write(path))?;
    copy(target, reader, output.file(), cannot_write(path)).await?;
    output.finish().map_err(cannot_write(path))
}

async fn copy(
    target: &Target,
    mut reader: ObjectReader,
    mut to: &File,
    failed: impl Fn(io::Error) -> CliError,
) -> Result<(), CliError> {
    let name = reader.info().name;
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

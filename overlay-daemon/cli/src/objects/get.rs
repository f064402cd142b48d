//! `overlay-daemon get`.

use std::fs;
use std::io::{self, IsTerminal};

use overlay_client::{ObjectName, ObjectReader};

use super::Target;
use super::args::GetArgs;
use crate::destination::{Destination, cannot_write, output_path};
use crate::error::CliError;

pub(crate) async fn get(args: GetArgs) -> Result<(), CliError> {
    if args.names.len() > 1 && args.output_dir.is_none() {
        return Err(CliError::Usage("several objects need --output-dir FOLDER".to_owned()));
    }
    let output = output_path(args.output.as_deref(), "for a folder, use --output-dir")?;
    let fills_terminal = output.is_none() && args.output_dir.is_none() && io::stdout().is_terminal();
    let target = Target::connect(&args.common, args.quiet || fills_terminal).await?;
    let get = async |name: &ObjectName| {
        let reader = target.objects.get(*name).await?;
        let destination = match &args.output_dir {
            Some(folder) => {
                fs::create_dir_all(folder).map_err(|error| cannot_write(Some(folder), error))?;
                Destination::open(Some(&folder.join(blake3::Hash::from(name.0).to_hex().as_str())))?
            }
            None => Destination::open(output)?,
        };
        copy(&target, reader, destination).await?;
        Ok(String::new())
    };
    target.for_each(&args.names, get).await
}

async fn copy(target: &Target, mut reader: ObjectReader, mut destination: Destination) -> Result<(), CliError> {
    let bar = target.progress.bar(&reader.info().name.to_string(), Some(reader.info().size));
    while let Some(bytes) = reader.next_bytes().await? {
        destination.write(&bytes)?;
        bar.inc(bytes.len() as u64);
    }
    destination.finish()
}

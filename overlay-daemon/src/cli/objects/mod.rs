//! `put`, `get`, `has` and `remove`.

mod args;
mod progress;
mod put;
mod get;

use std::fmt::Display;
use std::io;

use futures::{StreamExt, stream};
use overlay_client::{ObjectError, Objects, TokenFile};
use overlay_service::stdout::write_text;

use super::args::StatusFormat;
use super::connect::connect;
use super::error::CliError;
use crate::object_json::ObjectJson;
use crate::stderr;
use progress::Progress;

pub use args::{GetArgs, HasArgs, ObjectArgs, PutArgs, RemoveArgs};
pub(super) use get::get;
pub(super) use put::put;

/// Objects that a command deals with at the same time.
const AT_ONCE: usize = 4;

/// What the commands share.
struct Target {
    objects: Objects,
    token_file: TokenFile,
    progress: Progress,
}

impl Target {
    async fn connect(args: &ObjectArgs, is_quiet: bool) -> Result<Self, CliError> {
        let (client, token_file) = connect(&args.target).await?;
        let objects = client.with_tenant(args.tenant).objects().with_timeout(args.timeout);
        client.close().await;
        Ok(Self { objects, token_file, progress: Progress::new(is_quiet) })
    }

    /// Deals with every item, also if some fail, and prints what that returns in their order.
    async fn for_each<T: Display>(
        &self,
        items: &[T],
        work: impl AsyncFn(&T) -> Result<String, CliError>,
    ) -> Result<(), CliError> {
        let (mut results, mut failed) =
            (stream::iter(items).map(async |item| (item, work(item).await)).buffered(AT_ONCE), 0);
        while let Some((item, result)) = results.next().await {
            let error = match result {
                Ok(text) => {
                    self.progress.suspend(|| write_text(&mut io::stdout(), &text)).map_err(CliError::Output)?;
                    continue;
                }
                Err(CliError::OutputClosed) => return Ok(()),
                Err(error) => CliError::Failed(format!("{item}: {}", error.with_token_file(&self.token_file))),
            };
            if items.len() == 1 {
                return Err(error);
            }
            failed += 1;
            self.progress.suspend(|| stderr::print_line(format_args!("error: {error}")));
        }
        if failed == 0 { Ok(()) } else { Err(CliError::Failed(format!("{failed} of {} failed", items.len()))) }
    }
}

pub(super) async fn has(args: HasArgs) -> Result<(), CliError> {
    let target = Target::connect(&args.common, true).await?;
    let describe = async |name: &_| {
        let info = ObjectJson::from(target.objects.has(*name).await?.ok_or(ObjectError::NotFound)?);
        let ObjectJson { name, size, content_type, expires } = &info;
        Ok(match args.output {
            StatusFormat::Json => format!("{}\n", serde_json::json!(info)),
            StatusFormat::Table => format!("{name}  {size}  {expires}  {content_type}\n"),
        })
    };
    target.for_each(&args.names, describe).await
}

pub(super) async fn remove(args: RemoveArgs) -> Result<(), CliError> {
    let target = Target::connect(&args.common, true).await?;
    let remove =
        async |name: &_| Ok(target.objects.remove(*name).await?.then(String::new).ok_or(ObjectError::NotFound)?);
    target.for_each(&args.names, remove).await
}

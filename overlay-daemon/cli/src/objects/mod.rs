//! The commands for objects.

mod args;
mod put;
mod get;
mod list;

use std::fmt::Display;
use std::io;

use futures::{StreamExt, stream};
use overlay_client::{Client, ObjectError, ObjectInfo, ObjectName, Objects, TokenFile};
use overlay_formats::object_json::ObjectJson;
use overlay_process::stderr;
use overlay_process::stdout::write_text;

use super::args::StatusFormat;
use super::connect::connect;
use super::error::CliError;
use super::progress::ProgressBars;

pub(super) use args::HAS_HELP;
pub use args::{ExtendArgs, GetArgs, HasArgs, ListArgs, ObjectArgs, PutArgs, RemoveArgs};
pub(super) use get::get;
pub(super) use list::list;
pub(super) use put::put;

/// Objects that a command deals with at the same time.
const AT_ONCE: usize = 4;

/// The objects of the tenant in `args`. They have sessions of their own, so this closes the client's.
async fn objects_of(client: Client, args: &ObjectArgs) -> Objects {
    let objects = client.with_tenant(args.tenant).objects().with_timeout(args.timeout);
    client.close().await;
    objects
}

/// What the commands share.
struct Target {
    objects: Objects,
    token_file: TokenFile,
    progress: ProgressBars,
}

impl Target {
    async fn connect(args: &ObjectArgs, is_quiet: bool) -> Result<Self, CliError> {
        let (client, token_file) = connect(&args.target).await?;
        let objects = objects_of(client, args).await;
        Ok(Self { objects, token_file, progress: ProgressBars::new(is_quiet) })
    }

    /// Deals with every item, also if some fail, and prints what that returns in their order.
    async fn for_each<T: Display>(
        &self,
        items: &[T],
        work: impl AsyncFn(&T) -> Result<String, CliError>,
    ) -> Result<(), CliError> {
        let mut results = stream::iter(items).map(async |item| (item, work(item).await)).buffered(AT_ONCE);
        let mut failed = 0;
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

fn describe(info: Option<ObjectInfo>, format: StatusFormat) -> Result<String, CliError> {
    let info = ObjectJson::from(info.ok_or(ObjectError::NotFound)?);
    let ObjectJson { name, size, content_type, expires } = &info;
    Ok(match format {
        StatusFormat::Json => format!("{}\n", serde_json::json!(info)),
        StatusFormat::Table => format!("{name}  {size}  {expires}  {content_type}\n"),
    })
}

pub(super) async fn has(args: HasArgs) -> Result<(), CliError> {
    let target = Target::connect(&args.common, true).await?;
    target.for_each(&args.names, async |name| describe(target.objects.has(*name).await?, args.output)).await
}

pub(super) async fn extend(ExtendArgs { ttl, objects: args }: ExtendArgs) -> Result<(), CliError> {
    let target = Target::connect(&args.common, true).await?;
    target.for_each(&args.names, async |name| describe(target.objects.extend(*name, ttl).await?, args.output)).await
}

pub(super) async fn remove(args: RemoveArgs) -> Result<(), CliError> {
    let target = Target::connect(&args.common, true).await?;
    let remove = async |name: &ObjectName| {
        let has_existed = target.objects.remove(*name).await?;
        if has_existed { Ok(String::new()) } else { Err(ObjectError::NotFound.into()) }
    };
    target.for_each(&args.names, remove).await
}

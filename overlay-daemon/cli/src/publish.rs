//! `overlay-daemon pub`: publishes messages and prints their ids.

mod read_ahead;

use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::path::Path;

use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use overlay_client::{Client, OutgoingMessage, PublishError};
use overlay_formats::readable::json_warning;
use overlay_process::stderr;
use overlay_protocol::message::MessageId;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use self::read_ahead::ReadAhead;
use super::args::PublishArgs;
use super::async_file::Stdout;
use super::connect::connect;
use super::error::CliError;
use super::input::{Input, Split};
use super::json;

pub(super) async fn run(args: PublishArgs) -> Result<(), CliError> {
    let split = if args.lines { Split::Lines } else { Split::None };
    let input = open_input(args.message, args.file.as_deref(), split).await?;
    // Lines and JSON are text. Any other message keeps its bytes, whatever it begins with.
    let input = if args.lines || args.json { input.decoded() } else { input };
    let (client, token_file) = connect(&args.target).await?;
    let client = client.with_tenant(args.tenant).with_publish_timeout(args.timeout);
    let report = Report::new(args.quiet, split, Stdout::default());
    let mut template = OutgoingMessage::new(args.topic, "");
    let content_type = if args.json { Some(json::CONTENT_TYPE.to_owned()) } else { args.content_type };
    for (name, value) in [("content-type", content_type), ("sender", args.sender)] {
        if let Some(value) = value {
            template.headers.insert(name, value);
        }
    }
    let invalid_json = if args.json { InvalidJson::Reject } else { InvalidJson::Warn };
    let result = publish(&client, &template, invalid_json, input, ReadAhead::new(args.timeout), report).await;
    client.close().await;
    result.map_err(|error| error.with_token_file(&token_file))
}

async fn open_input(message: Option<String>, file: Option<&Path>, split: Split) -> Result<Input, CliError> {
    let usage = |text: &str| Err(CliError::Usage(text.to_owned()));
    match (message.as_deref(), file) {
        (_, Some(path)) if path.as_os_str() == "-" => Input::stdin(split).await,
        (_, Some(path)) => Input::file(path, split).await,
        (Some("-"), None) => Input::stdin(split).await,
        (Some(_), None) if split == Split::Lines => {
            usage("--lines reads standard input or --file PATH, not an argument")
        }
        (Some(text), None) => Ok(Input::argument(text.to_owned())),
        (None, None) if std::io::stdin().is_terminal() => {
            usage("nothing to publish: pass the message as an argument, --file PATH, or '-' to type it")
        }
        (None, None) => Input::stdin(split).await,
    }
}

/// What happens to a message that is not the JSON that its content type promises.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InvalidJson {
    Warn,
    Reject,
}

/// Publishes all messages of `input` with the topic and headers of `template`, and waits for their answers.
async fn publish(
    client: &Client,
    template: &OutgoingMessage,
    invalid_json: InvalidJson,
    mut input: Input,
    mut read_ahead: ReadAhead,
    mut report: Report<impl AsyncWrite + Unpin>,
) -> Result<(), CliError> {
    let mut receipts = FuturesOrdered::new();
    let mut has_more = true;
    let mut input_error = None;
    let mut type_to_check = if invalid_json == InvalidJson::Warn { template.headers.get("content-type") } else { None };
    loop {
        tokio::select! {
            message = input.next(), if has_more && receipts.len() < read_ahead.limit() => match message {
                Ok(None) => has_more = false,
                // The lines before the error are on their way, and their answers are reported first.
                Err(error) => {
                    has_more = false;
                    input_error = Some(error);
                }
                Ok(Some(message)) => {
                    if invalid_json == InvalidJson::Reject
                        && let Some(payload) = &message.payload
                        && let Err(error) = json::check(payload)
                    {
                        let rejection = report.handle_rejected(&message.label, error)?;
                        stderr::print_line(format_args!("error: {rejection}"));
                        continue;
                    }
                    if let Some(content_type) = type_to_check
                        && let Some(payload) = &message.payload
                        && let Some(warning) = json_warning(content_type, payload)
                    {
                        stderr::print_line(format_args!("warning: {}: {warning}", message.label));
                        // One warning is enough, since the input may never end.
                        type_to_check = None;
                    }
                    let sent_at = Instant::now();
                    let sent = match message.payload {
                        Some(payload) => client.send(OutgoingMessage { payload, ..template.clone() }).await,
                        None => Err(PublishError::TooLarge("a message has at most 1 MiB: put what is larger as an object, and publish its name")),
                    };
                    let answer = async { match sent { Ok(receipt) => receipt.await, Err(error) => Err(error) } };
                    receipts.push_back(answer.map(move |result| (message.label, sent_at, result)));
                }
            },
            Some((label, sent_at, result)) = receipts.next() => {
                if result.is_ok() {
                    read_ahead.handle_accepted(sent_at.elapsed());
                }
                if let Some(rejection) = report.handle_answer(label, result).await? {
                    stderr::print_line(format_args!("error: {rejection}"));
                }
            }
            else => return input_error.map_or_else(|| report.finish(), Err),
        }
    }
}

/// Prints what became of the messages.
struct Report<W> {
    quiet: bool,
    split: Split,
    output: W,
    accepted: u64,
    last_accepted: Option<String>,
    rejected: u64,
    /// Why an id could not be written, unless the reader has left.
    output_error: Option<io::Error>,
}

impl<W: AsyncWrite + Unpin> Report<W> {
    fn new(quiet: bool, split: Split, output: W) -> Self {
        Self { quiet, split, output, accepted: 0, last_accepted: None, rejected: 0, output_error: None }
    }

    /// Returns the rejection of a line. Print it at once, since the input may never end, as with `tail -f`.
    ///
    /// Fails if the only message is rejected, or if later messages will fail too.
    async fn handle_answer(
        &mut self,
        label: String,
        result: Result<MessageId, PublishError>,
    ) -> Result<Option<String>, CliError> {
        let error = match result {
            Ok(id) => {
                self.handle_accepted(label, id).await;
                return Ok(None);
            }
            Err(error) => error,
        };
        let concerns_one = match &error {
            PublishError::TooLarge(_) => true,
            PublishError::Rejected(rejection) => !matches!(rejection.code, 401 | 403),
            _ => false,
        };
        if !concerns_one {
            let accepted = self.last_accepted.take().map(|last| format!("\nThe last accepted message is {last}."));
            return Err(CliError::Publish { label, error, accepted: accepted.unwrap_or_default() });
        }
        self.handle_rejected(&label, error).map(Some)
    }

    /// Returns the rejection of a line. Fails if the input is a single message.
    fn handle_rejected(&mut self, label: &str, error: impl Display) -> Result<String, CliError> {
        self.rejected += 1;
        let rejection = format!("{label}: {error}");
        match self.split {
            Split::None => Err(CliError::Failed(rejection)),
            Split::Lines => Ok(rejection),
        }
    }

    async fn handle_accepted(&mut self, label: String, id: MessageId) {
        self.accepted += 1;
        self.last_accepted = Some(label);
        if self.quiet {
            return;
        }
        let id = format!("{id}\n");
        let written = self.output.write_all(id.as_bytes()).await.and(self.output.flush().await);
        if let Err(error) = written {
            // The messages matter more than their ids: later ones are published too.
            self.quiet = true;
            self.output_error = Some(error).filter(|error| error.kind() != io::ErrorKind::BrokenPipe);
        }
    }

    /// Fails if a message was rejected, or if an id could not be written.
    fn finish(self) -> Result<(), CliError> {
        if self.rejected > 0 {
            let total = self.rejected + self.accepted;
            return Err(CliError::Failed(format!("{} of {total} messages were rejected", self.rejected)));
        }
        self.output_error.map_or(Ok(()), |error| Err(CliError::Output(error)))
    }
}

#[cfg(test)]
mod tests;

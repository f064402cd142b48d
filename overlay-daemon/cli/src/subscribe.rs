//! `overlay-daemon sub`: prints the messages of topics.

use std::io::IsTerminal;
use std::pin::pin;

use futures::{Stream, StreamExt, stream};
use overlay_client::{
    Event, ReceivedMessage, SubscribeError, SubscribeOptions, Subscription, UnverifiedClaims, Update,
};
use overlay_formats::doubt::describe;
use overlay_process::stderr;
use overlay_protocol::control::MAX_TOPICS;
use overlay_protocol::counts::Cause;
use overlay_protocol::doubt::Doubt;
use overlay_protocol::identity::{SpiffeId, TenantId, TopicFilter, before_foreign_wildcard};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::args::SubscribeArgs;
use super::async_file::Stdout;
use super::connect::connect;
use super::error::CliError;
use super::output::{self, Format};
use super::stdout;

pub(super) async fn run(args: SubscribeArgs) -> Result<(), CliError> {
    if args.topics.len() > MAX_TOPICS {
        let text = format!("{} topics given, at most {MAX_TOPICS} are possible", args.topics.len());
        return Err(CliError::Usage(text));
    }
    let format = Format::new(args.output, args.count, std::io::stdout().is_terminal());
    if args.state && format != Format::Json {
        return Err(CliError::Usage("--state needs --output json".to_owned()));
    }
    for topic in &args.topics {
        if let Some(prefix) = before_foreign_wildcard(topic.as_str()) {
            stderr::print_line(format_args!(
                "warning: '#', '>' and '+' are no wildcards here, so '{topic}' matches only itself: you may mean '{prefix}*'"
            ));
        }
    }
    let (client, token_file) = connect(&args.target).await?;
    let names = args.topics.iter().map(TopicFilter::as_str).collect::<Vec<_>>().join(", ");
    let options = SubscribeOptions { topics: args.topics, since: args.since, after: None };
    let subscription = client.with_tenant(args.tenant).subscribe(options).await;
    let subscription = subscription.map_err(|error| CliError::from(error).with_token_file(&token_file))?;
    // Scripts wait for it before they publish.
    stderr::print_line(format_args!("subscribed to {names}"));
    let origin = token_file.read().ok().and_then(|token| UnverifiedClaims::of(&token).aud);
    let output = Stdout::default();
    let tenant = args.tenant;
    let count = args.count;
    let state = StateReport::new(args.state);
    let mut printer = Printer { output, format, tenant, origin, count, received: 0, state };
    let mut updates = pin!(updates(subscription));
    let printing = stdout::while_read(printer.print(&mut updates));
    match args.timeout {
        None => printing.await,
        Some(limit) => match timeout(limit, printing).await {
            Ok(result) => result,
            Err(_) => printer.handle_timeout(),
        },
    }
}

/// An event, if there is one, and the subscription's doubt after it.
type Step = Result<(Option<Event>, Option<Doubt>), SubscribeError>;

/// The state of a subscription at its start, and then all its updates.
fn updates(subscription: Subscription) -> impl Stream<Item = Step> {
    let first = stream::iter([Ok((None, subscription.state().doubt))]);
    first.chain(stream::unfold(subscription, async |mut subscription| {
        let update = subscription.next_update().await?;
        let event = update.map(|update| if let Update::Event(event) = update { Some(event) } else { None });
        Some((event.map(|event| (event, subscription.state().doubt)), subscription))
    }))
}

/// What was last said about being current.
struct StateReport {
    /// The state goes to standard output too.
    is_output: bool,
    /// None before the first state.
    last: Option<Option<Cause>>,
    has_warned: bool,
}

impl StateReport {
    fn new(is_output: bool) -> Self {
        Self { is_output, last: None, has_warned: false }
    }

    /// Tells a change on standard error. Returns whether it belongs on standard output too.
    fn tell(&mut self, doubt: Option<Doubt>) -> bool {
        let cause = doubt.map(|doubt| doubt.cause);
        let before = self.last.replace(cause);
        if before == Some(cause) {
            return false;
        }
        match doubt {
            // Whoever asks for history knows that it has to come first.
            Some(Doubt { cause: Cause::Behind, .. }) if before.is_none() => {}
            Some(doubt) => {
                self.has_warned = true;
                stderr::print_line(format_args!("{}", describe(doubt)));
            }
            None if std::mem::take(&mut self.has_warned) => stderr::print_line(format_args!("current again")),
            None => {}
        }
        self.is_output
    }
}

/// Each write wakes another thread, so the events of a pack share writes of about this size.
const WRITE_BYTES: usize = 64 << 10;

/// Writes the messages of a subscription.
struct Printer<W> {
    output: W,
    format: Format,
    tenant: TenantId,
    /// The identity of the daemons.
    origin: Option<SpiffeId>,
    /// Messages to receive, if limited.
    count: Option<u64>,
    received: u64,
    state: StateReport,
}

impl<W: AsyncWrite + Unpin> Printer<W> {
    /// Receives and writes messages, until there are `count`.
    async fn print(&mut self, updates: &mut (impl Stream<Item = Step> + Unpin)) -> Result<(), CliError> {
        while self.wants_more() {
            let Some(step) = updates.next().await else { return Ok(()) };
            let (event, doubt) = step.map_err(|error| self.ended(&error))?;
            if let Some(event) = event {
                self.print_event(event).await?;
            }
            if self.state.tell(doubt) {
                self.write(&output::state(doubt)).await?;
            }
        }
        Ok(())
    }

    async fn print_event(&mut self, event: Event) -> Result<(), CliError> {
        match event {
            Event::Message(message) => self.print_message(&message).await?,
            Event::Gap { missed, topic } => match self.format.gap(missed, topic.as_ref()) {
                Some(text) => self.write(&text).await?,
                None => {
                    let on_topic = topic.map(|topic| format!(" on {topic}")).unwrap_or_default();
                    stderr::print_line(format_args!("gap: {}{on_topic}", describe_gap(missed)));
                }
            },
            Event::Disconnected(reason) => stderr::print_line(format_args!("{reason}; connecting again")),
            Event::Resumed => stderr::print_line(format_args!("connected again")),
        }
        Ok(())
    }

    async fn print_message(&mut self, message: &ReceivedMessage) -> Result<(), CliError> {
        let mut events = message.events();
        let mut text = Vec::new();
        while self.wants_more()
            && let Some(event) = events.next()
        {
            self.received += 1;
            text.extend_from_slice(&self.format.event(self.tenant, self.origin.as_ref(), &event));
            if text.len() >= WRITE_BYTES {
                self.write(&text).await?;
                text.clear();
            }
        }
        if text.is_empty() { Ok(()) } else { self.write(&text).await }
    }

    fn wants_more(&self) -> bool {
        self.count.is_none_or(|count| self.received < count)
    }

    async fn write(&mut self, text: &[u8]) -> Result<(), CliError> {
        self.output.write_all(text).await.map_err(CliError::output)?;
        self.output.flush().await.map_err(CliError::output)
    }

    fn ended(&self, error: &SubscribeError) -> CliError {
        let received = match (self.count, self.received) {
            (Some(count), received) => format!("{received} of {count} messages received"),
            (None, 1) => "1 message received".to_owned(),
            (None, received) => format!("{received} messages received"),
        };
        CliError::Failed(format!("the subscription ended: {error} ({received})"))
    }

    /// The timeout is an error only if a number of messages was expected.
    fn handle_timeout(&self) -> Result<(), CliError> {
        match self.count {
            None => Ok(()),
            Some(count) => Err(CliError::Failed(format!("timed out: {} of {count} messages received", self.received))),
        }
    }
}

fn describe_gap(missed: u32) -> String {
    match missed {
        0 => "messages may have been missed".to_owned(),
        1 => "1 message missed".to_owned(),
        _ => format!("{missed} messages missed"),
    }
}

#[cfg(test)]
mod tests;

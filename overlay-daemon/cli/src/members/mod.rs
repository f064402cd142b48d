//! `overlay-daemon members`: prints the whole mesh as one daemon sees it.

mod words;
mod table;
mod dot;

#[cfg(test)]
mod tests;

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use overlay_client::{AnySession, Client, TokenFile};
use overlay_core::members::MeshView;
use overlay_process::terminal::escape;
use overlay_protocol::control::LaterOperation;

use self::table::Detail;
use super::args::SocketArgs;
use super::connect::connect_local;
use super::error::CliError;
use super::locate::{Environment, LocateError, read_token};
use super::status::request_admin;
use super::stdout::{print, while_read};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

const HELP: &str = "\
Works only over a daemon's Unix socket, with a token that allows the action admin. The first table has the daemons, \
those in trouble first. The second has the links of the daemon that you ask.

Examples:
  overlay-daemon members
  kubectl exec -it mesh-0 -- overlay-daemon members --watch
  overlay-daemon members --output json | jq '.members[] | select(.lagging)'
  overlay-daemon members --output dot | dot -Tsvg > mesh.svg

Exit code: 0 the mesh was printed, whether it is healthy or not; 1 the daemon rejected the request, or there is no \
connection; 2 wrong usage.";

/// Arguments of `overlay-daemon members`.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
pub struct MembersArgs {
    /// The output format
    #[arg(long, short = 'o', value_enum, default_value_t = Format::Table)]
    output: Format,
    /// Update every second. In a terminal, the table is updated in place
    #[arg(long, short = 'w')]
    watch: bool,
    /// List every daemon and peer in the table, and shorten no name
    #[arg(long, short = 'a')]
    all: bool,
    #[command(flatten)]
    local: SocketArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Tables of at most 80 columns
    Table,
    /// One JSON object on one line
    Json,
    /// A graph for Graphviz
    Dot,
}

pub(super) async fn run(args: MembersArgs) -> Result<(), CliError> {
    if args.watch && args.output == Format::Dot {
        return Err(CliError::Usage("--watch needs --output table or json".to_owned()));
    }
    let mut source = Source::connect(&args.local).await?;
    let (json, view) = source.fetch().await?;
    if args.watch {
        return while_read(watch(&args, source)).await;
    }
    if let Some(session) = source.session {
        session.close().await;
    }
    print(render(&args, &json, &view, usize::MAX).as_bytes())
}

/// Prints the view again and again. It outlasts a restart of the daemon.
async fn watch(args: &MembersArgs, mut source: Source) -> Result<(), CliError> {
    let is_table = args.output == Format::Table;
    let is_in_place = is_table && io::stdout().is_terminal();
    loop {
        let fetched = source.fetch().await;
        let height = if is_in_place { screen_height() } else { usize::MAX };
        match fetched.map(|(json, view)| render(args, &json, &view, height)) {
            Ok(text) if is_in_place => redraw(&text, height)?,
            Ok(text) if is_table => print(format!("{text}\n").as_bytes())?,
            Ok(text) => print(text.as_bytes())?,
            Err(error) if is_in_place => redraw(&format!("{error}\nTrying again."), height)?,
            Err(error) => overlay_process::stderr::print_line(format_args!("{error}; trying again")),
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

fn render(args: &MembersArgs, json: &[u8], view: &MeshView, height: usize) -> String {
    match args.output {
        Format::Table if args.all => table::render(view, Detail::ALL),
        Format::Table => table::fit(view, height),
        Format::Json => format!("{}\n", escape(&String::from_utf8_lossy(json))),
        Format::Dot => dot::render(view),
    }
}

/// The lines above the cursor's. A terminal of unknown size reports 0.
fn screen_height() -> usize {
    let rows = rustix::termios::tcgetwinsize(io::stdout()).map_or(0, |size| size.ws_row);
    usize::from(rows).checked_sub(1).unwrap_or(usize::MAX)
}

/// Overwrites the screen. This changes no mode of the terminal, so Ctrl-C leaves nothing to restore.
fn redraw(text: &str, height: usize) -> Result<(), CliError> {
    const HOME: &str = "\x1b[H";
    const ERASE_LINE: &str = "\x1b[K";
    const ERASE_BELOW: &str = "\x1b[J";
    let lines: String = escape(text).lines().take(height).flat_map(|line| [ERASE_LINE, line, "\n"]).collect();
    let screen = [HOME, &lines, ERASE_BELOW].concat();
    let mut stdout = io::stdout().lock();
    stdout.write_all(screen.as_bytes()).and_then(|()| stdout.flush()).map_err(CliError::output)
}

/// The daemon that is asked.
struct Source {
    client: Client,
    token_file: TokenFile,
    /// The session of the last request, if that has succeeded.
    session: Option<AnySession>,
}

impl Source {
    async fn connect(args: &SocketArgs) -> Result<Self, CliError> {
        match connect_local(args).await {
            Ok((client, token_file)) => Ok(Self { client, token_file, session: None }),
            Err(CliError::Locate(LocateError::NoneFound(_))) if Environment::of_process().url.is_some() => {
                let advice = "a sidecar does not show the mesh: run `kubectl exec MESH-0 -- overlay-daemon members`";
                Err(CliError::Failed(advice.to_owned()))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the view, and the JSON that it was read from.
    async fn fetch(&mut self) -> Result<(Bytes, MeshView), CliError> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => self.client.open_session().await?,
        };
        let token = read_token(&self.token_file)?;
        match request_admin(&mut session, &token, &LaterOperation::Members {}).await {
            Ok(answer) => {
                self.session = Some(session);
                Ok(answer)
            }
            Err(error) => Err(error.with_token_file(&self.token_file)),
        }
    }
}

//! `overlay-daemon value status`.

use std::time::Duration;

use overlay_client::{Topic, ValueError, printable};
use overlay_files::short_name;
use overlay_files::status::{ConfirmationKind, FollowerState, FollowerStatus, Goal, KeyStatus, Survey, Verdict};
use overlay_process::stderr;
use overlay_process::table;
use serde::Serialize;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::args::StatusArgs;
use crate::args::StatusFormat;
use crate::error::CliError;
use crate::stdout;

const SHOW_TIMEOUT: Duration = Duration::from_secs(10);
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
/// While it waits, the command says why at most this often.
const NOTE_INTERVAL: Duration = Duration::from_secs(2);

/// The output of `--output json`.
#[derive(Serialize)]
struct Document<'a> {
    /// It changes only if a member is removed or gets another meaning.
    format: u32,
    /// What `--wait` makes of it.
    state: FollowerState,
    applied: usize,
    pending: usize,
    refused: usize,
    #[serde(flatten)]
    status: &'a KeyStatus,
}

pub(super) async fn run(args: StatusArgs) -> Result<(), CliError> {
    let (values, token_file) = if args.wait { args.mesh.connect_or_warn().await? } else { args.mesh.connect().await? };
    let mut survey = Survey::new(values, std::slice::from_ref(&args.key))?;
    let ended = if args.wait { wait(&mut survey, &args).await } else { show(&mut survey, &args).await };
    ended.map_err(|error| error.with_token_file(&token_file))
}

async fn show(survey: &mut Survey, args: &StatusArgs) -> Result<(), CliError> {
    let answer = async {
        while !survey.has_answer() {
            survey.changed().await?;
        }
        Ok(())
    };
    let answered = timeout(args.timeout.unwrap_or(SHOW_TIMEOUT), answer).await;
    let status = survey.status(&args.key);
    answered.map_err(|_| CliError::Failed(status.doubt.clone().unwrap_or_default()))?.map_err(explain)?;
    if let Some(doubt) = &status.doubt {
        stderr::print_line(format_args!("warning: {doubt}"));
    }
    match args.output {
        StatusFormat::Json => print_json(&status, &status.verdict(Goal::default())),
        StatusFormat::Table => print_lines(table(&status).into_iter().chain(status.summary().into_iter().take(1))),
    }
}

async fn wait(survey: &mut Survey, args: &StatusArgs) -> Result<(), CliError> {
    let goal = Goal { followers: args.expect.map_or(1, |expect| expect as usize), content: args.content };
    survey.keep_silent_followers();
    let limit = args.timeout.unwrap_or(WAIT_TIMEOUT);
    if let Ok(decided) = timeout(limit, wait_for_verdict(survey, &args.key, goal)).await {
        decided.map_err(explain)?;
    }
    let status = survey.status(&args.key);
    let verdict = status.verdict(goal);
    let printed = match args.output {
        StatusFormat::Json => print_json(&status, &verdict),
        StatusFormat::Table if survey.has_answer() => print_lines(status.summary()),
        StatusFormat::Table => Ok(()),
    };
    // A closed output must not hide a failure from a pipeline.
    match verdict {
        Verdict::Applied => printed,
        Verdict::Refused => Err(CliError::Failed(format!("the content of {} was refused", args.key))),
        Verdict::Pending(reason) => Err(CliError::Failed(format!("gave up after {limit:?}: {reason}"))),
    }
}

async fn wait_for_verdict(survey: &mut Survey, key: &Topic, goal: Goal) -> Result<(), ValueError> {
    let mut notes = interval_at(Instant::now() + NOTE_INTERVAL, NOTE_INTERVAL);
    notes.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut noted = String::new();
    while let Verdict::Pending(reason) = survey.verdict(key, goal) {
        tokio::select! {
            changed = survey.changed() => changed?,
            _ = notes.tick(), if reason != noted => {
                stderr::print_line(format_args!("waiting: {reason}"));
                noted = reason;
            }
        }
    }
    Ok(())
}

/// The daemon does not say which of the keys the token lacks.
fn explain(mut error: ValueError) -> CliError {
    if let ValueError::Rejected(rejection) = &mut error
        && rejection.code == 403
    {
        rejection.message += &format!(". A status reads the key and '{}'", overlay_files::report_keys());
    }
    error.into()
}

fn table(status: &KeyStatus) -> Vec<String> {
    if status.followers.is_empty() {
        return Vec::new();
    }
    let row = |follower: &FollowerStatus| {
        [
            printable(&follower.name),
            printable(&follower.application),
            follower.state.label().to_owned(),
            follower.content.map_or("-".to_owned(), short_name),
            follower.reason.as_deref().or(follower.answer.map(describe)).unwrap_or_default().to_owned(),
        ]
    };
    let head = ["FOLLOWER", "APPLICATION", "STATE", "CONTENT", "REASON"].map(str::to_owned);
    table::align(std::iter::once(head).chain(status.followers.iter().map(row)), 2)
}

fn describe(answer: ConfirmationKind) -> &'static str {
    match answer {
        ConfirmationKind::Accepted => "the program has accepted it",
        ConfirmationKind::Told => "--exec has succeeded",
        ConfirmationKind::Unasked => "the program was not asked",
    }
}

fn print_lines(lines: impl IntoIterator<Item = String>) -> Result<(), CliError> {
    stdout::print(lines.into_iter().map(|line| line + "\n").collect::<String>().as_bytes())
}

fn print_json(status: &KeyStatus, verdict: &Verdict) -> Result<(), CliError> {
    let document = Document {
        format: 1,
        state: match verdict {
            Verdict::Applied => FollowerState::Applied,
            Verdict::Refused => FollowerState::Refused,
            Verdict::Pending(_) => FollowerState::Pending,
        },
        applied: status.count(FollowerState::Applied),
        pending: status.count(FollowerState::Pending),
        refused: status.count(FollowerState::Refused),
        status,
    };
    let text = serde_json::to_string(&document).map_err(|error| CliError::Failed(error.to_string()))?;
    print_lines([text])
}

//! What `pub` prints, and how it ends.

use overlay_client::Rejection;

use super::*;

fn rejected(code: u16) -> PublishError {
    PublishError::Rejected(Rejection { code, name: "word".into(), message: "why".into(), retry_after: None })
}

/// Returns what was written to standard output, and the result.
async fn report(answers: Vec<Result<u8, PublishError>>) -> (String, Result<(), String>) {
    let mut output = Vec::new();
    let mut report = Report::new(false, Split::Lines, &mut output);
    let result = async {
        for (index, answer) in answers.into_iter().enumerate() {
            let answer = answer.map(|id| MessageId([id; 32]));
            report.handle_answer(format!("line {}", index + 1), answer).await?;
        }
        report.finish()
    };
    let result: Result<(), CliError> = result.await;
    (String::from_utf8(output).unwrap(), result.map_err(|error| error.to_string()))
}

#[tokio::test]
async fn ids_of_accepted_messages_are_printed() {
    assert_eq!(report(vec![Ok(0xab)]).await, (format!("{}\n", "ab".repeat(32)), Ok(())));
}

#[tokio::test]
async fn a_rejected_line_does_not_stop_the_others() {
    let (output, result) = report(vec![Ok(1), Err(rejected(500)), Ok(2)]).await;
    assert_eq!(output.lines().map(|id| &id[..2]).collect::<Vec<_>>(), ["01", "02"]);
    assert_eq!(result.unwrap_err(), "1 of 3 messages were rejected");
}

#[tokio::test]
async fn a_rejection_is_reported_before_the_input_ends() {
    let answer = async |split| {
        let mut report = Report::new(false, split, Vec::new());
        report.handle_answer("first".to_owned(), Err(rejected(500))).await.map_err(|error| error.to_string())
    };
    let rejection = "first: rejected by the daemon: 500 word: why".to_owned();
    assert_eq!(answer(Split::Lines).await, Ok(Some(rejection.clone())));
    assert_eq!(answer(Split::None).await, Err(rejection));
}

/// Whoever repeats the command needs to know where to begin.
#[tokio::test]
async fn the_last_accepted_line_is_named() {
    for error in [PublishError::Unavailable("no daemon".to_owned()), rejected(401)] {
        let (_, result) = report(vec![Ok(1), Ok(2), Err(error.clone()), Ok(3)]).await;
        assert_eq!(result.unwrap_err(), format!("line 3: {error}\nThe last accepted message is line 2."));
    }
}

#[tokio::test]
async fn an_argument_cannot_be_split_into_lines() {
    let open = async |message: &str, split| open_input(Some(message.to_owned()), None, split).await;
    assert!(matches!(open("x", Split::Lines).await, Err(CliError::Usage(text)) if text.contains("--lines")));
    assert!(open("-", Split::Lines).await.is_ok() && open("x", Split::None).await.is_ok());
}

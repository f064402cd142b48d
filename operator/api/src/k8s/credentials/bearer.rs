//! Turns a token into the value of the header `Authorization`.

use hyper::header::HeaderValue;

/// Why a text is no token. The message follows the name of its source.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidToken {
    #[error("is empty")]
    Empty,
    #[error("has a line break or a control character: it must be one line")]
    ControlCharacter,
}

/// White space around `token` is ignored.
pub(super) fn header(token: &str) -> Result<HeaderValue, InvalidToken> {
    let token = token.trim();
    if token.is_empty() {
        return Err(InvalidToken::Empty);
    }
    let mut header = HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| InvalidToken::ControlCharacter)?;
    header.set_sensitive(true);
    Ok(header)
}

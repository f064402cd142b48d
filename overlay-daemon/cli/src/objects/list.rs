//! `overlay-daemon list`: what takes a daemon's capacity.

use std::cmp::Reverse;
use std::io;

use indicatif::HumanBytes;
use overlay_formats::time::rfc3339;
use overlay_process::stdout::write_text;
use overlay_process::table;
use overlay_protocol::object::Holding;
use serde_json::json;

use super::args::ListArgs;
use super::objects_of;
use crate::args::StatusFormat;
use crate::connect::connect_as_admin;
use crate::error::CliError;

pub(crate) async fn list(args: ListArgs) -> Result<(), CliError> {
    let (client, token_file) = connect_as_admin(&args.common.target).await?;
    let listed = objects_of(client, &args.common).await.list().await;
    let (mut holdings, capacity) = listed.map_err(|error| CliError::from(error).with_token_file(&token_file))?;
    holdings.sort_by_key(|holding| (Reverse(holding.is_kept), Reverse(holding.layout.size)));
    let text = match args.output {
        StatusFormat::Json => holdings.iter().map(json_line).collect(),
        StatusFormat::Table => {
            let rows = holdings.iter().map(|holding| {
                let (role, medium, expires) = describe(holding);
                let size = HumanBytes(holding.layout.size).to_string();
                let name = holding.layout.name.to_string();
                let user = if holding.is_used_by_value { "value" } else { "" };
                [size, role.to_owned(), medium.to_owned(), expires, name, holding.content_type.clone(), user.to_owned()]
            });
            let headings = ["SIZE", "ROLE", "MEDIUM", "EXPIRES", "NAME", "TYPE", "USED-BY"].map(str::to_owned);
            let lines = table::align(std::iter::once(headings).chain(rows), 2);
            format!(
                "{}\n\nThese are the objects of one daemon. It has room for an object of about {}.\n",
                lines.join("\n"),
                HumanBytes(capacity)
            )
        }
    };
    write_text(&mut io::stdout(), &text).map_err(CliError::output)
}

/// Its role, its medium, and the end of its lifetime.
fn describe(holding: &Holding) -> (&'static str, &'static str, String) {
    let role = match (holding.is_kept, holding.is_paired) {
        (true, true) => "kept",
        (true, false) => "unpaired",
        (false, _) => "cached",
    };
    let expires = rfc3339(holding.expires_at_ms / 1_000 * 1_000).unwrap_or_default();
    (role, if holding.is_on_disk { "disk" } else { "memory" }, expires)
}

fn json_line(holding: &Holding) -> String {
    let (role, medium, expires) = describe(holding);
    let Holding { layout, content_type, .. } = holding;
    let line = json!({
        "name": layout.name, "size": layout.size, "content_type": content_type, "expires": expires,
        "role": role, "medium": medium, "used_by_value": holding.is_used_by_value, "format": 1,
    });
    format!("{line}\n")
}

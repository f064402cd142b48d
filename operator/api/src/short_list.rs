//! Keeps a list of names in a message short.

use std::borrow::Borrow;

/// Joins the first `max` names, and says how many more there are.
pub fn short_list<S: Borrow<str>>(names: &[S], max: usize) -> String {
    match names.split_at_checked(max) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

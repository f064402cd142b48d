//! Figures of several rounds, printed as median, minimum and maximum.

use std::fmt;

/// A figure of each round, sorted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Figures(Vec<f64>);

impl Figures {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(crate) fn push(&mut self, figure: f64) {
        self.0.push(figure);
        self.0.sort_by(f64::total_cmp);
    }

    pub(crate) fn median(&self) -> f64 {
        let low = self.0.len().saturating_sub(1) / 2;
        let high = self.0.len() / 2;
        (self.0.get(low).copied().unwrap_or(f64::NAN) + self.0.get(high).copied().unwrap_or(f64::NAN)) / 2.0
    }

    pub(crate) fn of_rounds(rounds: impl IntoIterator<Item = f64>) -> Self {
        let mut figures = Self::default();
        rounds.into_iter().for_each(|figure| figures.push(figure));
        figures
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = f.precision().unwrap_or(2);
        let min = self.0.first().unwrap_or(&f64::NAN);
        let max = self.0.last().unwrap_or(&f64::NAN);
        write!(f, "{:.digits$} ({:.digits$}–{:.digits$})", Grouped(self.median()), Grouped(*min), Grouped(*max))
    }
}

/// A number that is printed with commas between thousands, and by default without a fraction.
pub(crate) struct Grouped(pub(crate) f64);

impl fmt::Display for Grouped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = format!("{:.*}", f.precision().unwrap_or(0), self.0);
        let mut end = text.find('.').unwrap_or(text.len());
        while end > 3 + usize::from(text.starts_with('-')) {
            end -= 3;
            text.insert(end, ',');
        }
        f.write_str(&text)
    }
}

/// Prints the head of a table in Markdown.
pub(crate) fn print_head(columns: &[&str]) {
    println!("| {} |\n|{}", columns.join(" | "), " --- |".repeat(columns.len()));
}

/// A percentile of `sorted`.
pub(crate) fn percentile(sorted: &[f64], percent: usize) -> f64 {
    let at = (sorted.len() * percent / 100).min(sorted.len().saturating_sub(1));
    sorted.get(at).copied().unwrap_or(f64::NAN)
}

//! Parses the text that a daemon serves at `/metrics`. The controller, `check` and `local` all read metrics through this.
//!
//! The text has Prometheus's format, with one series on each line, such as `overlay_objects{role="kept"} 5`.

use overlay_protocol::report::metric_names;

/// The metrics of one daemon. A pod may run any image, so the text may be anything.
#[derive(Clone, Copy)]
pub struct DaemonMetrics<'a>(pub &'a str);

/// One line of the text.
struct Sample<'a> {
    /// The labels with their braces, or an empty string.
    labels: &'a str,
    /// None if the value is negative or not a number.
    number: Option<f64>,
}

impl<'a> Sample<'a> {
    /// None unless `line` is a series of the metric `name`.
    fn parse(line: &'a str, name: &str) -> Option<Self> {
        let (labels, number) = line.strip_prefix(name)?.rsplit_once(' ')?;
        let has_longer_name = !labels.is_empty() && !labels.starts_with('{');
        if has_longer_name {
            return None;
        }
        let number = number.parse::<f64>().ok().filter(|number| *number >= 0.0);
        Some(Self { labels, number })
    }

    fn value(&self) -> Option<u64> {
        self.number.map(|number| number as u64)
    }
}

impl<'a> DaemonMetrics<'a> {
    /// The value of the first series of a metric.
    pub fn value(self, name: &str) -> Option<u64> {
        self.samples(name).next()?.value()
    }

    /// The same with its fraction.
    pub fn ratio(self, name: &str) -> Option<f64> {
        self.samples(name).next()?.number
    }

    /// The value of the series that has `label` with the value `text`, such as `role="kept"`.
    pub fn value_with(self, name: &str, label: &str, text: &str) -> Option<u64> {
        let pair = format!("{label}=\"{text}\"");
        self.samples(name).find(|sample| sample.labels.contains(&pair))?.value()
    }

    /// The sum of all series of a metric. None if it has none.
    pub fn sum(self, name: &str) -> Option<u64> {
        let values: Option<Vec<u64>> = self.samples(name).map(|sample| sample.value()).collect();
        values?.into_iter().reduce(u64::saturating_add)
    }

    /// How many of the daemon's stored objects lack their copy on a second daemon, although the daemon has peers.
    pub fn unpaired_objects(self) -> u64 {
        self.value(metric_names::OBJECTS_UNPAIRED).unwrap_or(0)
    }

    /// The daemon's version.
    pub fn version(self) -> Option<&'a str> {
        self.label_values(metric_names::BUILD_INFO, metric_names::VERSION_LABEL).next()
    }

    /// The value of `label` in each series of a metric.
    pub fn label_values(self, name: &str, label: &str) -> impl Iterator<Item = &'a str> {
        let start = format!("{label}=\"");
        self.samples(name).filter_map(move |sample| {
            let (_, rest) = sample.labels.split_once(&start)?;
            rest.split('"').next()
        })
    }

    fn samples(self, name: &str) -> impl Iterator<Item = Sample<'a>> {
        self.0.lines().filter_map(move |line| Sample::parse(line, name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_are_found_by_their_whole_name() {
        let metrics = DaemonMetrics(
            "# TYPE sessions gauge\nsessions_total 9\nsessions{group=\"a b\"} 2\nsessions{group=\"c\"} 1\nodd NaN\nend 1.8e9",
        );
        assert_eq!(metrics.value("sessions"), Some(2));
        assert_eq!(metrics.value_with("sessions", "group", "c"), Some(1));
        assert_eq!(metrics.sum("sessions"), Some(3));
        assert_eq!(metrics.value("end"), Some(1_800_000_000));
        for name in ["session", "odd", "absent"] {
            assert_eq!((metrics.value(name), metrics.sum(name)), (None, None), "{name}");
        }
    }
}

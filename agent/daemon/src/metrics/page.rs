//! Prometheus' text exposition format, version 0.0.4
//! (<https://prometheus.io/docs/instrumenting/exposition_formats/>).

use std::collections::BTreeSet;
use std::fmt::Write;

/// Value of the `Content-Type` header.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// Maximum size of a page in bytes, enough for 40,000 backends. Further samples are omitted and counted.
pub(crate) const MAX_BYTES: usize = 64 << 20;

/// Type of a metric family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetricKind {
    /// Only increases, except for a restart at zero.
    Counter,
    /// Increases and decreases.
    Gauge,
}

/// A page under construction. Families are added one after the other.
#[derive(Debug)]
pub(crate) struct MetricsPage {
    text: String,
    limit: usize,
    families: BTreeSet<String>,
    omitted: u64,
}

/// A metric family under construction. Samples are added one after the other.
#[derive(Debug)]
pub(crate) struct MetricFamily<'a> {
    page: &'a mut MetricsPage,
    name: String,
    written: BTreeSet<String>,
}

impl Default for MetricsPage {
    fn default() -> Self {
        Self::limited(MAX_BYTES)
    }
}

impl MetricsPage {
    fn limited(limit: usize) -> Self {
        Self {
            text: String::new(),
            limit,
            families: BTreeSet::new(),
            omitted: 0,
        }
    }

    /// Starts a family. Names must match `[a-zA-Z_:][a-zA-Z0-9_:]*` and be unique.
    pub(crate) fn family(&mut self, name: &str, kind: MetricKind, help: &str) -> MetricFamily<'_> {
        debug_assert!(is_name(name), "{name}");
        let new = self.families.insert(name.to_owned());
        debug_assert!(new, "{name} twice");
        let kind = match kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
        };
        let help = help.replace('\\', "\\\\").replace('\n', "\\n");
        self.text
            .push_str(&format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        MetricFamily {
            page: self,
            name: name.to_owned(),
            written: BTreeSet::new(),
        }
    }

    /// Adds a family with a single sample without labels.
    pub(crate) fn single(&mut self, name: &str, kind: MetricKind, help: &str, value: u64) {
        self.family(name, kind, help).sample(&[], value);
    }

    /// Returns the text, including the number of omitted samples.
    pub(crate) fn finish(mut self) -> String {
        let omitted = self.omitted;
        // This family must always be included.
        self.limit = usize::MAX;
        self.single(
            "weft_metrics_omitted_samples",
            MetricKind::Gauge,
            "Samples omitted because of the size limit.",
            omitted,
        );
        self.text
    }
}

impl MetricFamily<'_> {
    /// Adds a sample. Label names must match `[a-zA-Z_][a-zA-Z0-9_]*`; values may be any text. Duplicates are
    /// dropped, because Prometheus would reject the whole page.
    pub(crate) fn sample(&mut self, labels: &[(&str, &str)], value: u64) {
        debug_assert!(labels.iter().all(|(name, _)| is_name(name)), "{labels:?}");
        let labels = labels_text(labels);
        let room = self.page.limit.saturating_sub(self.page.text.len());
        // The longest number has 20 digits.
        if self.name.len() + labels.len() + 22 > room {
            self.page.omitted += 1;
            return;
        }
        if self.written.insert(labels.clone()) {
            let line = format!("{}{labels} {value}\n", self.name);
            self.page.text.push_str(&line);
        }
    }
}

fn labels_text(labels: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (name, value) in labels {
        let before = if text.is_empty() { '{' } else { ',' };
        // Writing to a string cannot fail.
        let _ = write!(text, "{before}{name}=\"{}\"", escaped(value));
    }
    if !text.is_empty() {
        text.push('}');
    }
    text
}

fn escaped(value: &str) -> String {
    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
    escaped.replace('\n', "\\n")
}

fn is_name(name: &str) -> bool {
    let mut letters = name.chars();
    let first = letters
        .next()
        .is_some_and(|c| c.is_ascii_alphabetic() || c == '_');
    first && letters.all(|c| c.is_ascii_alphanumeric() || c == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_family_has_one_help_and_type() {
        let mut page = MetricsPage::default();
        let mut family = page.family(
            "weft_packets_total",
            MetricKind::Counter,
            "Packets, in \\ and\nout.",
        );
        family.sample(&[("direction", "in"), ("service", "web")], 7);
        family.sample(&[("direction", "out"), ("service", "web")], u64::MAX);
        family.sample(&[("direction", "in"), ("service", "web")], 8);
        page.single("weft_term", MetricKind::Gauge, "Term.", 3);
        assert_eq!(
            page.finish(),
            "# HELP weft_packets_total Packets, in \\\\ and\\nout.\n\
             # TYPE weft_packets_total counter\n\
             weft_packets_total{direction=\"in\",service=\"web\"} 7\n\
             weft_packets_total{direction=\"out\",service=\"web\"} 18446744073709551615\n\
             # HELP weft_term Term.\n\
             # TYPE weft_term gauge\n\
             weft_term 3\n\
             # HELP weft_metrics_omitted_samples Samples omitted because of the size limit.\n\
             # TYPE weft_metrics_omitted_samples gauge\n\
             weft_metrics_omitted_samples 0\n"
        );
    }

    #[test]
    fn labels_may_have_any_text() {
        let mut page = MetricsPage::default();
        let mut family = page.family("weft_x", MetricKind::Gauge, "X.");
        family.sample(&[("name", "a\"b\\c\nd,e}")], 1);
        let text = page.finish();
        assert!(
            text.contains("weft_x{name=\"a\\\"b\\\\c\\nd,e}\"} 1\n"),
            "{text}"
        );
    }

    #[test]
    fn excess_samples_are_dropped_and_counted() {
        let mut page = MetricsPage::limited(200);
        let mut family = page.family("weft_x", MetricKind::Gauge, "X.");
        for number in 0..100 {
            family.sample(&[("number", &number.to_string())], number);
        }
        let text = page.finish();
        let written = text
            .lines()
            .filter(|line| line.starts_with("weft_x{"))
            .count();
        assert!((1..20).contains(&written), "{text}");
        let omitted = format!("weft_metrics_omitted_samples {}\n", 100 - written);
        assert!(text.ends_with(&omitted), "{text}");
    }
}

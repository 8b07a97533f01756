//! Metrics of network policies.

use weft_enforcement::DenialTotal;

use crate::metrics::MetricKind::Counter;
use crate::metrics::MetricsPage;

pub(super) fn page(page: &mut MetricsPage, totals: &[DenialTotal]) {
    let help = "First packets of connections that a policy has denied or audited.";
    let mut family = page.family("weft_policy_packets_total", Counter, help);
    for total in totals {
        let outcome = if total.is_audited {
            "audited"
        } else {
            "denied"
        };
        let [from, to] = &total.ends;
        let labels = [
            ("policy", &*total.policy),
            ("outcome", outcome),
            ("from", from),
            ("to", to),
        ];
        family.sample(&labels, total.packets);
    }
}

//! Metrics of floating IPs.

use weft_api::types::FloatingIp;

use crate::metrics::MetricKind::Gauge;
use crate::metrics::MetricsPage;

pub(super) fn page(page: &mut MetricsPage, rows: &[FloatingIp]) {
    let help = "1 with the holder of a floating IP as this node sees it; 0 if it knows none.";
    let mut family = page.family("weft_floating_ip_holder", Gauge, help);
    for row in rows {
        let labels = [
            ("address", &*row.address),
            ("holder", row.holder.as_deref().unwrap_or_default()),
        ];
        family.sample(&labels, u64::from(row.holder.is_some()));
    }
}

# Alert rules for weft; prometheus.yml has the matching job. Rules about the whole cluster use the leader's metrics,
# because an isolated node reports an outdated state.
groups:
  - name: weft-cluster
    rules:
      - alert: WeftAgentDown
        expr: up{job=~"weft.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The agent at {{ $labels.instance }} does not answer Prometheus.
          remedy: Run `systemctl status weft` and `weft doctor` on that host.

      - alert: WeftHostProblems
        expr: sum by (job, instance) (weft_problems) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The host at {{ $labels.instance }} reports problems, such as its disk, certificate or firewall.
          remedy: Run `weft doctor` on that host.

      - alert: WeftClusterErrors
        expr: max by (job, check, node) (weft_findings{severity="error"} and on (job, instance) weft_leader == 1) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The check {{ $labels.check }} fails in {{ $labels.job }} {{ $labels.node }}.
          remedy: Run `weft doctor` on a manager.

      - alert: WeftNoLeader
        expr: max by (job) (weft_leader_known) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.job }} has no leader, so changes fail.
          remedy: Start or unlock a majority of the managers; `weft doctor` names the missing ones.

      - alert: WeftNodeIsolated
        expr: weft_leader_known == 0 and on (job) weft_leader == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The agent at {{ $labels.instance }} has no contact with the leader.
          remedy: Run `weft doctor` on that host.

      - alert: WeftManagerUnreachable
        expr: |
          max by (job) (
            weft_managers{count="total"} - ignoring (count) weft_managers{count="reachable"}
            and on (job, instance) weft_leader == 1
          ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The leader of {{ $labels.job }} cannot reach {{ $value }} of the managers.
          remedy: Repair or replace these managers before the majority is lost; `weft status` names them.

      - alert: WeftNodeDown
        expr: max by (job) (weft_nodes{status="down"} and on (job, instance) weft_leader == 1) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.job }} has lost {{ $value }} of its nodes.
          remedy: Find them with `weft node ls`; start their agents, or remove them with `weft node rm`.

  - name: weft-services
    rules:
      - alert: WeftServiceDown
        expr: |
          sum by (job, service) (weft_service_backends{state="ready"} and on (job, instance) weft_leader == 1) == 0
          and
          sum by (job, service) (weft_service_backends{state!="draining"} and on (job, instance) weft_leader == 1) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Service {{ $labels.service }} has backends, but none is ready.
          remedy: Run `weft service inspect {{ $labels.service }}`.

      - alert: WeftBackendUnhealthy
        expr: |
          max by (job, service) (weft_service_backends{state="unhealthy"} and on (job, instance) weft_leader == 1) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Backends of service {{ $labels.service }} fail their health check.
          remedy: Find them with `weft service inspect {{ $labels.service }}`, and read their logs.

      - alert: WeftNoTaskRunning
        expr: |
          max by (job, service) (
            weft_service_replicas{count="desired"} > 0 and ignoring (count) weft_service_replicas{count="running"} == 0
            and on (job, instance) weft_leader == 1
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No task of service {{ $labels.service }} runs.
          remedy: Run `docker service ps --no-trunc {{ $labels.service }}`.

      - alert: WeftTasksMissing
        expr: |
          max by (job, service) (
            weft_service_replicas{count="desired"} - ignoring (count) weft_service_replicas{count="running"}
            and on (job, instance) weft_leader == 1
          ) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Service {{ $labels.service }} lacks {{ $value }} of its tasks.
          remedy: Run `docker service ps --no-trunc {{ $labels.service }}`.

      - alert: WeftTaskWarnings
        expr: max by (job, service) (weft_service_task_warnings and on (job, instance) weft_leader == 1) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Service {{ $labels.service }} has a paused update or problems with its tasks.
          remedy: Run `weft doctor` on a manager.

  - name: weft-hosts
    rules:
      - alert: WeftKernelBehind
        expr: weft_applied_revision < weft_revision offset 2m
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: The kernel at {{ $labels.instance }} is minutes behind the cluster's state.
          remedy: Run `weft status` and `journalctl -u weft` on that host.

      - alert: WeftReconcileFailing
        expr: rate(weft_reconcile_errors_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The agent at {{ $labels.instance }} keeps failing to program the kernel.
          remedy: Run `weft status` on that host; it names the objects and the reasons.

      - alert: WeftRepeatedRepairs
        expr: changes(weft_kernel_repairs_total[30m]) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Another program keeps changing weft's devices or rules at {{ $labels.instance }}.
          remedy: Find the changes with `weft events --since 1h` on that host, and reconfigure the program.

      - alert: WeftDnsUnavailable
        expr: weft_dns_containers{state="failed"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Containers at {{ $labels.instance }} have no DNS.
          remedy: Run `weft doctor` on that host; `weft endpoint inspect` shows the reason.

      - alert: WeftDnsUpstreamFailing
        expr: |
          sum by (job, instance) (rate(weft_dns_queries_total{result="failed"}[5m]))
          / sum by (job, instance) (rate(weft_dns_queries_total{result=~"failed|forwarded"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 10 % of the external DNS queries at {{ $labels.instance }} fail.
          remedy: Check the name servers in that host's /etc/resolv.conf.

      - alert: WeftEncryptionBlocked
        expr: weft_encryption_protected == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Encrypted networks carry no traffic between {{ $labels.instance }} and {{ $labels.peer }}.
          remedy: Run `weft doctor` on both hosts.

      - alert: WeftForgedSource
        expr: rate(weft_forged_frames_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Endpoint {{ $labels.endpoint }} on {{ $labels.network }} sends from an address that it does not own.
          remedy: Check the container's addresses and routes; weft drops these frames.

      - alert: WeftForeignTunnelPackets
        expr: sum by (job, instance) (rate(weft_guard_dropped_total[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Hosts outside the cluster send tunnel packets to {{ $labels.instance }}.
          remedy: Look for a removed node or for NAT between nodes; limit the tunnel's port to the cluster's hosts.

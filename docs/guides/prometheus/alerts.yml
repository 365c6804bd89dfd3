# Rules for alerts. Each has a test in alerts_test.yml.
groups:
  - name: erlmcp
    rules:
      - alert: ErlmcpNodeUnreachable
        expr: max by (job) (erlmcp_nodes_unreachable) > 0
        for: 1m
        annotations:
          summary: "Nodes that do not respond to the others: {{ $value }}"
          action: "erlmcp-node status names them. Start them again, or remove them if they are lost for good."
      - alert: ErlmcpNoLeader
        expr: max by (job) (erlmcp_raft_has_leader) == 0
        for: 30s
        annotations:
          summary: "The cluster has no leader, because too few voting nodes respond"
          action: "Start the nodes that do not respond. Clients are served meanwhile, but limits and members cannot change."
      - alert: ErlmcpConnectionsNearLimit
        expr: sum by (job) (erlmcp_connections_open) / sum by (job) (erlmcp_connections_limit) > 0.9
        for: 5m
        annotations:
          summary: "{{ $value | humanizePercentage }} of the client connections are in use"
          action: "Add a node, or raise the limit with erlmcp-node quota set."
      - alert: ErlmcpRefusesClients
        expr: >
          sum by (job, reason) (rate({__name__=~"erlmcp_(connections|messages)_refused_total",
          reason!~"stopping|draining"}[5m])) > 1
        for: 5m
        annotations:
          summary: "{{ $value | humanize }} connections or messages per second are refused: {{ $labels.reason }}"
          action: "docs/reference/refusals.md explains each reason."
      - alert: ErlmcpUpstreamDown
        expr: min by (job, upstream) (erlmcp_upstream_up) == 0
        for: 2m
        annotations:
          summary: "The upstream {{ $labels.upstream }} does not work on at least one node"
          action: "erlmcp-node upstream list shows the cause."
      - alert: ErlmcpErrors
        # Invalid requests and errors within results are left out: the node cannot prevent them.
        expr: >
          sum by (job) (rate(erlmcp_requests_failed_total{error_type!~"-32600|-32601|-32602|tool_error"}[5m]))
          / sum by (job) (rate(mcp_server_operation_duration_seconds_count[5m])) > 0.05
        for: 5m
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests fail"
          action: "Look at erlmcp_requests_failed_total by error_type, and at erlmcp-node upstream list."
      - alert: ErlmcpSlow
        expr: >
          histogram_quantile(0.99, sum by (job, le) (rate(mcp_server_operation_duration_seconds_bucket[5m]))) > 2
        for: 5m
        annotations:
          summary: "1 % of the requests take longer than {{ $value | humanizeDuration }}"
          action: "/cluster/latency shows the times of each method, upstream and tool."
      - alert: ErlmcpOpenFiles
        expr: process_open_fds{job="erlmcp"} / process_max_fds > 0.8
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the files that it may open"
          action: "Raise the limit on open files of the service (LimitNOFILE in systemd), then restart the node."

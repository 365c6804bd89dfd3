# Each alert fires when it should, and not with the values of a healthy cluster:
#   promtool test rules docs/guides/prometheus/alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: a healthy cluster has no alerts
    interval: 30s
    input_series:
      - {series: 'erlmcp_nodes_unreachable{job="erlmcp",instance="a"}', values: 0x60}
      - {series: 'erlmcp_raft_has_leader{job="erlmcp",instance="a"}', values: 1x60}
      - {series: 'erlmcp_connections_open{job="erlmcp",instance="a",transport="http"}', values: 800x60}
      - {series: 'erlmcp_connections_limit{job="erlmcp",instance="a"}', values: 1000x60}
      - {series: 'erlmcp_connections_refused_total{job="erlmcp",instance="a",reason="stopping"}', values: 0+900x60}
      - {series: 'erlmcp_messages_refused_total{job="erlmcp",instance="a",reason="too_fast"}', values: 0+20x60}
      - {series: 'erlmcp_upstream_up{job="erlmcp",instance="a",upstream="docs"}', values: 1x60}
      - {series: 'erlmcp_requests_failed_total{job="erlmcp",instance="a",error_type="tool_error"}', values: 0+900x60}
      - {series: 'erlmcp_requests_failed_total{job="erlmcp",instance="a",error_type="-32603"}', values: 0+9x60}
      - {series: 'mcp_server_operation_duration_seconds_count{job="erlmcp",instance="a"}', values: 0+1000x60}
      - {series: 'mcp_server_operation_duration_seconds_bucket{job="erlmcp",instance="a",le="1.0"}', values: 0+1000x60}
      - {series: 'mcp_server_operation_duration_seconds_bucket{job="erlmcp",instance="a",le="+Inf"}', values: 0+1000x60}
      - {series: 'process_open_fds{job="erlmcp",instance="a"}', values: 700x60}
      - {series: 'process_max_fds{job="erlmcp",instance="a"}', values: 1000x60}
    alert_rule_test:
      - {eval_time: 20m, alertname: ErlmcpNodeUnreachable}
      - {eval_time: 20m, alertname: ErlmcpNoLeader}
      - {eval_time: 20m, alertname: ErlmcpConnectionsNearLimit}
      - {eval_time: 20m, alertname: ErlmcpRefusesClients}
      - {eval_time: 20m, alertname: ErlmcpUpstreamDown}
      - {eval_time: 20m, alertname: ErlmcpErrors}
      - {eval_time: 20m, alertname: ErlmcpSlow}
      - {eval_time: 20m, alertname: ErlmcpOpenFiles}

  - name: a node is gone, as one of the others sees it
    interval: 30s
    input_series:
      - {series: 'erlmcp_nodes_unreachable{job="erlmcp",instance="a"}', values: 1x20}
      - {series: 'erlmcp_nodes_unreachable{job="erlmcp",instance="b"}', values: 0x20}
    alert_rule_test:
      - {eval_time: 30s, alertname: ErlmcpNodeUnreachable}
      - eval_time: 2m
        alertname: ErlmcpNodeUnreachable
        exp_alerts:
          - exp_labels: {job: erlmcp}
            exp_annotations:
              summary: "Nodes that do not respond to the others: 1"
              action: erlmcp-node status names them. Start them again, or remove them if they are lost for good.

  - name: no node has a leader
    interval: 30s
    input_series:
      - {series: 'erlmcp_raft_has_leader{job="erlmcp",instance="a"}', values: 0x20}
      - {series: 'erlmcp_raft_has_leader{job="erlmcp",instance="b"}', values: 1x4 0x10}
    alert_rule_test:
      - {eval_time: 2m, alertname: ErlmcpNoLeader}
      - eval_time: 4m
        alertname: ErlmcpNoLeader
        exp_alerts:
          - exp_labels: {job: erlmcp}
            exp_annotations:
              summary: The cluster has no leader, because too few voting nodes respond
              action: Start the nodes that do not respond. Clients are served meanwhile, but limits and members cannot change.

  - name: the connections of all nodes together are nearly used up
    interval: 30s
    input_series:
      - {series: 'erlmcp_connections_open{job="erlmcp",instance="a",transport="http"}', values: 1000x30}
      - {series: 'erlmcp_connections_open{job="erlmcp",instance="b",transport="http"}', values: 850x30}
      - {series: 'erlmcp_connections_limit{job="erlmcp",instance="a"}', values: 1000x30}
      - {series: 'erlmcp_connections_limit{job="erlmcp",instance="b"}', values: 1000x30}
    alert_rule_test:
      - eval_time: 10m
        alertname: ErlmcpConnectionsNearLimit
        exp_alerts:
          - exp_labels: {job: erlmcp}
            exp_annotations:
              summary: 92.5% of the client connections are in use
              action: Add a node, or raise the limit with erlmcp-node quota set.

  - name: clients are refused
    interval: 30s
    input_series:
      - {series: 'erlmcp_connections_refused_total{job="erlmcp",instance="a",reason="limit_reached"}', values: 0+60x40}
    alert_rule_test:
      - eval_time: 15m
        alertname: ErlmcpRefusesClients
        exp_alerts:
          - exp_labels: {job: erlmcp, reason: limit_reached}
            exp_annotations:
              summary: "2 connections or messages per second are refused: limit_reached"
              action: docs/reference/refusals.md explains each reason.

  - name: an upstream is down on one of two nodes
    interval: 30s
    input_series:
      - {series: 'erlmcp_upstream_up{job="erlmcp",instance="a",upstream="docs"}', values: 1x20}
      - {series: 'erlmcp_upstream_up{job="erlmcp",instance="b",upstream="docs"}', values: 0x20}
    alert_rule_test:
      - eval_time: 5m
        alertname: ErlmcpUpstreamDown
        exp_alerts:
          - exp_labels: {job: erlmcp, upstream: docs}
            exp_annotations:
              summary: The upstream docs does not work on at least one node
              action: erlmcp-node upstream list shows the cause.

  - name: requests fail and are slow
    interval: 30s
    input_series:
      - {series: 'erlmcp_requests_failed_total{job="erlmcp",instance="a",error_type="-32603"}', values: 0+100x40}
      - {series: 'mcp_server_operation_duration_seconds_count{job="erlmcp",instance="a"}', values: 0+1000x40}
      - {series: 'mcp_server_operation_duration_seconds_bucket{job="erlmcp",instance="a",le="5.0"}', values: 0+500x40}
      - {series: 'mcp_server_operation_duration_seconds_bucket{job="erlmcp",instance="a",le="10.0"}', values: 0+1000x40}
      - {series: 'mcp_server_operation_duration_seconds_bucket{job="erlmcp",instance="a",le="+Inf"}', values: 0+1000x40}
    alert_rule_test:
      - eval_time: 15m
        alertname: ErlmcpErrors
        exp_alerts:
          - exp_labels: {job: erlmcp}
            exp_annotations:
              summary: 10% of the requests fail
              action: Look at erlmcp_requests_failed_total by error_type, and at erlmcp-node upstream list.
      - eval_time: 15m
        alertname: ErlmcpSlow
        exp_alerts:
          - exp_labels: {job: erlmcp}
            exp_annotations:
              summary: 1 % of the requests take longer than 9.9s
              action: /cluster/latency shows the times of each method, upstream and tool.

  - name: a node has many open files
    interval: 30s
    input_series:
      - {series: 'process_open_fds{job="erlmcp",instance="a"}', values: 900x30}
      - {series: 'process_max_fds{job="erlmcp",instance="a"}', values: 1000x30}
      - {series: 'process_open_fds{job="other",instance="b"}', values: 900x30}
      - {series: 'process_max_fds{job="other",instance="b"}', values: 1000x30}
    alert_rule_test:
      - eval_time: 10m
        alertname: ErlmcpOpenFiles
        exp_alerts:
          - exp_labels: {job: erlmcp, instance: a}
            exp_annotations:
              summary: a uses 90% of the files that it may open
              action: Raise the limit on open files of the service (LimitNOFILE in systemd), then restart the node.

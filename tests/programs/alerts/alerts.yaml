# promtool test rules tests/programs/alerts/alerts.yaml
#
# Each alert has one timeline with a sample each minute: all is well, something is wrong, and then its metric is gone.
# An alert whose metric is gone ends, because OverlayOperatorDown or OverlayDaemonMetricsMissing fires instead.
# Only an alert with the label namespace counts: a default AlertmanagerConfig routes no other.
rule_files: [../../../charts/overlay-operator/files/alerts.yaml]
tests:
  - name: OverlayOperatorDown
    interval: 1m
    input_series:
      - series: overlay_operator_leader
        values: 1+0x15 0+0x15 stale
    promql_expr_test:
      - expr: &OperatorDown count(ALERTS{alertname="OverlayOperatorDown",alertstate="firing",namespace!=""})
        eval_time: 15m
        exp_samples: [] # well
      - { expr: *OperatorDown, eval_time: 19m, exp_samples: [] } # not for long enough
      - { expr: *OperatorDown, eval_time: 30m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *OperatorDown, eval_time: 50m, exp_samples: [{ value: 1 }] } # gone
  - name: OverlayOperatorFailing
    interval: 1m
    input_series:
      - series: overlay_operator_watch_errors_total
        values: 0+0x25 0+1x25 stale
    promql_expr_test:
      - expr: &OperatorFailing count(ALERTS{alertname="OverlayOperatorFailing",alertstate="firing",namespace!=""})
        eval_time: 25m
        exp_samples: [] # well
      - { expr: *OperatorFailing, eval_time: 39m, exp_samples: [] } # not for long enough
      - { expr: *OperatorFailing, eval_time: 50m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *OperatorFailing, eval_time: 70m, exp_samples: [] } # gone
  - name: OverlayMeshNotReady
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_ready{namespace="shop",name="mesh"}
        values: 1+0x25 0+0x25 stale
    promql_expr_test:
      - expr: &MeshNotReady count(ALERTS{alertname="OverlayMeshNotReady",alertstate="firing",namespace!=""})
        eval_time: 25m
        exp_samples: [] # well
      - { expr: *MeshNotReady, eval_time: 39m, exp_samples: [] } # not for long enough
      - { expr: *MeshNotReady, eval_time: 50m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *MeshNotReady, eval_time: 70m, exp_samples: [] } # gone
  - name: OverlayMeshDown
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_ready_replicas{namespace="shop",name="mesh"}
        values: 1+0x15 0+0x15 stale
      - series: overlay_operator_overlaynode_ready{namespace="shop",name="mesh"}
        values: 0+0x50
    promql_expr_test:
      - expr: &MeshDown count(ALERTS{alertname="OverlayMeshDown",alertstate="firing",namespace!=""})
        eval_time: 15m
        exp_samples: [] # well
      - { expr: *MeshDown, eval_time: 19m, exp_samples: [] } # not for long enough
      - { expr: *MeshDown, eval_time: 30m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *MeshDown, eval_time: 50m, exp_samples: [] } # gone
  - name: OverlayMeshPartitioned
    interval: 1m
    input_series:
      - series: overlay_peers_connected{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 2+0x20 1+0x20 stale
      - series: overlay_peers_configured{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 2+0x60
      - series: overlay_operator_overlaynode_ready{namespace="shop",name="mesh"}
        values: 1+0x60
    promql_expr_test:
      - expr: &MeshPartitioned count(ALERTS{alertname="OverlayMeshPartitioned",alertstate="firing",namespace!=""})
        eval_time: 20m
        exp_samples: [] # well
      - { expr: *MeshPartitioned, eval_time: 29m, exp_samples: [] } # not for long enough
      - { expr: *MeshPartitioned, eval_time: 40m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *MeshPartitioned, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayDaemonsNotCurrent
    interval: 1m
    input_series:
      - series: overlay_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-0",reason="isolated"}
        values: 0+0x10 1+0x2 0+0x11 stale
      - series: overlay_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-0",reason="partition"}
        values: 0+0x13 1+0x11 stale
    promql_expr_test:
      - expr: &DaemonsNotCurrent count(ALERTS{alertname="OverlayDaemonsNotCurrent",alertstate="firing",namespace!=""})
        eval_time: 10m
        exp_samples: [] # well
      - { expr: *DaemonsNotCurrent, eval_time: 15m, exp_samples: [] } # not for long enough
      - { expr: *DaemonsNotCurrent, eval_time: 16m, exp_samples: [{ value: 1 }] } # wrong, although the reason has changed
      - { expr: *DaemonsNotCurrent, eval_time: 30m, exp_samples: [] } # gone
  - name: OverlayDaemonMetricsMissing
    interval: 1m
    input_series:
      - series: overlay_ready{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 1+0x25 stale
      - series: overlay_operator_overlaynode_ready_replicas{namespace="shop",name="mesh"}
        values: 3+0x70
    promql_expr_test:
      - expr: &DaemonMetricsMissing count(ALERTS{alertname="OverlayDaemonMetricsMissing",alertstate="firing",namespace!=""})
        eval_time: 25m
        exp_samples: [] # well
      - { expr: *DaemonMetricsMissing, eval_time: 39m, exp_samples: [] } # not for long enough
      - { expr: *DaemonMetricsMissing, eval_time: 70m, exp_samples: [{ value: 1 }] } # gone
  - name: OverlayMeshUnmanaged
    interval: 1m
    input_series:
      - series: overlay_operator_leader
        values: 1+0x80
      - series: overlay_operator_overlaynode_ready{namespace="shop",name="mesh"}
        values: 1+0x25 stale
      - series: overlay_ready{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 1+0x55 stale
    promql_expr_test:
      - expr: &MeshUnmanaged count(ALERTS{alertname="OverlayMeshUnmanaged",alertstate="firing",namespace!=""})
        eval_time: 25m
        exp_samples: [] # well
      - { expr: *MeshUnmanaged, eval_time: 39m, exp_samples: [] } # not for long enough
      - { expr: *MeshUnmanaged, eval_time: 50m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *MeshUnmanaged, eval_time: 70m, exp_samples: [] } # gone
  - name: OverlayMeshPaused
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_paused{namespace="shop",name="mesh"}
        values: 0+0x10 1+0x1450 stale
    promql_expr_test:
      - expr: &MeshPaused count(ALERTS{alertname="OverlayMeshPaused",alertstate="firing",namespace!=""})
        eval_time: 10m
        exp_samples: [] # well
      - { expr: *MeshPaused, eval_time: 1449m, exp_samples: [] } # not for long enough
      - { expr: *MeshPaused, eval_time: 1460m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *MeshPaused, eval_time: 1480m, exp_samples: [] } # gone
  - name: OverlayCAExpiring
    interval: 1m
    input_series:
      - series: overlay_operator_ca_expiry_timestamp_seconds{pod="leader"}
        values: 9000000+0x70 1000000+0x70 stale
      - series: overlay_operator_ca_expiry_timestamp_seconds{pod="standby"}
        values: 0+0x160
    promql_expr_test:
      - expr: &CAExpiring count(ALERTS{alertname="OverlayCAExpiring",alertstate="firing",namespace!=""})
        eval_time: 70m
        exp_samples: [] # well
      - { expr: *CAExpiring, eval_time: 129m, exp_samples: [] } # not for long enough
      - { expr: *CAExpiring, eval_time: 140m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *CAExpiring, eval_time: 160m, exp_samples: [] } # gone
  - name: OverlayRenewalFailing
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_trust_ready{namespace="shop",name="mesh"}
        values: 1+0x25 0+0x25 stale
      - series: overlay_operator_overlaynode_ready_replicas{namespace="shop",name="mesh"}
        values: 3+0x70
    promql_expr_test:
      - expr: &RenewalFailing count(ALERTS{alertname="OverlayRenewalFailing",alertstate="firing",namespace!=""})
        eval_time: 25m
        exp_samples: [] # well
      - { expr: *RenewalFailing, eval_time: 39m, exp_samples: [] } # not for long enough
      - { expr: *RenewalFailing, eval_time: 50m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *RenewalFailing, eval_time: 70m, exp_samples: [] } # gone
  - name: OverlayCertificateExpiring
    interval: 1m
    input_series:
      - series: overlay_certificate_expiry_timestamp_seconds{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 86400+0x20 3600+0x20 stale
    promql_expr_test:
      - expr: &CertificateExpiring count(ALERTS{alertname="OverlayCertificateExpiring",alertstate="firing",namespace!=""})
        eval_time: 20m
        exp_samples: [] # well
      - { expr: *CertificateExpiring, eval_time: 29m, exp_samples: [] } # not for long enough
      - { expr: *CertificateExpiring, eval_time: 40m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *CertificateExpiring, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayTokenExpiring
    interval: 1m
    input_series:
      - series: overlay_token_expiry_timestamp_seconds{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 86400+0x20 3600+0x20 stale
    promql_expr_test:
      - expr: &TokenExpiring count(ALERTS{alertname="OverlayTokenExpiring",alertstate="firing",namespace!=""})
        eval_time: 20m
        exp_samples: [] # well
      - { expr: *TokenExpiring, eval_time: 29m, exp_samples: [] } # not for long enough
      - { expr: *TokenExpiring, eval_time: 40m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *TokenExpiring, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlaySessionsRefused
    interval: 1m
    input_series:
      - series: overlay_memory_refused_sessions_total{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 0+0x20 0+1x20 stale
      - series: overlay_memory_refused_sessions_total{namespace="shop",overlay_rustyonions_io_name="burst"}
        values: 0+0x4 90+0x55
    promql_expr_test:
      - expr: &SessionsRefused count(ALERTS{alertname="OverlaySessionsRefused",alertstate="firing",namespace!=""})
        eval_time: 20m
        exp_samples: [] # well
      - { expr: *SessionsRefused, eval_time: 25m, exp_samples: [] } # not for long enough
      - { expr: *SessionsRefused, eval_time: 30m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *SessionsRefused, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayWritesShed
    interval: 1m
    input_series:
      - series: overlay_rejected_total{namespace="shop",overlay_rustyonions_io_name="mesh",reason="degraded"}
        values: 0+0x20 0+1x20 stale
      - series: overlay_rejected_total{namespace="shop",overlay_rustyonions_io_name="mesh",reason="quota"}
        values: 0+1x60
    promql_expr_test:
      - expr: &WritesShed count(ALERTS{alertname="OverlayWritesShed",alertstate="firing",namespace!=""})
        eval_time: 20m
        exp_samples: [] # well
      - { expr: *WritesShed, eval_time: 29m, exp_samples: [] } # not for long enough
      - { expr: *WritesShed, eval_time: 40m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *WritesShed, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayWritesShed while nobody writes
    interval: 1m
    input_series:
      - series: overlay_shedding{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 0+0x20 1+0x20 stale
    promql_expr_test:
      - expr: &Shedding count(ALERTS{alertname="OverlayWritesShed",alertstate="firing",namespace!=""})
        eval_time: 20m
        exp_samples: [] # well
      - { expr: *Shedding, eval_time: 29m, exp_samples: [] } # not for long enough
      - { expr: *Shedding, eval_time: 40m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *Shedding, eval_time: 60m, exp_samples: [] } # gone
  # It goes by time, and ignores a burst each minute.
  - name: OverlayGossipThrottled
    interval: 1m
    input_series:
      - series: overlay_gossip_throttled_time_ratio{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-0"}
        values: 0+0x20 1+0x20 stale
      - series: overlay_gossip_throttled_time_ratio{namespace="shop",overlay_rustyonions_io_name="bursts",pod="bursts-0"}
        values: 0.3+0x60
      - series: overlay_gossip_throttled_time_ratio{namespace="shop",overlay_rustyonions_io_name="bursts",pod="bursts-1"}
        values: 0.3+0x60
      - series: overlay_gossip_throttled_total{namespace="shop",overlay_rustyonions_io_name="bursts",pod="bursts-0",bottleneck="links"}
        values: 0+900x60
    promql_expr_test:
      - expr: &GossipThrottled count(ALERTS{alertname="OverlayGossipThrottled",alertstate="firing",namespace!=""})
        eval_time: 20m
        exp_samples: [] # well
      - { expr: *GossipThrottled, eval_time: 29m, exp_samples: [] } # not for long enough
      - { expr: *GossipThrottled, eval_time: 40m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *GossipThrottled, eval_time: 60m, exp_samples: [] } # gone
  # It goes by time, and ignores a burst each minute.
  - name: OverlayRequestsThrottled
    interval: 1m
    input_series:
      - series: overlay_requests_throttled_time_ratio{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-0"}
        values: 0+0x20 1+0x20 stale
      - series: overlay_requests_throttled_time_ratio{namespace="shop",overlay_rustyonions_io_name="bursts",pod="bursts-0"}
        values: 0.3+0x60
      - series: overlay_requests_throttled_time_ratio{namespace="shop",overlay_rustyonions_io_name="bursts",pod="bursts-1"}
        values: 0.3+0x60
      - series: overlay_rejected_total{namespace="shop",overlay_rustyonions_io_name="bursts",pod="bursts-0",reason="quota"}
        values: 0+900x60
    promql_expr_test:
      - expr: &RequestsThrottled count(ALERTS{alertname="OverlayRequestsThrottled",alertstate="firing",namespace!=""})
        eval_time: 20m
        exp_samples: [] # well
      - { expr: *RequestsThrottled, eval_time: 35m, exp_samples: [] } # not for long enough
      - { expr: *RequestsThrottled, eval_time: 40m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *RequestsThrottled, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayMessagesLost
    interval: 1m
    input_series:
      - series: overlay_gossip_lost_total{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 0+0x10 0+1x10 stale
    promql_expr_test:
      - expr: &MessagesLost count(ALERTS{alertname="OverlayMessagesLost",alertstate="firing",namespace!=""})
        eval_time: 10m
        exp_samples: [] # well
      - { expr: *MessagesLost, eval_time: 20m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *MessagesLost, eval_time: 40m, exp_samples: [] } # gone
  - name: OverlayValuesDiffer
    interval: 1m
    input_series:
      - series: overlay_value_differing_peers{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 0+0x10 1+0x15 stale
    promql_expr_test:
      - expr: &ValuesDiffer count(ALERTS{alertname="OverlayValuesDiffer",alertstate="firing",namespace!=""})
        eval_time: 12m
        exp_samples: [] # well
      - { expr: *ValuesDiffer, eval_time: 25m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *ValuesDiffer, eval_time: 40m, exp_samples: [] } # gone
  - name: OverlayValuesReturned
    interval: 1m
    input_series:
      - series: overlay_values_returned_total{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 0+0x10 3+0x80 stale
    promql_expr_test:
      - expr: &ValuesReturned count(ALERTS{alertname="OverlayValuesReturned",alertstate="firing",namespace!=""})
        eval_time: 10m
        exp_samples: [] # well
      - { expr: *ValuesReturned, eval_time: 20m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *ValuesReturned, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayValuesUnknown
    interval: 1m
    input_series:
      - series: overlay_value_unknown_sources{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 0+0x10 1+0x15 stale
    promql_expr_test:
      - expr: &ValuesUnknown count(ALERTS{alertname="OverlayValuesUnknown",alertstate="firing",namespace!=""})
        eval_time: 15m
        exp_samples: [] # well
      - { expr: *ValuesUnknown, eval_time: 25m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *ValuesUnknown, eval_time: 40m, exp_samples: [] } # gone
  - name: OverlayValuesRefused
    interval: 1m
    input_series:
      - series: overlay_values_wrong_clock{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 0+0x10 1+0x15 stale
    promql_expr_test:
      - expr: &ValuesRefused count(ALERTS{alertname="OverlayValuesRefused",alertstate="firing",namespace!=""})
        eval_time: 15m
        exp_samples: [] # well
      - { expr: *ValuesRefused, eval_time: 25m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *ValuesRefused, eval_time: 40m, exp_samples: [] } # gone
  - name: OverlayValuesRefused counts lost keys
    interval: 1m
    input_series:
      - series: overlay_values{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 50+0x40
      - series: overlay_value_keys_limit{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 100+0x40
      - series: overlay_values_lost_contents{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 0+0x20 45+0x19
    promql_expr_test:
      - { expr: *ValuesRefused, eval_time: 15m, exp_samples: [] }
      - { expr: *ValuesRefused, eval_time: 35m, exp_samples: [{ value: 1 }] }
  - name: OverlayValuesRefused counts no tombstones
    interval: 1m
    input_series:
      - series: overlay_value_bytes{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 95+0x40 stale
      - series: overlay_value_bytes_limit{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 100+0x40 stale
      - series: overlay_value_tombstone_bytes{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 50+0x20 0+0x19 stale
    promql_expr_test:
      - expr: &Tombstones count(ALERTS{alertname="OverlayValuesRefused",alertstate="firing",namespace!=""})
        eval_time: 15m
        exp_samples: [] # well
      - { expr: *Tombstones, eval_time: 35m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *Tombstones, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayValuesRefused when writes keep finding no room
    interval: 1m
    input_series:
      - series: overlay_value_capacity_refusals_total{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 0 1+0x19 2+1x19 stale
    promql_expr_test:
      - expr: &NoRoom count(ALERTS{alertname="OverlayValuesRefused",alertstate="firing",namespace!=""})
        eval_time: 15m
        exp_samples: [] # well
      - { expr: *NoRoom, eval_time: 35m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *NoRoom, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayValueContentLost
    interval: 1m
    input_series:
      - series: overlay_values_lost_contents{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 0+0x20 1+0x19 stale
    promql_expr_test:
      - expr: &ContentLost count(ALERTS{alertname="OverlayValueContentLost",alertstate="firing",namespace!=""})
        eval_time: 15m
        exp_samples: [] # well
      - { expr: *ContentLost, eval_time: 35m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *ContentLost, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayValuesLost
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_values_lost_timestamp_seconds{namespace="shop",name="mesh"}
        values: 0+0x20 1200+0x80
      - series: overlay_operator_overlaynode_values_lost_timestamp_seconds{namespace="shop",name="deleted"}
        values: 0+0x20 1200+0x5 stale
    promql_expr_test:
      - expr: &ValuesLost count(ALERTS{alertname="OverlayValuesLost",alertstate="firing",namespace!=""})
        eval_time: 15m
        exp_samples: [] # well
      - { expr: *ValuesLost, eval_time: 35m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *ValuesLost, eval_time: 85m, exp_samples: [] } # over an hour ago
  - name: OverlayValuesExpiring
    interval: 1m
    input_series:
      # The first end is seven days and 20 minutes away, until the value is set again after 40 minutes.
      - series: overlay_values_default_expiry_seconds{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-0"}
        values: 606000+0x40 2594400+0x10 606000+0x9 stale
      - series: overlay_values_default_expiry_seconds{namespace="shop",overlay_rustyonions_io_name="mesh",pod="loading"}
        values: 0+0x60
      - series: overlay_values_default_expiry_seconds{namespace="shop",overlay_rustyonions_io_name="without-such-values"}
        values: 0+0x60
    promql_expr_test:
      - expr: &ValuesExpiring count(ALERTS{alertname="OverlayValuesExpiring",alertstate="firing",namespace!=""})
        eval_time: 19m
        exp_samples: [] # well
      - { expr: *ValuesExpiring, eval_time: 35m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *ValuesExpiring, eval_time: 45m, exp_samples: [] } # set again
      - { expr: *ValuesExpiring, eval_time: 60m, exp_samples: [{ value: 1 }] } # another value
      - { expr: *ValuesExpiring, eval_time: 70m, exp_samples: [] } # gone
  - name: OverlayConfigMapNotWritten
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_config_maps_unwritten{namespace="shop",name="mesh"}
        values: 0+0x20 1+0x19 stale
    promql_expr_test:
      - expr: &ConfigMapNotWritten count(ALERTS{alertname="OverlayConfigMapNotWritten",alertstate="firing",namespace!=""})
        eval_time: 19m
        exp_samples: [] # well
      - { expr: *ConfigMapNotWritten, eval_time: 39m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *ConfigMapNotWritten, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayFilesRefused
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_files_refused{namespace="shop",name="mesh"}
        values: 0+0x20 2+0x19 stale
    promql_expr_test:
      - expr: &FilesRefused count(ALERTS{alertname="OverlayFilesRefused",alertstate="firing",namespace!=""})
        eval_time: 19m
        exp_samples: [] # well
      - { expr: *FilesRefused, eval_time: 39m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *FilesRefused, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayRolloutFailed
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_rollouts_failed{namespace="shop",name="mesh"}
        values: 0+0x20 1+0x19 stale
    promql_expr_test:
      - expr: &RolloutFailed count(ALERTS{alertname="OverlayRolloutFailed",alertstate="firing",namespace!=""})
        eval_time: 19m
        exp_samples: [] # well
      - { expr: *RolloutFailed, eval_time: 39m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *RolloutFailed, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayRolloutWaiting
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_rollouts_waiting{namespace="shop",name="mesh"}
        values: 0+0x20 1+0x19 stale
    promql_expr_test:
      - expr: &RolloutWaiting count(ALERTS{alertname="OverlayRolloutWaiting",alertstate="firing",namespace!=""})
        eval_time: 19m
        exp_samples: [] # well
      - { expr: *RolloutWaiting, eval_time: 39m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *RolloutWaiting, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayFilesBehind
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_files_expected{namespace="shop",name="mesh"}
        values: 12+0x40 stale
      - series: overlay_operator_overlaynode_files_applied{namespace="shop",name="mesh"}
        values: 10+0x20 11+0x19 stale
      - series: overlay_operator_overlaynode_files_refused{namespace="shop",name="mesh"}
        values: 2+0x20 0+0x19 stale
    promql_expr_test:
      - expr: &FilesBehind count(ALERTS{alertname="OverlayFilesBehind",alertstate="firing",namespace!=""})
        eval_time: 19m
        exp_samples: [] # well
      - { expr: *FilesBehind, eval_time: 39m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *FilesBehind, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayObjectsAtRisk
    interval: 1m
    input_series:
      - series: overlay_objects_unpaired{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 0+0x10 1+0x15 stale
    promql_expr_test:
      - expr: &ObjectsAtRisk count(ALERTS{alertname="OverlayObjectsAtRisk",alertstate="firing",namespace!=""})
        eval_time: 15m
        exp_samples: [] # well
      - { expr: *ObjectsAtRisk, eval_time: 25m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *ObjectsAtRisk, eval_time: 40m, exp_samples: [] } # gone
  - name: OverlayObjectsLost
    interval: 1m
    input_series:
      - series: overlay_objects_abandoned_total{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 0+0x10 3+0x80 stale
    promql_expr_test:
      - expr: &ObjectsLost count(ALERTS{alertname="OverlayObjectsLost",alertstate="firing",namespace!=""})
        eval_time: 10m
        exp_samples: [] # well
      - { expr: *ObjectsLost, eval_time: 12m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *ObjectsLost, eval_time: 40m, exp_samples: [] } # gone
  - name: OverlayStoppedWithObjects
    interval: 1m
    input_series:
      - series: overlay_operator_object_losses_total
        values: 0+0x10 1+0x80 stale
    promql_expr_test:
      - expr: &StoppedWithObjects count(ALERTS{alertname="OverlayStoppedWithObjects",alertstate="firing",namespace!=""})
        eval_time: 10m
        exp_samples: [] # well
      - { expr: *StoppedWithObjects, eval_time: 12m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *StoppedWithObjects, eval_time: 40m, exp_samples: [] } # gone
  - name: OverlaySubscriberGaps
    interval: 1m
    input_series:
      - series: overlay_sidecar_gaps_total{namespace="shop",overlay_rustyonions_io_name="mesh",pod="app"}
        values: 0+0x10 0+1x10 stale
    promql_expr_test:
      - expr: &SubscriberGaps count(ALERTS{alertname="OverlaySubscriberGaps",alertstate="firing",namespace!=""})
        eval_time: 10m
        exp_samples: [] # well
      - { expr: *SubscriberGaps, eval_time: 20m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *SubscriberGaps, eval_time: 40m, exp_samples: [] } # gone
  - name: OverlaySubscriptionsNotCurrent
    interval: 1m
    input_series:
      - series: overlay_sidecar_subscriptions_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="app",reason="disconnected"}
        values: 0+0x10 1+0x2 0+0x11 stale
      - series: overlay_sidecar_subscriptions_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="app",reason="partition"}
        values: 0+0x13 1+0x11 stale
    promql_expr_test:
      - expr: &SubscriptionsNotCurrent count(ALERTS{alertname="OverlaySubscriptionsNotCurrent",alertstate="firing",namespace!=""})
        eval_time: 10m
        exp_samples: [] # well
      - { expr: *SubscriptionsNotCurrent, eval_time: 15m, exp_samples: [] } # not for long enough
      - { expr: *SubscriptionsNotCurrent, eval_time: 16m, exp_samples: [{ value: 1 }] } # wrong, although the reason has changed
      - { expr: *SubscriptionsNotCurrent, eval_time: 30m, exp_samples: [] } # gone
  - name: OverlayFollowersCutOff
    interval: 1m
    input_series:
      - series: overlay_sidecar_sessions_not_current{namespace="shop",pod="cart",reason="disconnected"}
        values: 0+0x20 1+0x16 0+0x3 stale
      - series: overlay_sidecar_sessions_not_current{namespace="shop",pod="cart",reason="isolated"}
        values: 0+0x37 1+0x3 stale
      - series: overlay_sidecar_sessions_not_current{namespace="shop",pod="restarts",reason="disconnected"}
        values: 0+0x13 1 1 0 1 1 0 1 0
    promql_expr_test:
      - expr: &FollowersCutOff count(ALERTS{alertname="OverlayFollowersCutOff",alertstate="firing",namespace!=""})
        eval_time: 20m
        exp_samples: [] # well
      - { expr: *FollowersCutOff, eval_time: 25m, exp_samples: [] } # not for long enough
      - { expr: *FollowersCutOff, eval_time: 40m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *FollowersCutOff, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlayStaleReads
    interval: 1m
    input_series:
      - series: overlay_sidecar_value_reads_not_current_total{namespace="shop",pod="cart"}
        values: 0+0x20 0+1x20 stale
      - series: overlay_sidecar_value_reads_not_current_total{namespace="shop",pod="restarts"}
        values: 0+0x4 90+0x4 180+0x4 270+0x4 360+0x4 450+0x4 540+0x4 630+0x4 720+0x4
    promql_expr_test:
      - expr: &StaleReads count(ALERTS{alertname="OverlayStaleReads",alertstate="firing",namespace!=""})
        eval_time: 20m
        exp_samples: [] # well
      - { expr: *StaleReads, eval_time: 30m, exp_samples: [] } # not for long enough
      - { expr: *StaleReads, eval_time: 40m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *StaleReads, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlaySidecarErrors
    interval: 1m
    input_series:
      - series: overlay_sidecar_requests_total{namespace="shop",pod="cart",route="values",result="unavailable"}
        values: 0+0x20 0+1x20 stale
      - series: overlay_sidecar_requests_total{namespace="shop",pod="busy",route="publish",result="throttled"}
        values: 0+0x20 0+1x20 stale
      - series: overlay_sidecar_requests_total{namespace="shop",pod="typo",route="values",result="invalid"}
        values: 0+1x60
      - series: overlay_sidecar_requests_total{namespace="shop",pod="follower",route="session",result="unavailable"}
        values: 0+1x60
      - series: overlay_sidecar_requests_total{namespace="shop",pod="restarts",route="publish",result="unavailable"}
        values: 0+0x4 90+0x4 180+0x4 270+0x4 360+0x4 450+0x4 540+0x4 630+0x4 720+0x4
    promql_expr_test:
      - expr: &SidecarErrors count(ALERTS{alertname="OverlaySidecarErrors",alertstate="firing",namespace!=""})
        eval_time: 20m
        exp_samples: [] # well
      - { expr: *SidecarErrors, eval_time: 30m, exp_samples: [] } # not for long enough
      - { expr: *SidecarErrors, eval_time: 40m, exp_samples: [{ value: 2 }] } # wrong
      - { expr: *SidecarErrors, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlaySidecarMemoryFull
    interval: 1m
    input_series:
      - series: overlay_sidecar_memory_refusals_total{namespace="shop",pod="refuses"}
        values: 0+0x20 0+1x20 stale
      - series: overlay_sidecar_memory_disconnects_total{namespace="shop",pod="refuses"}
        values: 0+0x41 stale
      - series: overlay_sidecar_memory_refusals_total{namespace="shop",pod="ends"}
        values: 0+0x41 stale
      - series: overlay_sidecar_memory_disconnects_total{namespace="shop",pod="ends"}
        values: 0+0x20 0+1x20 stale
    promql_expr_test:
      - expr: &SidecarMemoryFull count(ALERTS{alertname="OverlaySidecarMemoryFull",alertstate="firing",namespace!=""})
        eval_time: 20m
        exp_samples: [] # well
      - { expr: *SidecarMemoryFull, eval_time: 25m, exp_samples: [] } # not for long enough
      - { expr: *SidecarMemoryFull, eval_time: 30m, exp_samples: [{ value: 2 }] } # wrong
      - { expr: *SidecarMemoryFull, eval_time: 60m, exp_samples: [] } # gone
  - name: OverlaySidecarsMissing
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_sidecars_missing{namespace="shop",name="mesh"}
        values: 0+0x25 2+0x25 stale
    promql_expr_test:
      - expr: &SidecarsMissing count(ALERTS{alertname="OverlaySidecarsMissing",alertstate="firing",namespace!=""})
        eval_time: 25m
        exp_samples: [] # well
      - { expr: *SidecarsMissing, eval_time: 39m, exp_samples: [] } # not for long enough
      - { expr: *SidecarsMissing, eval_time: 50m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *SidecarsMissing, eval_time: 70m, exp_samples: [] } # gone
  - name: OverlaySidecarsOutdated
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_sidecars_outdated{namespace="shop",name="mesh"}
        values: 0+0x1450 2+0x1450 stale
    promql_expr_test:
      - expr: &SidecarsOutdated count(ALERTS{alertname="OverlaySidecarsOutdated",alertstate="firing",namespace!=""})
        eval_time: 1450m
        exp_samples: [] # well
      - { expr: *SidecarsOutdated, eval_time: 2889m, exp_samples: [] } # not for long enough
      - { expr: *SidecarsOutdated, eval_time: 2900m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *SidecarsOutdated, eval_time: 2920m, exp_samples: [] } # gone
  - name: OverlayRelayNotVouching
    interval: 1m
    input_series:
      - series: overlay_relay_ready{namespace="shop",job="shop/prices-relay",pod="old"}
        values: 1+0x15 0+0x15 stale
      # An update whose new pod is not ready, and the relay of another database.
      - series: overlay_relay_ready{namespace="shop",job="shop/prices-relay",pod="new"}
        values: 0+0x15 stale
      - series: overlay_relay_ready{namespace="shop",job="shop/users-relay"}
        values: 1+0x130
      # A relay that has never started.
      - series: up{namespace="shop",job="shop/stock-relay",endpoint="overlay-relay"}
        values: _x110 0+0x20
      - series: up{namespace="shop",job="shop/web",endpoint="metrics"}
        values: 0+0x130
    promql_expr_test:
      - expr: &RelayNotVouching count(ALERTS{alertname="OverlayRelayNotVouching",alertstate="firing",namespace!=""})
        eval_time: 15m
        exp_samples: [] # well
      - { expr: *RelayNotVouching, eval_time: 17m, exp_samples: [] } # not for long enough
      - { expr: *RelayNotVouching, eval_time: 20m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *RelayNotVouching, eval_time: 80m, exp_samples: [{ value: 1 }] } # gone
      - { expr: *RelayNotVouching, eval_time: 100m, exp_samples: [] } # gone for over an hour
      - { expr: *RelayNotVouching, eval_time: 120m, exp_samples: [{ value: 1 }] } # never started
  - name: OverlayUpgradeStuck
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_upgrade_rolling{namespace="shop",name="mesh"}
        values: 0+0x70 1+0x70 stale
    promql_expr_test:
      - expr: &UpgradeStuck count(ALERTS{alertname="OverlayUpgradeStuck",alertstate="firing",namespace!=""})
        eval_time: 70m
        exp_samples: [] # well
      - { expr: *UpgradeStuck, eval_time: 129m, exp_samples: [] } # not for long enough
      - { expr: *UpgradeStuck, eval_time: 140m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *UpgradeStuck, eval_time: 160m, exp_samples: [] } # gone
  - name: OverlayUpgradeQueueStuck
    interval: 1m
    input_series:
      - series: overlay_operator_overlaynode_upgrade_rolling{namespace="shop",name="first"}
        values: 1+0x70 0+0x150
      - series: overlay_operator_overlaynode_upgrade_queued{namespace="shop",name="mesh"}
        values: 1+0x141 stale
      - series: overlay_operator_overlaynode_upgrade_queued{namespace="shop",name="paused"}
        values: 0+0x220
    promql_expr_test:
      - expr: &UpgradeQueueStuck count(ALERTS{alertname="OverlayUpgradeQueueStuck",alertstate="firing",namespace!=""})
        eval_time: 70m
        exp_samples: [] # well
      - { expr: *UpgradeQueueStuck, eval_time: 129m, exp_samples: [] } # not for long enough
      - { expr: *UpgradeQueueStuck, eval_time: 140m, exp_samples: [{ value: 1 }] } # wrong
      - { expr: *UpgradeQueueStuck, eval_time: 220m, exp_samples: [] } # gone
  - name: a mesh without replicas needs nobody
    interval: 1m
    input_series:
      - series: overlay_operator_leader
        values: 1+0x30
      - series: overlay_operator_overlaynode_ready{namespace="shop",name="mesh"}
        values: 1+0x30
      - series: overlay_operator_overlaynode_ready_replicas{namespace="shop",name="mesh"}
        values: 0+0x30
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
  - name: a missing daemon is no partition
    interval: 1m
    input_series:
      - series: overlay_operator_leader
        values: 1+0x30
      - series: overlay_operator_overlaynode_ready{namespace="shop",name="mesh"}
        values: 0+0x30
      - series: overlay_peers_connected{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 1+0x30
      - series: overlay_peers_configured{namespace="shop",overlay_rustyonions_io_name="mesh"}
        values: 2+0x30
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="OverlayMeshNotReady"}', value: 1 }]
  - name: a ready mesh does not hide another with its name, where Prometheus renames their label namespace
    interval: 1m
    input_series:
      - { series: 'overlay_operator_overlaynode_ready{namespace="system",exported_namespace="a",name="mesh"}', values: 1+0x10 }
      - { series: 'overlay_operator_overlaynode_ready{namespace="system",exported_namespace="b",name="mesh"}', values: 0+0x10 }
      - { series: 'overlay_operator_overlaynode_ready_replicas{namespace="system",exported_namespace="a",name="mesh"}', values: 3+0x10 }
      - { series: 'overlay_operator_overlaynode_ready_replicas{namespace="system",exported_namespace="b",name="mesh"}', values: 0+0x10 }
    alert_rule_test:
      - alertname: OverlayMeshDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, namespace: system, exported_namespace: b, name: mesh }
            exp_annotations:
              summary: Mesh b/mesh has no ready daemon.
              description: Applications cannot connect. kubectl get overlaynode -n b mesh shows why.
  - name: a rolling restart and scaling raise no alert, although one pod after another is not current
    interval: 1m
    input_series:
      - series: overlay_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-0",reason="starting"}
        values: 1 0+0x9
      - series: overlay_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-1",reason="starting"}
        values: 0 1 0+0x9
      - series: overlay_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-2",reason="starting"}
        values: 0 0 1 0+0x9
      - series: overlay_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-3",reason="starting"}
        values: 0 0 0 1 0+0x9
      - series: overlay_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-4",reason="starting"}
        values: 0 0 0 0 1 0+0x9
      - series: overlay_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-5",reason="starting"}
        values: _ _ _ _ _ 1 0+0x9
      - series: overlay_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-6",reason="starting"}
        values: _ _ _ _ _ _ 1 0+0x9
      - series: overlay_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="mesh-7",reason="starting"}
        values: _ _ _ _ _ _ _ 1 0+0x9
      - series: overlay_sidecar_subscriptions_not_current{namespace="shop",overlay_rustyonions_io_name="mesh",pod="app",reason="disconnected"}
        values: 1 1 1 1 0 1 1 1 0
    promql_expr_test:
      - expr: min_over_time(sum(overlay_not_current)[7m:1m])
        eval_time: 7m
        exp_samples: [{ value: 1 }]
      - expr: count(count_over_time(ALERTS{alertname=~".*NotCurrent",alertstate="firing"}[10m]))
        eval_time: 9m
        exp_samples: []
  - name: a new leader does not delay an alert
    interval: 1m
    input_series:
      - series: overlay_operator_leader
        values: 1+0x30
      - series: overlay_operator_overlaynode_ready{namespace="shop",name="mesh",pod="a"}
        values: 0+0x9 stale
      - series: overlay_operator_overlaynode_ready{namespace="shop",name="mesh",pod="b"}
        values: _x11 0+0x9
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples: [{ labels: '{alertname="OverlayMeshNotReady"}', value: 1 }]
  - name: a loss is reported once, also without a sample just before it
    interval: 1m
    input_series:
      - series: overlay_sidecar_gaps_total{namespace="new",pod="a"}
        values: _x30 1+0x30 # counted before the first scrape
      - series: overlay_sidecar_gaps_total{namespace="brief",pod="a"}
        values: _x30 1 stale # scraped only once
      - series: overlay_sidecar_gaps_total{namespace="unseen",pod="a"}
        values: 1+0x10 stale _x18 2+0x30 # counted while scrapes failed
      - series: overlay_sidecar_gaps_total{namespace="restarted",pod="a"}
        values: 3+0x29 1+0x30 # counted again after a restart
      - series: overlay_sidecar_gaps_total{namespace="old",pod="a"}
        values: 1+0x10 stale _x18 1+0x30 # nothing new while scrapes failed
      - series: overlay_sidecar_gaps_total{namespace="reset",pod="a"}
        values: 3+0x29 0+0x30 # nothing new after a restart
      - series: overlay_gossip_lost_total{namespace="new",overlay_rustyonions_io_name="a"}
        values: _x30 1+0x30 # counted before the first scrape
      - series: overlay_gossip_lost_total{namespace="brief",overlay_rustyonions_io_name="a"}
        values: _x30 1 stale # scraped only once
      - series: overlay_gossip_lost_total{namespace="unseen",overlay_rustyonions_io_name="a"}
        values: 1+0x10 stale _x18 2+0x30 # counted while scrapes failed
      - series: overlay_gossip_lost_total{namespace="restarted",overlay_rustyonions_io_name="a"}
        values: 3+0x29 1+0x30 # counted again after a restart
      - series: overlay_gossip_lost_total{namespace="old",overlay_rustyonions_io_name="a"}
        values: 1+0x10 stale _x18 1+0x30 # nothing new while scrapes failed
      - series: overlay_gossip_lost_total{namespace="reset",overlay_rustyonions_io_name="a"}
        values: 3+0x29 0+0x30 # nothing new after a restart
    promql_expr_test:
      - expr: &Losses count by (namespace) (ALERTS{alertname=~"OverlaySubscriberGaps|OverlayMessagesLost",alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{namespace="new"}', value: 2 }
          - { labels: '{namespace="brief"}', value: 2 }
          - { labels: '{namespace="unseen"}', value: 2 }
          - { labels: '{namespace="restarted"}', value: 2 }
      - { expr: *Losses, eval_time: 45m, exp_samples: [] }

# Prometheus rules. RUNBOOK.md has a section for each alert, and tests/programs/alerts/alerts.yaml its tests.
# Only the leading operator serves metrics of OverlayNodes: max_over_time bridges a change of leader.
# Alertmanager routes by the label namespace. Alerts about the operator have a fixed one, which the chart sets to its own.
# A Prometheus that doesn't honour the operator's label namespace calls it exported_namespace: alerts tell meshes apart by both.
# increase() needs two samples, so alerts about single events also compare a counter with its last value before the range.
groups:
  - name: overlay
    rules:
      - alert: OverlayOperatorDown
        expr: absent(overlay_operator_leader == 1)
        for: 5m
        labels: { severity: critical, namespace: overlay-system }
        annotations:
          summary: No overlay-operator is the leader.
          description: Meshes go on, but new daemons may not start, and certificates expire within a day. Run overlay-operator check.
      - alert: OverlayOperatorFailing
        expr: |
          sum(rate(overlay_operator_reconciles_total{result="failed"}[5m])) > 0
          or sum(rate(overlay_operator_watch_errors_total[5m])) > 0
        for: 15m
        labels: { severity: warning, namespace: overlay-system }
        annotations:
          summary: Requests of overlay-operator to the API server keep failing.
          description: It may lack a permission, or its CRD. Run overlay-operator check.
      - alert: OverlayMeshNotReady
        expr: max by (namespace, exported_namespace, name) (max_over_time(overlay_operator_overlaynode_ready[2m])) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }} is not ready.
          description: kubectl get overlaynode -n {{ or $labels.exported_namespace $labels.namespace }} {{ $labels.name }} shows why.
      - alert: OverlayMeshDown
        expr: |
          max by (namespace, exported_namespace, name) (max_over_time(overlay_operator_overlaynode_ready_replicas[2m])) == 0
          and max by (namespace, exported_namespace, name) (max_over_time(overlay_operator_overlaynode_ready[2m])) == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }} has no ready daemon.
          description: Applications cannot connect. kubectl get overlaynode -n {{ or $labels.exported_namespace $labels.namespace }} {{ $labels.name }} shows why.
      - alert: OverlayMeshPartitioned
        expr: |
          count by (namespace, overlay_rustyonions_io_name) (
            overlay_peers_connected < overlay_peers_configured
          )
          unless on (namespace, overlay_rustyonions_io_name)
          label_replace(overlay_operator_overlaynode_ready == 0, "overlay_rustyonions_io_name", "$1", "name", "(.+)")
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Daemons of mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} cannot reach their peers.
          description: Messages go around broken links, unless OverlayDaemonsNotCurrent fires too. overlay-daemon status in a pod names the peers.
      # The offset leaves out daemons that have just started: in a rolling restart of a large mesh, there is always one.
      - alert: OverlayDaemonsNotCurrent
        expr: |
          count by (namespace, overlay_rustyonions_io_name) (
            max by (namespace, pod, overlay_rustyonions_io_name) (overlay_not_current) > 0
            and max by (namespace, pod, overlay_rustyonions_io_name) (overlay_not_current offset 1m) > 0
          )
        for: 4m
        labels: { severity: warning }
        annotations:
          summary: Daemons of mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} may lack messages.
          description: They go on delivering what they get, and tell their subscribers. The label reason of overlay_not_current says why.
      - alert: OverlayDaemonMetricsMissing
        expr: |
          max by (namespace, exported_namespace, overlay_rustyonions_io_name) (
            label_replace(
              label_replace(overlay_operator_overlaynode_ready_replicas > 0, "overlay_rustyonions_io_name", "$1", "name", "(.+)"),
              "namespace", "$1", "exported_namespace", "(.+)"
            )
          )
          unless on (namespace, overlay_rustyonions_io_name) overlay_ready
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Prometheus has no metrics of mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }}.
          description: The alerts about its daemons cannot fire. Let Prometheus reach port 9600 of its pods.
      - alert: OverlayMeshUnmanaged
        expr: |
          count by (namespace, overlay_rustyonions_io_name) (overlay_ready)
          unless on (namespace, overlay_rustyonions_io_name) label_replace(
            label_replace(max_over_time(overlay_operator_overlaynode_ready[2m]), "overlay_rustyonions_io_name", "$1", "name", "(.+)"),
            "namespace", "$1", "exported_namespace", "(.+)"
          )
          and on () max_over_time(overlay_operator_leader[2m]) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: No operator manages mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }}.
          description: Its certificates expire within a day. Run overlay-operator check.
      - alert: OverlayMeshPaused
        expr: max by (namespace, exported_namespace, name) (max_over_time(overlay_operator_overlaynode_paused[2m])) == 1
        for: 24h
        labels: { severity: warning }
        annotations:
          summary: Mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }} has been paused for a day.
          description: It gets no changes, upgrades or repairs. Remove its spec.paused.
      - alert: OverlayCAExpiring
        expr: max(max_over_time(overlay_operator_ca_expiry_timestamp_seconds[2m]) > 0) - time() < 21 * 86400
        for: 1h
        labels: { severity: warning, namespace: overlay-system }
        annotations:
          summary: The CA of overlay-operator expires within 21 days, or has expired.
          description: All meshes then stop. Replace it, which takes a day.
      - alert: OverlayRenewalFailing
        expr: |
          max by (namespace, exported_namespace, name) (max_over_time(overlay_operator_overlaynode_trust_ready[2m])) == 0
          and max by (namespace, exported_namespace, name) (max_over_time(overlay_operator_overlaynode_ready_replicas[2m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Certificates or tokens of mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }} are not renewed, or not with the desired key.
          description: They may expire within a day. The condition TrustReady of the OverlayNode names the Secret.
      - alert: OverlayCertificateExpiring
        expr: min by (namespace, overlay_rustyonions_io_name) (overlay_certificate_expiry_timestamp_seconds) - time() < 8 * 3600
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: A certificate of mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} expires within 8 hours, or has expired.
          description: The daemon then loses its sessions. Run overlay-operator check.
      - alert: OverlayTokenExpiring
        expr: min by (namespace, overlay_rustyonions_io_name) (overlay_token_expiry_timestamp_seconds) - time() < 8 * 3600
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: A token of mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} expires within 8 hours, or has expired.
          description: The daemon then exchanges no messages with its peers. Run overlay-operator check.
      - alert: OverlayWritesShed
        expr: |
          sum by (namespace, overlay_rustyonions_io_name) (rate(overlay_rejected_total{reason="degraded"}[5m])) > 0
          or sum by (namespace, overlay_rustyonions_io_name) (overlay_shedding) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} rejects writes.
          description: If it is overloaded, write less or raise spec.limits. More replicas help only if OverlaySessionsRefused fires too. Otherwise, look for a daemon without a peer.
      - alert: OverlaySessionsRefused
        expr: sum by (namespace, overlay_rustyonions_io_name) (rate(overlay_memory_refused_sessions_total[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Daemons of mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} have no memory for further sessions.
          description: New sidecars may find no daemon. Raise spec.limits.memory and spec.resources, or add replicas.
      # Clients retry after a 429, so bursts are normal. These two alerts need throttling for over half of the time.
      - alert: OverlayRequestsThrottled
        expr: |
          sum by (namespace, overlay_rustyonions_io_name) (
            avg_over_time(overlay_requests_throttled_time_ratio[2m]) > 0.5
          )
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} keeps rejecting requests with 429.
          description: Applications wait or fail. Raise spec.limits or the application's quota, or send less. If OverlayGossipThrottled fires too, begin there.
      - alert: OverlayGossipThrottled
        expr: |
          sum by (namespace, overlay_rustyonions_io_name) (
            avg_over_time(overlay_gossip_throttled_time_ratio[2m]) > 0.5
          )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} is offered more messages than its links carry.
          description: Publishers wait or get 429. Find the sender with overlay_application_published_bytes_total, or raise spec.gossip.burstFrames unless the network or the processor is the limit.
      - alert: OverlayMessagesLost
        expr: |
          sum by (namespace, overlay_rustyonions_io_name) (
            increase(overlay_gossip_lost_total[10m]) > 0
            or last_over_time(overlay_gossip_lost_total[10m]) > 0
            unless last_over_time(overlay_gossip_lost_total[10m]) == last_over_time(overlay_gossip_lost_total[1h] offset 10m)
          )
        labels: { severity: warning }
        annotations:
          summary: Daemons of mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} have lost messages.
          description: No daemon in reach had them any more. Subscribers that missed them were told of a gap, and may have to load their state again.
      - alert: OverlayValuesDiffer
        expr: max by (namespace, overlay_rustyonions_io_name) (overlay_value_differing_peers > 0 or overlay_values_full > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Daemons of mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} have different values.
          description: Replicas get different answers, depending on their daemon.
      - alert: OverlayValuesReturned
        expr: max by (namespace, overlay_rustyonions_io_name) (increase(overlay_values_returned_total[30m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Deleted values may have returned to mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }}.
          description: Daemons were apart for longer than deletions are remembered.
      - alert: OverlayValuesUnknown
        expr: max by (namespace, overlay_rustyonions_io_name) (overlay_value_unknown_sources) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A prefix or key of mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} waits for its source.
          description: Readers can't tell which keys exist, and get 503.
      - alert: OverlayValuesLost
        expr: |
          time() - max by (namespace, exported_namespace, name) (
            max_over_time(overlay_operator_overlaynode_values_lost_timestamp_seconds[2m]) > 0
          ) < 3600
        labels: { severity: warning }
        annotations:
          summary: Mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }} has lost values within the last hour.
          description: Keys without a source may be absent or stale. Set them again.
      - alert: OverlayValuesExpiring
        expr: min by (namespace, overlay_rustyonions_io_name) (overlay_values_default_expiry_seconds > 0) - time() < 7 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Values of mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} expire within seven days, although they have no ttl.
          description: With amnesia, a value lasts for 30 days, and its readers then get 503. Set them again, give them a source, or set spec.values.maxLifetime to accept their end.
      - alert: OverlayConfigMapNotWritten
        expr: max by (namespace, exported_namespace, name) (max_over_time(overlay_operator_overlaynode_config_maps_unwritten[2m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A ConfigMap does not reach mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }}.
          description: Pods keep what they have, and new ones may not start. overlay-operator check says why.
      - alert: OverlayFilesRefused
        expr: max by (namespace, exported_namespace, name) (max_over_time(overlay_operator_overlaynode_files_refused[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Pods of mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }} refuse the present version of their files.
          description: They keep the previous one, but new pods start with the refused one. overlay-operator check has their reason.
      - alert: OverlayFilesBehind
        expr: |
          max by (namespace, exported_namespace, name) (
            overlay_operator_overlaynode_files_expected
            - overlay_operator_overlaynode_files_applied - overlay_operator_overlaynode_files_refused
            unless overlay_operator_overlaynode_rollouts_observing > 0
          ) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Pods of mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }} may not have the present version of their files.
          description: overlay-operator check names one, and says why.
      - alert: OverlayRolloutFailed
        expr: max by (namespace, exported_namespace, name) (max_over_time(overlay_operator_overlaynode_rollouts_failed[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A change of a ConfigMap of mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }} was rolled back.
          description: The pods have the stable content, and not that of the ConfigMap. overlay-operator check says why.
      - alert: OverlayRolloutWaiting
        expr: max by (namespace, exported_namespace, name) (overlay_operator_overlaynode_rollouts_waiting) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A rollout in mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }} makes no progress.
          description: The change of the ConfigMap is held back. overlay-operator check says what it waits for.
      - alert: OverlayValueContentLost
        expr: max by (namespace, overlay_rustyonions_io_name) (overlay_values_lost_contents) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The content of a value of mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} is lost.
          description: It had no ttl and was 30 days old, or was large and no daemon has it. Its readers get 503. Set the key again, or delete it.
      # Tombstones are evicted for values, so they don't count.
      - alert: OverlayValuesRefused
        expr: |
          max by (namespace, overlay_rustyonions_io_name) (
            (overlay_value_bytes - overlay_value_tombstone_bytes) / overlay_value_bytes_limit > 0.9
            or (overlay_values + overlay_values_lost_contents) / overlay_value_keys_limit > 0.9
            or increase(overlay_value_capacity_refusals_total[5m]) > 0
            or overlay_values_wrong_clock > 0
          )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} refuses values, or is about to.
          description: Its values take over 90 % of a limit, writes keep finding no room, or a daemon's clock is wrong.
      - alert: OverlayObjectsAtRisk
        expr: sum by (namespace, overlay_rustyonions_io_name) (overlay_objects_unpaired) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Objects of mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} have only one keeper.
          description: They are lost if that daemon stops.
      - alert: OverlayObjectsLost
        expr: |
          max by (namespace, overlay_rustyonions_io_name) (
            increase(overlay_objects_abandoned_total[10m]) > 0
            or last_over_time(overlay_objects_abandoned_total[10m]) > 0
            unless last_over_time(overlay_objects_abandoned_total[10m]) == last_over_time(overlay_objects_abandoned_total[1h] offset 10m)
          )
        labels: { severity: warning }
        annotations:
          summary: A daemon of mesh {{ $labels.namespace }}/{{ $labels.overlay_rustyonions_io_name }} has stopped with the only copy of objects.
          description: They are lost, unless its pod has kept its disk. Put them again.
      - alert: OverlayStoppedWithObjects
        expr: sum(increase(overlay_operator_object_losses_total[10m])) > 0
        labels: { severity: warning, namespace: overlay-system }
        annotations:
          summary: overlay-operator has stopped daemons that may have had the only copy of objects.
          description: The event ObjectsLost names the mesh. Put its objects again.
      - alert: OverlaySubscriberGaps
        expr: |
          sum by (namespace, pod) (
            increase(overlay_sidecar_gaps_total[10m]) > 0
            or last_over_time(overlay_sidecar_gaps_total[10m]) > 0
            unless last_over_time(overlay_sidecar_gaps_total[10m]) == last_over_time(overlay_sidecar_gaps_total[1h] offset 10m)
          )
        labels: { severity: warning }
        annotations:
          summary: A subscriber in pod {{ $labels.namespace }}/{{ $labels.pod }} was told of a gap.
          description: It reads too slowly, was away for too long, or the mesh has lost messages or cannot rule that out.
      - alert: OverlaySubscriptionsNotCurrent
        expr: sum by (namespace, pod) (overlay_sidecar_subscriptions_not_current) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Subscriptions in pod {{ $labels.namespace }}/{{ $labels.pod }} may lack messages.
          description: The application may act on stale data. The log of the container overlay-sidecar says since when and why.
      - alert: OverlayFollowersCutOff
        expr: sum by (namespace, pod) (overlay_sidecar_sessions_not_current) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A file follower or another client in pod {{ $labels.namespace }}/{{ $labels.pod }} is cut off from its mesh.
          description: Its files may be stale. The label reason of overlay_sidecar_sessions_not_current says why.
      - alert: OverlayStaleReads
        expr: sum by (namespace, pod) (rate(overlay_sidecar_value_reads_not_current_total[2m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Pod {{ $labels.namespace }}/{{ $labels.pod }} keeps reading values that may be stale.
          description: Its sidecar reaches no daemon that is current, and answers with what it has.
      # OverlayFollowersCutOff covers the route session.
      - alert: OverlaySidecarErrors
        expr: |
          sum by (namespace, pod) (
            rate(overlay_sidecar_requests_total{result=~"unavailable|throttled",route!="session"}[2m])
          ) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The sidecar of pod {{ $labels.namespace }}/{{ $labels.pod }} keeps answering with 5xx or 429.
          description: Requests of the application fail. The labels route and result of overlay_sidecar_requests_total say which.
      - alert: OverlaySidecarMemoryFull
        expr: |
          sum by (namespace, pod) (
            rate(overlay_sidecar_memory_refusals_total[2m]) + rate(overlay_sidecar_memory_disconnects_total[2m])
          ) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The sidecar of pod {{ $labels.namespace }}/{{ $labels.pod }} keeps refusing or ending work for lack of memory.
          description: Raise spec.sidecar.resources.limits.memory, or let the application open less at a time.
      - alert: OverlaySidecarsMissing
        expr: max by (namespace, exported_namespace, name) (max_over_time(overlay_operator_overlaynode_sidecars_missing[2m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Pods that ask for the sidecar of mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }} have none.
          description: They cannot use the mesh. overlay-operator check names them.
      - alert: OverlaySidecarsOutdated
        expr: max by (namespace, exported_namespace, name) (max_over_time(overlay_operator_overlaynode_sidecars_outdated[2m])) > 0
        for: 24h
        labels: { severity: info }
        annotations:
          summary: Pods have run an older sidecar of mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }} for a day.
          description: Restart them. overlay-operator check names them.
      # A relay is known by its port's name, or for an hour by its last metrics. In an update, one ready pod is enough.
      - alert: OverlayRelayNotVouching
        expr: |
          max by (namespace, job) (up{endpoint="overlay-relay"} or max_over_time(overlay_relay_ready[1h]))
          unless max by (namespace, job) (overlay_relay_ready) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The relay {{ $labels.job }} is down, or does not vouch for all of its topics.
          description: The caches of those topics are off, so the database gets their reads. The relay's log has the cause.
      - alert: OverlayUpgradeStuck
        expr: max by (namespace, exported_namespace, name) (max_over_time(overlay_operator_overlaynode_upgrade_rolling[2m])) == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Mesh {{ or $labels.exported_namespace $labels.namespace }}/{{ $labels.name }} has been changing to a new image for an hour.
          description: Other meshes may wait for it. Mend it, roll the release back, or set its spec.paused.
      - alert: OverlayUpgradeQueueStuck
        expr: |
          max(max_over_time(overlay_operator_overlaynode_upgrade_queued[2m])) == 1
          unless max(max_over_time(overlay_operator_overlaynode_upgrade_rolling[2m])) == 1
        for: 1h
        labels: { severity: warning, namespace: overlay-system }
        annotations:
          summary: Meshes have waited for a new image for an hour, and none is changing to it.
          description: They keep their old image. overlay-operator check names them.

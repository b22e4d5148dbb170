# Alerts for services in Python and Spring. Name this file in the `rule_files` of your Prometheus.
#
# A group's series appear when a process first uses that group, so a count may begin at 1, which
# `increase` doesn't see. The second line of each rule therefore finds series that are new.
# A rule can still miss an event if its process exits before the next scrape, or restarts and returns
# with its old count. Timeouts get no alert, because each skipped job counts as one.
groups:
  - name: fencelock
    rules:
      - alert: FencelockLockLost
        expr: |
          increase(fencelock_lost_total[5m]) > 0
          or (fencelock_lost_total > 0 unless last_over_time(fencelock_lost_total[1d] offset 5m))
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} lost a lock of the group "{{ $labels.group }}" ({{ $labels.reason }})'
          runbook_url: ../../core/docs/operate.md#locks-are-lost

      # An acquire only fails in this way after its own retries, so the rule doesn't wait any longer.
      - alert: FencelockServerUnavailable
        expr: |
          increase(fencelock_wait_time_seconds_count{outcome="unavailable"}[5m]) > 0
          or (fencelock_wait_time_seconds_count{outcome="unavailable"} > 0
            unless last_over_time(fencelock_wait_time_seconds_count{outcome="unavailable"}[1d] offset 5m))
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot use the lock server for the group "{{ $labels.group }}"'
          runbook_url: ../../core/docs/operate.md#the-server-is-unavailable

      # The other protections only save time, so they get no alert.
      - alert: FencelockUnprotected
        expr: fencelock_unprotected{protection=~"failover|restart"} > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} lacks a command that protects its locks in a {{ $labels.protection }}'
          runbook_url: ../../core/docs/operate.md#a-protection-is-off

# Alerts for services in Python and Spring. Name this file in the `rule_files` of your Prometheus.
#
# A group's series appear when a process first uses that group, so a count may begin at 1, which
# `increase` doesn't see. The second line of the first two rules therefore finds new series.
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

      # Without `max_hold`, a holder that hangs keeps its lock forever. Set the limit above your
      # longest job. A leader holds its lock for as long as it runs, so give such a lock the option
      # `group="leader"`, or add its group here, as in "leader|backup".
      - alert: FencelockLockHeldTooLong
        expr: fencelock_oldest_lease_age_seconds{group!~"leader"} > 3600
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has held a lock of the group "{{ $labels.group }}" for {{ $value | humanizeDuration }}'
          description: 'Find the lock with `fencelock ls`. If it is meant to be held this long, give it the group "leader".'
          runbook_url: ../../core/docs/operate.md#a-lock-seems-stuck

      # The other protections only save time, so they get no alert.
      - alert: FencelockUnprotected
        expr: fencelock_unprotected{protection=~"failover|restart"} > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} lacks a command that protects its locks in a {{ $labels.protection }}'
          runbook_url: ../../core/docs/operate.md#a-protection-is-off

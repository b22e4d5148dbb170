# Add these lines to the pod of Redis's StatefulSet, and mount maintain.sh from a ConfigMap.
#
# The hook returns at once on a replica. On the primary, it starts a failover, and returns when the
# sentinels have made that server a replica, after about 12 s. Kubernetes stops the pod even if the
# hook fails, so add a PodDisruptionBudget with `maxUnavailable: 1` for Redis, and another for the
# sentinels. If a sentinel shares Redis's pod, make it a sidecar container, which stops after Redis.
#
# The probe holds a rolling update back until the restarted server has caught up. It needs the
# sentinels, so set `publishNotReadyAddresses` on the Services through which they and Redis reach
# each other. Never use it as a liveness probe, because it also fails during a failover.
terminationGracePeriodSeconds: 60
containers:
  - name: redis
    env:
      - { name: SENTINEL, value: "redis-sentinel:26379" }
      - { name: MASTER_NAME, value: mymaster }
      - { name: REDIS_PASSWORD, valueFrom: { secretKeyRef: { name: redis, key: password } } }
      - { name: SENTINEL_PASSWORD, valueFrom: { secretKeyRef: { name: redis, key: sentinel-password } } }
    lifecycle:
      preStop:
        exec:
          command: [sh, /scripts/maintain.sh, step-down, "127.0.0.1:6379"]
    readinessProbe:
      exec:
        command: [sh, /scripts/maintain.sh, ready, "127.0.0.1:6379"]
      timeoutSeconds: 5

# If Redis has a password, also set `password`, or the first lock fails. If Redisson's starter reads
# Spring's Redis properties, you can leave out both that password and the URL.
# Keep the default prefix, because the two locks need different keys.
fencelock:
  # Redisson's server and database. With Sentinel or Cluster, write redis-sentinel://… or redis-cluster://…
  url: redis://127.0.0.1/0

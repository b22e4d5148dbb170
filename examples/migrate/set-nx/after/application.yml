# The starter uses the server in Spring's Redis properties. If you have your own
# RedisConnectionFactory, also set `url`, with your database's number.
fencelock:
  prefix: "lock:"  # without the old prefix, old and new instances both get the lock

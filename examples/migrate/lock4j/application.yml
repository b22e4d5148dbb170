fencelock:
  # Leave out `url`, or end it with Spring's Redis database, as in redis://127.0.0.1/11
  prefix: ""  # lock4j's keys already have a prefix

// The lock that set-nx.md replaces. Release.java adds the imports, and compiles it with that page.
@Component
public class RedisLock implements AutoCloseable {
    private static final Duration EXPIRY = Duration.ofSeconds(30);
    private static final String IF_OWNER = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end ";
    private static final String RENEW = "return redis.call('PEXPIRE', KEYS[1], " + EXPIRY.toMillis() + ")";
    private static final String RELEASE = "return redis.call('DEL', KEYS[1])";

    @Autowired
    StringRedisTemplate redis;

    private final ScheduledExecutorService renewals = Executors.newSingleThreadScheduledExecutor();

    public boolean tryLocked(String key, Supplier<Boolean> work) {
        String owner = UUID.randomUUID().toString();
        if (!redis.opsForValue().setIfAbsent(key, owner, EXPIRY)) {
            return false;
        }
        Future<?> renewal = renewals.scheduleAtFixedRate(() -> run(RENEW, key, owner), 10, 10, TimeUnit.SECONDS);
        try {
            return work.get();
        } finally {
            renewal.cancel(false);
            run(RELEASE, key, owner);
        }
    }

    private void run(String script, String key, String owner) {
        redis.execute(RedisScript.of(IF_OWNER + script, Long.class), Collections.singletonList(key), owner);
    }

    public void close() {
        renewals.shutdown();
    }
}

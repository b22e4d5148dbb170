package dev.fencelock.spring.autoconfigure;

import dev.fencelock.AuthFailedException;
import dev.fencelock.Fencelock;
import dev.fencelock.FencelockException;
import java.util.Collections;
import java.util.Set;
import java.util.WeakHashMap;

/**
 * Puts Spring Boot's properties for the sentinels' login into errors, in place of fencelock's options.
 * This class is public only for the starter's other package, and can change in any release.
 */
public final class SentinelLogin {
    /** The clients whose server comes from Spring Boot's properties. */
    static final Set<Fencelock> CLIENTS = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

    private SentinelLogin() {}

    /**
     * Returns an error that names the settings from which the client has its login.
     *
     * @param client the client that has failed
     * @param error its error
     * @return a copy with Spring Boot's properties, or else the same error
     */
    public static FencelockException explain(Fencelock client, FencelockException error) {
        String message = withProperties(error.getMessage());
        if (!(error instanceof AuthFailedException)
                || !CLIENTS.contains(client)
                || message.equals(error.getMessage())) {
            return error;
        }
        FencelockException explained = new AuthFailedException(message);
        explained.initCause(error.getCause());
        return explained;
    }

    static String withProperties(String message) {
        return message.replaceAll("\\b(fl\\.)?sentinel_user\\b", "spring.data.redis.sentinel.username")
                .replaceAll("\\b(fl\\.)?sentinel_password\\b", "spring.data.redis.sentinel.password");
    }
}

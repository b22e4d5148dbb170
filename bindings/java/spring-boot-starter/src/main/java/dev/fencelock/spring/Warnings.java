package dev.fencelock.spring;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.commons.logging.LogFactory;

/** Logs each warning about one method once. */
final class Warnings {
    private final String method;
    private final Set<String> logged = ConcurrentHashMap.newKeySet();

    Warnings(String method) {
        this.method = method;
    }

    boolean hasLogged(String text) {
        return logged.contains(text);
    }

    void warnOnce(String text) {
        if (logged.add(text)) {
            LogFactory.getLog(Locked.class).warn(method + " " + text);
        }
    }
}

package dev.fencelock.spring;

/**
 * The entity managers that were open before a lock was acquired, for example because of
 * {@code spring.jpa.open-in-view}. Their entities may be older than the lock.
 */
final class OpenEntityManagers {
    private OpenEntityManagers() {}

    static void beforeAcquire(String name) {}

    static void afterEntry() {}

    static void beforeExit() {}
}

package dev.fencelock;

import java.lang.ref.PhantomReference;
import java.lang.ref.ReferenceQueue;

/**
 * An action that runs once, on request or when an object has become unreachable. It replaces {@code
 * java.lang.ref.Cleaner}, which Java 8 doesn't have.
 */
final class Cleanable extends PhantomReference<Object> {
    private static final ReferenceQueue<Object> UNREACHABLE = new ReferenceQueue<>();

    /**
     * The head of a circular list, which keeps the pending actions reachable. Its monitor guards all
     * links. Unlike a set, the list needs no memory to remove an entry.
     */
    private static final Cleanable PENDING = new Cleanable(null, null);

    /** Always null, but the JIT compiler must read it each time. */
    private static volatile Object neverSet;

    private final Runnable action;
    private Cleanable previous = this;
    private Cleanable next = this;

    private Cleanable(Object object, Runnable action) {
        super(object, UNREACHABLE);
        this.action = action;
    }

    /** Runs the action when the object has become unreachable. The action must not refer to it. */
    static Cleanable register(Object object, Runnable action) {
        Cleanable added = new Cleanable(object, action);
        synchronized (PENDING) {
            added.previous = PENDING;
            added.next = PENDING.next;
            PENDING.next.previous = added;
            PENDING.next = added;
        }
        keepReachable(object);
        return added;
    }

    /**
     * Keeps an object reachable up to this call, like {@code Reference.reachabilityFence}. The
     * comparison needs the object, and the volatile read can't move before an earlier native call.
     */
    static void keepReachable(Object object) {
        if (object == neverSet) {
            throw new AssertionError();
        }
    }

    /** Runs the action now, unless it has run before. This needs no memory. */
    void clean() {
        synchronized (PENDING) {
            if (next == this) {
                return;
            }
            previous.next = next;
            next.previous = previous;
            previous = this;
            next = this;
        }
        clear();
        action.run();
    }

    static void startThread() {
        Daemons.start(Cleanable::cleanUnreachable, "fencelock-cleaner");
    }

    private static void cleanUnreachable() {
        while (true) {
            try {
                ((Cleanable) UNREACHABLE.remove()).clean();
            } catch (Throwable e) {
                // An interrupt, a lack of memory or the user's logger must not end this thread.
            }
        }
    }
}

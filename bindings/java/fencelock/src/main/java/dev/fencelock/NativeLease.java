package dev.fencelock;

import java.lang.ref.Cleaner;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

/** A lease of the core. {@link Holdings} counts the holds on it. */
final class NativeLease {
    final Claim claim;
    final String name;
    final long token;

    /** True if the lease ends at its ttl. */
    final boolean fixed;

    /** The fencing token of each name. */
    private final long[] tokens;

    private final long handle;
    private final State state;
    private final Cleaner.Cleanable cleanable;
    private CompletableFuture<Void> lost;

    NativeLease(Claim claim, long handle, boolean fixed) {
        this.claim = claim;
        this.name = claim.name();
        this.handle = handle;
        this.fixed = fixed;
        this.tokens = new long[claim.names().size()];
        Native.tokens(handle, tokens);
        this.token = tokens[0];
        this.state = new State(handle, token, name);
        this.cleanable = Native.CLEANER.register(this, state);
    }

    /**
     * The state for cleanup after the lease is unreachable. It must not refer to the lease itself.
     */
    private static final class State implements Runnable {
        private final long handle;
        private final long token;
        private final String name;
        private volatile boolean released;
        private boolean warned;

        State(long handle, long token, String name) {
            this.handle = handle;
            this.token = token;
            this.name = name;
        }

        /**
         * Frees the handle, but never ends a lease that is still held, because the work may still
         * run.
         */
        @Override
        public void run() {
            if (released || !Native.isHeld(handle)) {
                Native.freeLease(handle);
            } else {
                warn();
            }
        }

        synchronized void warn() {
            if (!warned) {
                warned = true;
                Native.LOG.log(
                        System.Logger.Level.WARNING,
                        "lock \"{0}\" (token {1}) was acquired and never released, and your program no"
                                + " longer refers to it; it stays locked until you close the client",
                        name,
                        Long.toUnsignedString(token));
            }
        }
    }

    Map<String, Long> tokens() {
        Map<String, Long> byName = new LinkedHashMap<>();
        for (int i = 0; i < tokens.length; i++) {
            byName.put(claim.names().get(i), tokens[i]);
        }
        return Collections.unmodifiableMap(byName);
    }

    String owner() {
        return new String(Native.owner(handle), StandardCharsets.UTF_8);
    }

    boolean isHeld() {
        return !state.released && Native.isHeld(handle);
    }

    boolean isLost() {
        return !state.released && Native.isLost(handle);
    }

    Duration remaining() {
        return state.released ? Duration.ZERO : Duration.ofNanos(Native.remaining(handle));
    }

    void check() {
        if (!state.released) {
            try {
                Call.now((ticket, out) -> Native.check(handle, out));
                return;
            } catch (InvalidArgumentException freed) {
                if (!state.released) {
                    throw freed;
                }
            }
        }
        throw new LockLostException("lock \"" + name + "\": it was released");
    }

    void checkTransaction() {
        check();
        Call.now((ticket, out) -> Native.checkLeaseForTransaction(handle, out));
    }

    synchronized CompletableFuture<Void> lost() {
        if (lost == null || lost.isCancelled()) {
            lost = watch();
        }
        return lost;
    }

    private CompletableFuture<Void> watch() {
        CompletableFuture<Void> future = new CompletableFuture<>();
        if (state.released) {
            future.cancel(false);
            return future;
        }
        CompletableFuture<Void> ended =
                Call.async(
                        (ticket, out) -> Native.watch(ticket, handle, out), end -> null, end -> {});
        ended.whenComplete(
                (nothing, error) -> {
                    if (error == null) {
                        future.complete(null);
                    } else {
                        future.cancel(false);
                    }
                });
        future.whenComplete((nothing, error) -> ended.cancel(false));
        return future;
    }

    void renew() {
        if (state.released) {
            check();
        }
        Call.awaitOrCancel((ticket, out) -> Native.renew(ticket, handle, out));
    }

    /**
     * Releases the lease. After a success, another call does nothing. After an error, it tries
     * again.
     */
    void release() {
        if (state.released) {
            return;
        }
        try {
            Call.await((ticket, out) -> Native.release(ticket, handle, out));
        } catch (InvalidArgumentException freed) {
            if (!state.released) {
                throw freed;
            }
        } catch (Error e) {
            // The JVM may report a lack of memory as another error, while it links code.
            // The caller won't try again, and the watchdog would renew the lease forever.
            abandon();
            throw e;
        }
        abandon();
    }

    CompletableFuture<Void> releaseAsync() {
        if (state.released) {
            return CompletableFuture.completedFuture(null);
        }
        // The callback keeps this object reachable until the release has ended. Otherwise a warning
        // could call the lease forgotten.
        return Call.async(
                (ticket, out) -> Native.release(ticket, handle, out),
                end -> {
                    abandon();
                    return null;
                },
                end -> {});
    }

    /**
     * Frees the handle, and releases the lease in the background if it is still held. This needs no
     * memory.
     */
    void abandon() {
        state.released = true;
        cleanable.clean();
    }

    /**
     * Warns of a lease that is still held, although the program has lost all objects that could
     * release it.
     */
    void warnOfLeak() {
        state.warn();
    }
}

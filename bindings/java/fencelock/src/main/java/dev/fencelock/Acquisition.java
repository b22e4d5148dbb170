package dev.fencelock;

import dev.fencelock.Call.OnInterrupt;
import dev.fencelock.HoldRegistry.Hold;
import dev.fencelock.HoldRegistry.Ownership;
import java.lang.ref.Reference;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/**
 * The one path of each acquire: re-enter, or else ask the core, wait and register the lease. From the
 * grant until the caller has the lease, this code releases it at each failure, because nothing else would.
 */
enum Acquisition {
    /** Queues for a taken lock until the timeout. For a timeout of null, the lock's own applies. */
    WAIT,
    /** Gives up if the lock is taken, and has no timeout. */
    TRY;

    /** Returns one hold, or null if {@link #TRY} gives up. */
    <E extends Exception> Hold hold(NamedLock lock, Duration timeout, Ownership ownership, OnInterrupt<E> onInterrupt)
            throws E {
        if (ownership != Ownership.NO_THREAD) {
            if (lock.client.holdRegistry.wouldWaitForItself(lock.scope)) {
                if (this == TRY) {
                    return null;
                }
                throw new InvalidArgumentException(
                        "lock \"" + lock.name() + "\": this thread would wait for itself, because it already holds a"
                                + " lock of this name that others can share, or only some of several names."
                                + " Release that first");
            }
            Hold reentered = lock.client.holdRegistry.reenter(lock.scope, ownership);
            if (reentered != null) {
                return reentered;
            }
        }
        return accept(lock, onInterrupt.await(start(lock, timeout)).value(), ownership);
    }

    /** Does the same as {@link #hold}, for a {@code try} block. */
    Optional<RustLock> forBlock(NamedLock lock, Duration timeout, Ownership ownership) {
        if (timeout != null) {
            // An invalid timeout must also fail on a re-entry, which doesn't ask the core.
            Call.now((callId, out) -> Native.checkTimeout(Arguments.millis(timeout), out));
        }
        return RustLock.of(hold(lock, timeout, ownership, OnInterrupt.THROW_CANCELLED));
    }

    static CompletableFuture<RustLock> waitAsync(NamedLock lock, Duration timeout) {
        return Call.async(
                WAIT.start(lock, timeout), reply -> acceptAsync(lock, reply).get(), RustLock::abandon);
    }

    static CompletableFuture<Optional<RustLock>> tryAsync(NamedLock lock) {
        return Call.async(
                TRY.start(lock, null), reply -> acceptAsync(lock, reply), late -> late.ifPresent(RustLock::abandon));
    }

    private Call.Start start(NamedLock lock, Duration timeout) {
        byte[] trace = Tracing.active();
        double millis = Arguments.millis(timeout);
        return (callId, out) -> {
            try {
                return this == WAIT
                        ? Native.acquire(callId, lock.handle, trace, millis, out)
                        : Native.tryAcquire(callId, lock.handle, trace, out);
            } finally {
                // The collector would free the handle with the lock.
                Reference.reachabilityFence(lock);
            }
        };
    }

    private static Optional<RustLock> acceptAsync(NamedLock lock, Call.Reply reply) {
        return RustLock.of(accept(lock, reply.value(), Ownership.NO_THREAD));
    }

    /** Returns the first hold on the lease with this handle, or null for 0, which means that the lock is taken. */
    private static Hold accept(NamedLock lock, long granted, Ownership ownership) {
        if (granted == 0) {
            return null;
        }
        try {
            Tracing.link(granted);
            NativeLease lease = new NativeLease(lock.scope, granted, lock.options, ownership);
            return lock.client.holdRegistry.register(lease, ownership);
        } catch (Error e) {
            Native.freeLease(granted);
            throw e;
        }
    }

    /** Ends a {@link Fencelock#resume}, which has no lock object, so only the lease knows its name. */
    static RustLock acceptResumed(Fencelock client, long granted) {
        Ownership ownership = Ownership.THREAD_UNTIL_CLOSE;
        try {
            byte[] name = Call.now((callId, out) -> Native.name(granted, out)).details();
            LockScope scope = new LockScope(new String(name, StandardCharsets.UTF_8), LockOptions.defaults());
            NativeLease lease = new NativeLease(scope, granted, LockOptions.defaults(), ownership);
            return RustLock.of(client.holdRegistry.register(lease, ownership)).get();
        } catch (RuntimeException | Error e) {
            Native.freeLease(granted);
            throw e;
        }
    }
}

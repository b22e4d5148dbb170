package dev.fencelock;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

/**
 * Counts the holds of each thread and name of one client. Two lock objects of one name share the
 * same count.
 *
 * <p>Looking up a hold and giving it back allocate nothing, because a program without memory must
 * still be able to unlock.
 */
final class Holdings {
    /**
     * A name and its owner. The owner is the thread itself, because a thread's id may be reused,
     * and {@code getId} can be overridden. If a lock belongs to no thread, its lease is the owner.
     */
    private static final class Owner {
        private String name;
        private Object who;

        private Owner with(String name, Object who) {
            this.name = name;
            this.who = who;
            return this;
        }

        @Override
        public boolean equals(Object other) {
            return other instanceof Owner owner && who == owner.who && name.equals(owner.name);
        }

        @Override
        public int hashCode() {
            return 31 * name.hashCode() + System.identityHashCode(who);
        }
    }

    /** One lease of one owner, and the holds on it that the owner has not given back yet. */
    private static final class Holding {
        private final Object who;
        private final NativeLease lease;
        private final List<Hold> holds = new ArrayList<>(1);

        private Holding(Object who, NativeLease lease) {
            this.who = who;
            this.lease = lease;
        }

        private Hold newest() {
            return holds.get(holds.size() - 1);
        }

        /** Returns true if the lease has ended and no thread is expected to unlock it. */
        private boolean isOver() {
            boolean waited = who instanceof Thread thread && thread.isAlive() && !lease.fixed;
            return !waited && !lease.isHeld();
        }
    }

    /**
     * One hold, which can be given back once. As a {@code Runnable}, it warns that the program
     * forgot the hold.
     */
    final class Hold implements Runnable {
        private final Holding holding;

        /** True if {@code unlock} gives the hold back, and false if its {@code RustLock} does. */
        private final boolean forUnlock;

        /** The limit of the lock that took the hold. A reader doesn't unlock the writer's hold. */
        private final int limit;

        private boolean givenBack;
        private boolean last;

        private Hold(Holding holding, boolean forUnlock, int limit) {
            this.holding = holding;
            this.forUnlock = forUnlock;
            this.limit = limit;
            holding.holds.add(this);
        }

        NativeLease lease() {
            return holding.lease;
        }

        boolean isGivenBack() {
            synchronized (Holdings.this) {
                return givenBack;
            }
        }

        /** Gives the hold back. Returns false if it was given back before. */
        private boolean giveBack() {
            synchronized (Holdings.this) {
                if (givenBack) {
                    return false;
                }
                givenBack = true;
                holding.holds.remove(this);
                last = holding.holds.isEmpty();
                if (last) {
                    forget(holding);
                }
                return true;
            }
        }

        /**
         * Gives the hold back. The last hold releases the lease. After a success, another call does
         * nothing. After an error, it tries again.
         */
        void release() {
            boolean first = giveBack();
            if (last) {
                holding.lease.release();
            } else if (first && holding.lease.isLost()) {
                // Reports only a loss. If the lease has ended otherwise, another hold has released
                // it just now, or the client was closed.
                holding.lease.check();
            }
        }

        /** Does the same as {@link #release} in the background. */
        CompletableFuture<Void> releaseAsync() {
            boolean first = giveBack();
            if (last) {
                return holding.lease.releaseAsync();
            }
            CompletableFuture<Void> done = new CompletableFuture<>();
            try {
                if (first && holding.lease.isLost()) {
                    holding.lease.check();
                }
                done.complete(null);
            } catch (LockLostException e) {
                done.completeExceptionally(e);
            }
            return done;
        }

        /** Gives back a hold that the program never got. */
        void abandon() {
            if (giveBack() && last) {
                holding.lease.abandon();
            }
        }

        @Override
        public void run() {
            if (!isGivenBack() && holding.lease.isHeld()) {
                holding.lease.warnOfLeak();
            }
        }
    }

    private static final int MANY = 1000;

    private final Map<Owner, Holding> byOwner = new HashMap<>();

    /** The key for lookups. It is reused, so that a lookup allocates nothing. */
    private final Owner wanted = new Owner();

    private int sweepAt = MANY;

    /**
     * Returns one more hold if the current thread holds the claimed lock, or else null. A fixed
     * lease that has ended doesn't count, so its thread can acquire the lock anew.
     *
     * @throws LockLostException if the thread has lost the lock
     */
    synchronized Hold again(Claim claim, boolean forUnlock) {
        Holding holding = ofThisThread(claim);
        return holding != null && isHeld(holding)
                ? new Hold(holding, forUnlock, claim.limit())
                : null;
    }

    /**
     * Returns true if the current thread would wait for itself. It then holds only some of the
     * names, or a lease that other threads can share.
     */
    synchronized boolean excludes(Claim claim) {
        Holding whole = ofThisThread(claim);
        for (String name : claim.names()) {
            Holding holding = ofThisThread(name);
            if (holding != null && holding != whole && isHeld(holding)) {
                return true;
            }
        }
        return false;
    }

    private static boolean isHeld(Holding holding) {
        if (holding.lease.isHeld()) {
            return true;
        }
        if (holding.lease.isLost() && !holding.lease.fixed) {
            holding.lease.check();
        }
        return false;
    }

    /** Adds the first hold on a new lease, for the current thread or for no thread. */
    synchronized Hold first(NativeLease lease, boolean ofThread, boolean forUnlock) {
        if (byOwner.size() >= sweepAt) {
            sweep();
        }
        Holding holding = new Holding(ofThread ? Thread.currentThread() : lease, lease);
        Hold hold = new Hold(holding, forUnlock, lease.claim.limit());
        for (String name : lease.claim.names()) {
            byOwner.put(new Owner().with(name, holding.who), holding);
        }
        return hold;
    }

    private void forget(Holding holding) {
        // No iterator and no `remove(key, value)`, because memory may have run out.
        List<String> names = holding.lease.claim.names();
        for (int i = 0; i < names.size(); i++) {
            wanted.with(names.get(i), holding.who);
            if (byOwner.get(wanted) == holding) {
                byOwner.remove(wanted);
            }
        }
    }

    /** Returns the current thread's latest hold, or null. */
    synchronized Hold latest(Claim claim) {
        Holding holding = ofThisThread(claim);
        return holding == null ? null : holding.newest();
    }

    /**
     * Returns the hold that {@code unlock} gives back. This is the current thread's newest hold
     * from {@code lock}. If there is none, it is a hold that a {@code RustLock} would otherwise
     * give back.
     */
    synchronized Hold toUnlock(Claim claim) {
        Holding holding = ofThisThread(claim);
        if (holding == null) {
            return null;
        }
        Hold other = null;
        for (int i = holding.holds.size() - 1; i >= 0; i--) {
            Hold hold = holding.holds.get(i);
            if (hold.limit == claim.limit() && hold.forUnlock) {
                return hold;
            }
            other = hold.limit == claim.limit() && other == null ? hold : other;
        }
        return other;
    }

    synchronized int count(Claim claim) {
        Holding holding = ofThisThread(claim);
        return holding == null ? 0 : holding.holds.size();
    }

    /** Removes ended leases that no thread is expected to unlock. */
    synchronized void sweep() {
        byOwner.values().removeIf(Holding::isOver);
        sweepAt = Math.max(MANY, 2 * byOwner.size());
    }

    /**
     * Returns the current thread's lease of all these names, if that lease is exclusive enough for
     * the claim.
     */
    private Holding ofThisThread(Claim claim) {
        Holding holding = ofThisThread(claim.name());
        for (int i = 1; i < claim.names().size(); i++) {
            if (ofThisThread(claim.names().get(i)) != holding) {
                return null;
            }
        }
        return holding != null && claim.isWithin(holding.lease.claim) ? holding : null;
    }

    private Holding ofThisThread(String name) {
        return byOwner.get(wanted.with(name, Thread.currentThread()));
    }
}

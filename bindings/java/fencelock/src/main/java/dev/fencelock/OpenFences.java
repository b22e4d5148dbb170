package dev.fencelock;

import dev.fencelock.Fence.Start;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;

/**
 * The fences in the open transaction of one {@link FencedConnection}, oldest first. The transaction
 * holds a fence's rows itself, or relies on another connection of the thread that holds them.
 */
final class OpenFences {
    private static final class Entry {
        final Fence fence;

        /** The lease at the time of the entry, because a retry gives the fence another one. */
        final RustLock lock;

        final Map<String, Long> tokens;

        /** False if another connection holds the row. */
        final boolean holdsRow;

        /** Null once it's verified. */
        FencedTransaction transaction;

        Entry(Fence fence, boolean holdsRow, FencedTransaction transaction) {
            this.fence = fence;
            this.lock = fence.lock();
            this.tokens = lock.tokens();
            this.holdsRow = holdsRow;
            this.transaction = transaction;
        }

        boolean covers(Fence other) {
            return tokens.entrySet().containsAll(other.lock().tokens().entrySet());
        }
    }

    private final JdbcSession session;
    private final List<Entry> entries = new ArrayList<>();

    /** The locks of the entries. A transaction can join thousands, and each statement looks for all. */
    private final Set<RustLock> locks = new HashSet<>();

    /** The number of entries at the time of each savepoint. */
    private final Map<Savepoint, Integer> savepoints = new IdentityHashMap<>();

    /** The scope that lists this transaction while it has entries. Null before the first lock. */
    private Fence.Scope scope;

    /** True if another connection has committed under the rows of this transaction. */
    private boolean wasReliedOn;

    OpenFences(JdbcSession session) {
        this.session = session;
    }

    /** Lets the other connections of a new scope find this transaction. */
    void moveTo(Fence.Scope next) {
        if (next != scope && !entries.isEmpty()) {
            next.transactions.add(this);
        }
        scope = next;
    }

    boolean isEmpty() {
        return entries.isEmpty();
    }

    boolean contains(Fence fence) {
        return locks.contains(fence.lock()) || entries.stream().anyMatch(entry -> entry.covers(fence));
    }

    /** Writes the fence's rows in this transaction. */
    void raise(Fence fence, Start start) throws SQLException {
        add(new Entry(fence, true, fence.raise(session, start, entries.size())));
    }

    /** Adds the fence without a write if another connection holds its rows. Returns false otherwise. */
    boolean relyOnHolder(Fence fence) throws SQLException {
        if (holderOf(fence) == null) {
            return false;
        }
        add(new Entry(fence, false, fence.watch(session, entries.size())));
        return true;
    }

    private void add(Entry entry) {
        if (entries.isEmpty()) {
            scope.transactions.add(this);
        }
        entries.add(entry);
        locks.add(entry.lock);
    }

    /** Returns the other transaction of the thread that holds the fence's rows here, or null. */
    private OpenFences holderOf(Fence fence) throws SQLException {
        for (OpenFences other : scope.transactions) {
            if (other != this
                    && other.entries.stream().anyMatch(entry -> entry.holdsRow && entry.covers(fence))
                    && session.hasSameTable(other.session)) {
                return other;
            }
        }
        return null;
    }

    /** Ensures that this thread holds all rows, here or on another connection. */
    void confirmRows() throws SQLException {
        for (Entry entry : new ArrayList<>(entries)) {
            if (!entry.holdsRow) {
                OpenFences holder = holderOf(entry.fence);
                if (holder == null || !holder.confirm(entry.fence)) {
                    raise(entry.fence, Start.JOINED);
                }
            }
        }
    }

    /** Returns true if this transaction can still hold the rows, and now does so. */
    private boolean confirm(Fence fence) {
        try (FencedTransaction again = fence.raise(session, Start.JOINED, entries.size())) {
            again.verify();
            wasReliedOn = true;
            return true;
        } catch (SQLException | UnfencedException ended) {
            return false;
        }
    }

    /** Returns the thread's fences whose rows may have protected the commit of another connection. */
    List<Fence> reliedOn() {
        List<Fence> fences = new ArrayList<>();
        for (Entry entry : entries) {
            if (wasReliedOn && entry.holdsRow && scope.fences.contains(entry.fence)) {
                fences.add(entry.fence);
            }
        }
        return fences;
    }

    void verifyAll() throws SQLException {
        verifyFrom(0);
    }

    private void verifyFrom(int depth) throws SQLException {
        for (int i = entries.size() - 1; i >= depth; i--) {
            Entry entry = entries.get(i);
            try (FencedTransaction transaction = entry.transaction) {
                entry.transaction = null;
                if (transaction != null) {
                    transaction.verify();
                }
            }
        }
    }

    void addSavepoint(Savepoint savepoint) {
        savepoints.put(savepoint, entries.size());
    }

    /** Verifies the later fences, because the database also releases their savepoints. */
    void beforeRelease(Savepoint savepoint) throws SQLException {
        verifyFrom(savepoints.getOrDefault(savepoint, entries.size()));
        savepoints.remove(savepoint);
    }

    /** Forgets the fences that a rollback to the savepoint has undone. */
    void afterRollback(Savepoint savepoint) {
        dropFrom(savepoints.getOrDefault(savepoint, entries.size()));
    }

    /** Forgets the transaction, which has ended. */
    void clear() {
        dropFrom(0);
        savepoints.clear();
        wasReliedOn = false;
    }

    private void dropFrom(int depth) {
        while (entries.size() > depth) {
            Entry entry = entries.remove(entries.size() - 1);
            locks.remove(entry.lock);
            if (entry.transaction != null) {
                entry.transaction.close();
            }
        }
        if (entries.isEmpty() && scope != null) {
            scope.transactions.remove(this);
        }
    }
}

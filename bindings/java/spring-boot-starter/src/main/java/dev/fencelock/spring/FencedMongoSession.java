package dev.fencelock.spring;

import com.mongodb.MongoCommandException;
import com.mongodb.MongoException;
import com.mongodb.ReadPreference;
import com.mongodb.TransactionOptions;
import com.mongodb.client.ClientSession;
import com.mongodb.client.MongoClient;
import com.mongodb.client.TransactionBody;
import dev.fencelock.Fence;
import dev.fencelock.Fence.Start;
import dev.fencelock.FencedTransaction;
import dev.fencelock.FencelockException;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.UnfencedException;
import dev.fencelock.UnsupportedException;
import java.lang.reflect.Method;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.bson.BsonDocument;

/**
 * Wraps a MongoDB session, and fences its transactions. The fence is a document in the collection
 * {@code fencelock_fence}.
 *
 * <ul>
 *   <li>A transaction raises the thread's fences in each database before its first operation there.
 *       It verifies them before its commit.
 *   <li>A transaction that has run an operation before the lock is rejected, because of its snapshot.
 *   <li>If another session of the thread holds the document, a transaction relies on that session.
 *       It confirms the document right before its own commit.
 * </ul>
 */
final class FencedMongoSession extends MongoProxy {
    private static final Log LOG = LogFactory.getLog(FencedMongoSession.class);

    /** The entries of all open transactions. */
    private static final Set<Entry> OPEN = ConcurrentHashMap.newKeySet();

    /** The databases of each client in which fencelock has tried to create the collection. */
    private static final Map<MongoClient, Set<String>> PREPARED =
            Collections.synchronizedMap(new WeakHashMap<>());

    /** A fence in one database of the open transaction. */
    private final class Entry {
        final Fence fence;
        final String database;

        /** Null if another session holds the document. */
        final FencedTransaction transaction;

        /** True if another session has committed under this document. */
        boolean wasReliedOn;

        Entry(Fence fence, String database, FencedTransaction transaction) {
            this.fence = fence;
            this.database = database;
            this.transaction = transaction;
        }

        boolean isFor(Fence otherFence, MongoClient otherClient, String otherDatabase) {
            return fence == otherFence && client == otherClient && database.equals(otherDatabase);
        }

        /** Returns true if the transaction still holds the document. */
        boolean confirm() {
            try {
                transaction.verify();
                wasReliedOn = true;
                return true;
            } catch (SQLException | FencelockException ended) {
                return false;
            }
        }
    }

    private final ClientSession session;
    private final MongoClient client;

    // The state of the open transaction.

    private final List<Entry> entries = new ArrayList<>();

    /** The thread's fences at the start of the transaction. */
    private List<Fence> fencesAtStart = Collections.emptyList();

    /** The thread's fences at the first operation, which takes the snapshot. Null until then. */
    private List<Fence> fencesAtSnapshot;

    /** The exception after which nothing may run or commit, even if the work catches it. */
    private RuntimeException failure;

    FencedMongoSession(ClientSession session, MongoClient client) {
        super(session);
        this.session = session;
        this.client = client;
    }

    /** Returns the handler of a wrapped session, or null for any other object. */
    static FencedMongoSession of(Object object) {
        MongoProxy handler = handlerOf(object);
        return handler instanceof FencedMongoSession ? (FencedMongoSession) handler : null;
    }

    static boolean isInOpenTransaction(Fence fence) {
        return OPEN.stream().anyMatch(entry -> entry.fence == fence);
    }

    boolean isInTransaction() {
        return session.hasActiveTransaction();
    }

    /** Returns true if the transaction has begun after the acquire, and has run no operation. */
    boolean hasJustBegunUnder(Fence fence) {
        return isInTransaction() && fencesAtSnapshot == null && fencesAtStart.contains(fence);
    }

    @Override
    Object handle(Method method, Object[] arguments) throws Throwable {
        switch (method.getName()) {
            case "startTransaction":
                passOn(method, arguments);
                fencesAtStart = Fence.ofThisThread();
                return null;
            case "commitTransaction":
                verify();
                return end(method, arguments, true);
            case "withTransaction":
                // The driver begins and commits these transactions without the proxy.
                TransactionBody<?> body = (TransactionBody<?>) arguments[0];
                arguments[0] = (TransactionBody<?>) () -> runAttempt(body);
                return end(method, arguments, true);
            case "abortTransaction":
                // If the body has ended the transaction, the driver's exception would hide the fence's.
                boolean hasEnded = !isInTransaction() && !Fence.ofThisThread().isEmpty();
                return hasEnded ? null : end(method, arguments, false);
            case "close":
                return end(method, arguments, false);
            default:
                return passOn(method, arguments);
        }
    }

    private Object runAttempt(TransactionBody<?> body) {
        forgetTransaction(false);
        Object result = body.execute();
        verify();
        return result;
    }

    // Raising.

    /** Raises the fences before the body. Only {@code newest} can begin the work again. */
    void enter(Fence newest, String database) throws SQLException {
        raiseAll(Fence.ofThisThread(), database, newest);
    }

    void beforeOperation(List<Fence> fences, String database) {
        try {
            raiseAll(fences, database, null);
        } catch (SQLException error) {
            throw failure;
        }
        if (fencesAtSnapshot == null) {
            fencesAtSnapshot = fences;
        }
    }

    private void raiseAll(List<Fence> fences, String database, Fence entering) throws SQLException {
        checkFailure();
        for (Fence fence : fences) {
            if (fence.isShared() || hasEntry(fence, database)) {
                continue;
            }
            checkSnapshot(fence);
            try {
                raise(fence, database, fence == entering ? Start.OWN : Start.LATE);
            } catch (SQLException | RuntimeException error) {
                failure = unchecked(error);
                throw error;
            }
        }
    }

    private boolean hasEntry(Fence fence, String database) {
        return entries.stream().anyMatch(entry -> entry.isFor(fence, client, database));
    }

    /** Fails if the transaction may read data that is older than the lock. */
    private void checkSnapshot(Fence fence) {
        String lock = "lock \"" + fence.lock().name() + "\": ";
        if (fencesAtSnapshot != null && !fencesAtSnapshot.contains(fence)) {
            throw new InvalidArgumentException(
                    lock + "a MongoDB transaction is open, and its snapshot is older than the lock. Take the"
                            + " lock before the transaction's first operation, or use REQUIRES_NEW");
        } else if (!ReadPreference.primary().equals(session.getTransactionOptions().getReadPreference())) {
            throw new UnfencedException(
                    lock + "a secondary can't be fenced, and its data may be older than the lock. Give the"
                            + " MongoTransactionManager the read preference `primary`");
        }
    }

    private void raise(Fence fence, String database, Start start) throws SQLException {
        if (holderOf(fence, database) != null) {
            add(new Entry(fence, database, null));
            return;
        }
        if (entries.isEmpty() && fencesAtSnapshot == null) {
            createCollectionOnce(database);
        }
        Commands commands = new Commands(session, database);
        try {
            FencedTransaction transaction =
                    fencesAtSnapshot == null
                            ? fence.raise(commands, start, this::restart)
                            : fence.raise(commands, Start.JOINED, 0);
            add(new Entry(fence, database, transaction));
        } catch (UnsupportedException standalone) {
            UnsupportedException error =
                    new UnsupportedException(standalone.getMessage() + ", or use @Locked(fence = false)");
            error.initCause(standalone.getCause());
            throw error;
        }
    }

    private void add(Entry entry) {
        entries.add(entry);
        OPEN.add(entry);
    }

    /** Returns the entry of an open transaction that holds the fence's documents here, or null. */
    private Entry holderOf(Fence fence, String database) {
        return OPEN.stream()
                .filter(entry -> entry.transaction != null && entry.isFor(fence, client, database))
                .findAny()
                .orElse(null);
    }

    /** Creates the collection. If two transactions created it, only one of them could commit. */
    private void createCollectionOnce(String database) {
        Set<String> prepared = PREPARED.computeIfAbsent(client, key -> ConcurrentHashMap.newKeySet());
        if (prepared.contains(database)) {
            return;
        }
        try {
            client.getDatabase(database).createCollection("fencelock_fence");
        } catch (MongoCommandException existsOrForbidden) {
            LOG.debug("fencelock_fence was not created", existsOrForbidden);
        }
        prepared.add(database);
    }

    /** Begins the transaction again, because MongoDB aborts it if the document is busy. */
    private void restart() {
        List<Entry> earlier = new ArrayList<>(entries);
        TransactionOptions options = session.getTransactionOptions();
        session.abortTransaction();
        dropEntries(false);
        session.startTransaction(options);
        try {
            for (Entry entry : earlier) {
                raise(entry.fence, entry.database, Start.LATE);
            }
        } catch (SQLException error) {
            throw unchecked(error);
        }
    }

    // Ending.

    private void checkFailure() {
        if (failure != null) {
            throw failure;
        }
    }

    /** Fails unless this thread still holds all documents, here or in another session. */
    private void verify() {
        checkFailure();
        try {
            for (Entry entry : entries) {
                if (entry.transaction != null) {
                    entry.transaction.verify();
                    continue;
                }
                Entry holder = holderOf(entry.fence, entry.database);
                if (holder == null || !holder.confirm()) {
                    // This write conflicts with each holder that has come since the snapshot.
                    entry.fence.raise(new Commands(session, entry.database), Start.JOINED, 0).close();
                }
            }
        } catch (SQLException | RuntimeException error) {
            failure = unchecked(error);
            throw failure;
        }
    }

    /** Passes on a call that ends the transaction, whether it succeeds or not. */
    private Object end(Method method, Object[] arguments, boolean commits) throws Throwable {
        boolean hasCommitted = false;
        try {
            Object result = passOn(method, arguments);
            hasCommitted = commits;
            return result;
        } finally {
            forgetTransaction(hasCommitted);
        }
    }

    private void forgetTransaction(boolean hasCommitted) {
        dropEntries(hasCommitted);
        fencesAtStart = Collections.emptyList();
        fencesAtSnapshot = null;
        failure = null;
    }

    private void dropEntries(boolean hasCommitted) {
        for (Entry entry : entries) {
            OPEN.remove(entry);
            if (entry.transaction != null) {
                entry.transaction.close();
            }
            if (entry.wasReliedOn && !hasCommitted) {
                storeToken(entry);
            }
        }
        entries.clear();
    }

    /** Commits the token, so that an older holder can't overwrite the other session's work. */
    private void storeToken(Entry entry) {
        TransactionOptions options =
                TransactionOptions.builder().readPreference(ReadPreference.primary()).build();
        try (ClientSession other = client.startSession()) {
            other.startTransaction(options);
            entry.fence.raise(new Commands(other, entry.database), Start.LATE, 0).close();
            other.commitTransaction();
        } catch (SQLException | MongoException | FencelockException overtaken) {
            LOG.debug("the fence was not raised after a rollback", overtaken);
        }
    }

    /** Returns the driver's own exception if there is one, because its labels control retries. */
    private static RuntimeException unchecked(Exception error) {
        if (error instanceof RuntimeException) {
            return (RuntimeException) error;
        }
        return error.getCause() instanceof MongoException
                ? (MongoException) error.getCause()
                : new MongoException(error.getMessage(), error);
    }

    /** Runs the commands of the fence in one database. */
    private final class Commands implements Fence.Session {
        private final ClientSession open;
        private final String database;

        Commands(ClientSession open, String database) {
            this.open = open;
            this.database = database;
        }

        @Override
        public String database() {
            return "mongodb";
        }

        @Override
        public String execute(String command, String[] values) throws SQLException {
            try {
                BsonDocument request = BsonDocument.parse(command);
                BsonDocument reply = client.getDatabase(database).runCommand(open, request, BsonDocument.class);
                return reply.getDocument("value").getString("fencelock").getValue();
            } catch (MongoException error) {
                throw new SQLException(error.getMessage(), null, error.getCode(), error);
            }
        }
    }
}

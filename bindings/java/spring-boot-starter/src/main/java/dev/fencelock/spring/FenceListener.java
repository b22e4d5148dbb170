package dev.fencelock.spring;

import dev.fencelock.UnsupportedException;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import java.util.Set;
import javax.sql.DataSource;
import org.springframework.dao.InvalidDataAccessResourceUsageException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * Raises the fences of the locks that a thread holds, as the first statement of each transaction.
 */
final class FenceListener implements TransactionExecutionListener {
    private static final boolean HAS_JDBC =
            ClassUtils.isPresent(
                    "org.springframework.jdbc.datasource.DataSourceTransactionManager",
                    FenceListener.class.getClassLoader());

    private final TransactionManager manager;

    FenceListener(TransactionManager manager) {
        this.manager = manager;
    }

    /** Returns the database of the manager's transactions; null if they have no JDBC connection. */
    private DataSource source() {
        if (OpenEntityManagers.HAS_JPA && manager instanceof JpaTransactionManager jpa) {
            return jpa.getDataSource();
        } else if (HAS_JDBC && manager instanceof DataSourceTransactionManager jdbc) {
            return jdbc.getDataSource();
        }
        return null;
    }

    /** Read-only transactions write nothing that a fence could protect. */
    private static boolean needsFence(TransactionExecution transaction) {
        return !transaction.isReadOnly()
                && !transaction.isNested()
                && !HeldLock.ofThisThread().isEmpty();
    }

    @Override
    public void beforeBegin(TransactionExecution transaction) {
        if (!needsFence(transaction)) {
            return;
        }
        HeldLock.ofThisThread().forEach(HeldLock::rejectIfShared);
        if (source() == null) {
            throw unsupported();
        }
    }

    @Override
    public void afterBegin(TransactionExecution transaction, Throwable failure) {
        if (failure != null || transaction.isNested() || HeldLock.ofThisThread().isEmpty()) {
            return;
        }
        try {
            if (needsFence(transaction)) {
                raise(transaction, source());
            } else if (source() != null) {
                forbidWrites(connection(source()));
            }
        } catch (SQLException error) {
            rollBack((DefaultTransactionStatus) transaction, error);
            throw new CannotCreateTransactionException("The lock's fence was not raised", error);
        } catch (RuntimeException | Error error) {
            rollBack((DefaultTransactionStatus) transaction, error);
            throw error;
        }
    }

    @Override
    public void beforeCommit(TransactionExecution transaction) {
        if (!needsFence(transaction)) {
            return;
        }
        List<HeldLock> held = HeldLock.ofThisThread();
        try {
            for (int depth = held.size() - 1; depth >= 0; depth--) {
                held.get(depth).verify(transaction);
            }
        } catch (SQLException error) {
            throw new InvalidDataAccessResourceUsageException(
                    "This transaction can't commit, because its fence was not verified", error);
        }
    }

    @Override
    public void afterCommit(TransactionExecution transaction, Throwable failure) {
        HeldLock.ofThisThread().forEach(held -> held.forget(transaction));
    }

    @Override
    public void afterRollback(TransactionExecution transaction, Throwable failure) {
        HeldLock.ofThisThread().forEach(held -> held.forget(transaction));
    }

    private void raise(TransactionExecution transaction, DataSource source) throws SQLException {
        Connection connection = connection(source);
        List<HeldLock> held = HeldLock.ofThisThread();
        for (int depth = 0; depth < held.size(); depth++) {
            held.get(depth).raise(transaction, source, connection, depth);
        }
    }

    /**
     * Makes the database reject writes. MariaDB's driver would allow them in a read-only
     * transaction, which has no fence.
     */
    private static void forbidWrites(Connection connection) throws SQLException {
        String database = connection.getMetaData().getDatabaseProductName();
        if (Set.of("MariaDB", "MySQL").contains(database)) {
            try (Statement statement = connection.createStatement()) {
                statement.execute("START TRANSACTION READ ONLY");
            }
        }
    }

    private Connection connection(DataSource source) {
        if (TransactionSynchronizationManager.getResource(source) instanceof ConnectionHolder holder) {
            return holder.getConnection();
        }
        throw unsupported();
    }

    private UnsupportedException unsupported() {
        return new UnsupportedException(
                "fencelock can't raise a fence in transactions of " + manager.getClass().getName()
                        + ". Use @Locked with a JdbcTransactionManager or a JpaTransactionManager, or"
                        + " make the transaction read-only");
    }

    /**
     * Rolls back and frees the connection, which would otherwise stay bound to the thread. The
     * manager itself resumes an outer transaction afterwards, so this status has none.
     */
    private void rollBack(DefaultTransactionStatus begun, Throwable reason) {
        HeldLock.ofThisThread().forEach(held -> held.forget(begun));
        DefaultTransactionStatus status =
                new DefaultTransactionStatus(
                        begun.getTransactionName(),
                        begun.getTransaction(),
                        true,
                        begun.isNewSynchronization(),
                        false,
                        false,
                        begun.isDebug(),
                        null);
        try {
            ((PlatformTransactionManager) manager).rollback(status);
        } catch (RuntimeException rollbackError) {
            reason.addSuppressed(rollbackError);
        }
    }
}

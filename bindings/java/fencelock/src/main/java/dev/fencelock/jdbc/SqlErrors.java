package dev.fencelock.jdbc;

import dev.fencelock.NativeFence;
import java.io.EOFException;
import java.sql.SQLException;
import java.sql.SQLNonTransientConnectionException;
import java.sql.SQLRecoverableException;
import java.sql.SQLTransientConnectionException;
import java.util.Objects;

/**
 * Keeps a broken connection to the database from looking like an HTTP client that has left. Spring
 * would reply with 200 to an error whose causes have an {@link EOFException}, or words such as "broken pipe".
 */
final class SqlErrors {
    /** Ends the search in a chain of causes that has a cycle. */
    private static final int MAX_CAUSES = 100;

    private SqlErrors() {}

    /** Returns the error itself if it can't be mistaken, or else a copy that has the error as suppressed. */
    static SQLException unmistakable(SQLException error) {
        if (!looksLikeDisconnect(error)) {
            return error;
        }
        SQLException copy = copyWithoutCause(error);
        copy.addSuppressed(error);
        return copy;
    }

    private static boolean looksLikeDisconnect(Throwable error) {
        Throwable cause = error;
        for (int i = 0; cause != null && i < MAX_CAUSES; i++, cause = cause.getCause()) {
            String message = cause.getMessage();
            if (cause instanceof EOFException || !Objects.equals(message, NativeFence.reword(message))) {
                return true;
            }
        }
        return false;
    }

    /** Keeps the SQLState, the code and JDBC's kind of connection error, by which callers decide on a retry. */
    private static SQLException copyWithoutCause(SQLException error) {
        String message = NativeFence.reword(error.getMessage());
        String state = error.getSQLState();
        int code = error.getErrorCode();
        return switch (error) {
            case SQLRecoverableException _ -> new SQLRecoverableException(message, state, code);
            case SQLTransientConnectionException _ -> new SQLTransientConnectionException(message, state, code);
            case SQLNonTransientConnectionException _ -> new SQLNonTransientConnectionException(message, state, code);
            default -> new SQLException(message, state, code);
        };
    }
}

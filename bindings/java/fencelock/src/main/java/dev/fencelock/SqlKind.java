package dev.fencelock;

import java.util.Arrays;
import java.util.regex.Pattern;

/** The purpose of a SQL statement, judging by its first words. */
enum SqlKind {
    /** Begins or ends a transaction without the driver's knowledge. */
    TRANSACTION_CONTROL(
            "begin|start\\s+transaction|commit|end|abort|rollback(?!(\\s+\\w+)?\\s+to\\b)"
                    + "|set\\s+(session\\s+|@@(session\\.)?)?autocommit"),
    SET_READ_ONLY("set\\s+transaction\\s+read\\s+only"),
    /** Must come first in its transaction, and uses no table. */
    SET_TRANSACTION("set\\s+transaction"),
    /** Looks like a read. A function that it calls may still write. */
    QUERY(
            "select|show|values|table|describe|set|(with|explain)\\b"
                    + "(?!.*\\b(insert\\s+into|(?<!for\\s)update|delete\\s+from|merge\\s+into)\\b)"),
    /** Runs several statements, and may commit between them. */
    SCRIPT("[{?=\\s]*+call|execute"),
    OTHER("");

    /** Matches quoted text and comments, except for the comments that MySQL and MariaDB run. */
    private static final Pattern IGNORED =
            Pattern.compile("(?sm)'[^']*+'|\"[^\"]*+\"|(--|^#)[^\\n]*+|/\\*(?!M?!).*?(\\*/|\\z)");

    private final Pattern start;

    SqlKind(String words) {
        int flags = Pattern.CASE_INSENSITIVE | Pattern.DOTALL;
        this.start = Pattern.compile("[\\s(]*+(?:" + words + ")\\b", flags);
    }

    /** Returns the kind of a text. Null stands for a batch or a change of a result's row. */
    static SqlKind of(String sql) {
        if (sql == null) {
            return SCRIPT;
        }
        SqlKind[] kinds =
                Arrays.stream(IGNORED.matcher(sql).replaceAll(" ").split(";"))
                        .filter(statement -> !statement.trim().isEmpty())
                        .map(SqlKind::ofStatement)
                        .toArray(SqlKind[]::new);
        if (Arrays.stream(kinds).allMatch(kind -> kind == QUERY)) {
            return QUERY;
        }
        return kinds.length == 1 || kinds[0] == TRANSACTION_CONTROL ? kinds[0] : SCRIPT;
    }

    private static SqlKind ofStatement(String statement) {
        for (SqlKind kind : values()) {
            if (kind.start.matcher(statement).lookingAt()) {
                return kind;
            }
        }
        return OTHER;
    }
}

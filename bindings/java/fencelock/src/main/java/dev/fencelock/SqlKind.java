package dev.fencelock;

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
            "select|show|values|table|explain|describe|set"
                    + "|with\\b(?!.*\\b(insert\\s+into|(?<!for\\s)update|delete\\s+from|merge\\s+into)\\b)"),
    OTHER("");

    private static final String SPACE = "(?:[\\s(]++|--[^\\n]*+|/\\*.*?\\*/)*+";

    private final Pattern start;

    SqlKind(String words) {
        int flags = Pattern.CASE_INSENSITIVE | Pattern.DOTALL;
        this.start = Pattern.compile(SPACE + "(?:" + words + ")\\b", flags);
    }

    /** Returns the kind of a statement. Null stands for a batch or a change of a result's row. */
    static SqlKind of(String sql) {
        for (SqlKind kind : values()) {
            if (sql != null && kind.start.matcher(sql).lookingAt()) {
                return kind;
            }
        }
        return OTHER;
    }
}

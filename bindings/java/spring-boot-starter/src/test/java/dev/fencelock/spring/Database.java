package dev.fencelock.spring;

import java.net.URI;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.UUID;
import java.util.stream.Stream;

/** A database for tests, with 100 units of a product. */
final class Database implements AutoCloseable {
    private final String name = "t_" + UUID.randomUUID().toString().replace("-", "");
    private final String server;
    private final String user;

    /** The name of the server's kind, such as {@code postgresql}. */
    final String kind;

    final String url;

    Database(String kind) throws SQLException {
        this.kind = kind;
        URI given = URI.create(System.getenv("FENCELOCK_TEST_" + kind.toUpperCase() + "_URL"));
        String host = "jdbc:" + kind + "://" + given.getHost() + ":" + given.getPort();
        server = host + given.getPath();
        user = given.getUserInfo();
        url = host + "/" + name;
        run(server, "CREATE DATABASE " + name);
        run(url, "CREATE TABLE product (id int PRIMARY KEY, stock int)");
        run(url, "INSERT INTO product VALUES (1, 100)");
    }

    /** Returns the kinds of servers that this tier of the tests uses. */
    static Stream<String> kinds() {
        boolean quick = "quick".equals(System.getenv("FENCELOCK_TEST_TIER"));
        return quick ? Stream.of("postgresql") : Stream.of("postgresql", "mariadb");
    }

    private void run(String on, String sql) throws SQLException {
        try (Connection connection = DriverManager.getConnection(on, user, null);
                Statement statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    void run(String sql) throws SQLException {
        run(url, sql);
    }

    /** Returns the arguments for an application that uses this database. */
    String[] arguments(String... properties) {
        String[] ours = {
            "spring.datasource.url=" + url,
            "spring.datasource.username=" + user,
            "spring.datasource.hikari.maximum-pool-size=8",
            "fencelock.jdbc.initialize-schema=always",
            "logging.level.root=error",
            "spring.main.banner-mode=off",
        };
        return Stream.concat(Stream.of(ours), Stream.of(properties))
                .map(property -> "--" + property)
                .toArray(String[]::new);
    }

    /** Drops the database. This fails if a transaction is still open. */
    @Override
    public void close() throws SQLException {
        String lockTimeout = kind.equals("mariadb") ? "SET STATEMENT lock_wait_timeout=5 FOR " : "";
        run(server, lockTimeout + "DROP DATABASE " + name);
    }
}

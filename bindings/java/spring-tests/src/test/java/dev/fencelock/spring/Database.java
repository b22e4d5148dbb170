package dev.fencelock.spring;

import static org.junit.jupiter.api.Assumptions.assumeTrue;

import com.zaxxer.hikari.HikariDataSource;
import dev.fencelock.jdbc.Fence;
import java.net.URI;
import java.util.Locale;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

/**
 * A new database with the tables {@code product}, {@code sale} and {@code fencelock_fence}. The
 * products 1 and 2 have 100 units each. The methods use connections that no application knows.
 */
final class Database implements AutoCloseable {
    static final boolean QUICK = !"all".equals(System.getenv("FENCELOCK_TEST_TIER"));

    final String name = "t_" + UUID.randomUUID().toString().replace("-", "");

    /** One of {@code postgresql}, {@code pgbouncer}, {@code mariadb}, {@code mysql} and {@code h2}. */
    final String kind;

    /** The JDBC URL, which includes the user. */
    final String url;

    /** The kind of the server itself, which differs from {@link #kind} for PgBouncer. */
    private final String server;

    /** Tests poll the database, and PostgreSQL starts a process for each new connection. */
    private final HikariDataSource pool = new HikariDataSource();

    private final JdbcTemplate jdbc = new JdbcTemplate(pool);

    Database(String kind) {
        this.kind = kind;
        server = kind.equals("pgbouncer") ? "postgresql" : kind;
        url = url(kind, name);
        if (!kind.equals("h2")) {
            connect(url(server, null)).execute("CREATE DATABASE " + name);
        }
        pool.setJdbcUrl(url(server, name));
        pool.setMinimumIdle(0);
        run(
                Fence.createTable(server),
                "CREATE TABLE product (id int PRIMARY KEY, stock int)",
                "CREATE TABLE sale (product int)",
                "INSERT INTO product VALUES (1, 100), (2, 100)");
    }

    /** Returns the kinds that this tier uses for a test that depends on the server. */
    static Stream<String> kinds() {
        return QUICK ? Stream.of("postgresql") : Stream.of("postgresql", "mariadb");
    }

    /** Returns the URL that the test kit has set for a server, such as {@code redis}. */
    static String serverUrl(String server) {
        return variable("FENCELOCK_TEST_" + server.toUpperCase(Locale.ROOT) + "_URL");
    }

    /** Returns a variable that the test kit sets. Without the variable, the test is skipped, or fails under make. */
    static String variable(String name) {
        String reason = name + " is not set; run `make test-spring`";
        assumeTrue(isExpected(name), reason);
        return Objects.requireNonNull(System.getenv(name), reason);
    }

    static boolean expectsPostgresql() {
        return isExpected("FENCELOCK_TEST_POSTGRESQL_URL");
    }

    private static boolean isExpected(String variable) {
        // make leaves the URL of a server empty if it couldn't get that server.
        String value = System.getenv(variable);
        return value != null ? !value.isEmpty() : System.getenv("FENCELOCK_TEST_TIER") != null;
    }

    /** Returns the JDBC URL of a database, or of the server's default database for null. */
    static String url(String kind, String database) {
        if (kind.equals("h2")) {
            return "jdbc:h2:mem:" + database + ";DB_CLOSE_DELAY=-1;USER=sa";
        }
        URI given = URI.create(serverUrl(kind));
        String path = database == null ? given.getPath() : "/" + database;
        String rest = "://" + given.getHost() + ":" + given.getPort() + path + "?user=" + given.getUserInfo();
        return switch (kind) {
            case "mariadb" -> "jdbc:mariadb" + rest;
            case "mysql" -> "jdbc:mysql" + rest + "&sslMode=DISABLED";
            case "pgbouncer" -> "jdbc:postgresql" + rest + "&prepareThreshold=0";
            default -> "jdbc:postgresql" + rest;
        };
    }

    private static JdbcTemplate connect(String url) {
        return new JdbcTemplate(new DriverManagerDataSource(url));
    }

    /** Returns a new data source without a pool. */
    DataSource source() {
        return new DriverManagerDataSource(url);
    }

    void run(String... statements) {
        jdbc.batchUpdate(statements);
    }

    int number(String query) {
        return jdbc.queryForObject(query, Integer.class);
    }

    /** Sets the stock of both products, and deletes the sales and the fences. */
    void reset(int stock) {
        run("UPDATE product SET stock = " + stock, "DELETE FROM sale", "DELETE FROM fencelock_fence");
    }

    /** Returns the stock of product 1. */
    int stock() {
        return number("SELECT stock FROM product WHERE id = 1");
    }

    int sold() {
        return number("SELECT count(*) FROM sale");
    }

    int fences() {
        return number("SELECT count(*) FROM fencelock_fence");
    }

    /** Returns whether a session waits for a row. */
    boolean hasWaiter() {
        if (server.equals("postgresql")) {
            return any("pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'");
        }
        // The other servers don't list all waits, so look twice for a write that is still running.
        String writes = server.equals("h2")
                ? "information_schema.sessions WHERE session_id <> session_id()"
                        + " AND executing_statement REGEXP 'INSERT|UPDATE|DELETE'"
                : "information_schema.processlist WHERE db = database() AND id <> connection_id()"
                        + " AND info REGEXP 'INSERT|UPDATE'";
        if (!any(writes)) {
            return false;
        }
        LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(20));
        return any(writes);
    }

    private boolean any(String rows) {
        return number("SELECT count(*) FROM " + rows) > 0;
    }

    /** Drops the database. Without PgBouncer or H2, this fails if a transaction is still open. */
    @Override
    public void close() {
        String drop = "DROP DATABASE " + name;
        pool.close();
        if (kind.equals("h2")) {
            connect(url).execute("SHUTDOWN");
        } else if (server.equals("postgresql")) {
            connect(url(server, null)).execute(kind.equals("pgbouncer") ? drop + " WITH (FORCE)" : drop);
        } else {
            connect(url(server, null) + "&sessionVariables=lock_wait_timeout=20")
                    .execute(drop);
        }
    }
}

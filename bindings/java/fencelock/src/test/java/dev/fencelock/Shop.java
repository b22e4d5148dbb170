package dev.fencelock;

import com.mysql.cj.jdbc.MysqlDataSource;
import dev.fencelock.jdbc.Fence;
import java.io.IOException;
import java.lang.reflect.Proxy;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.UUID;
import java.util.concurrent.Callable;
import javax.sql.DataSource;
import org.h2.jdbcx.JdbcDataSource;
import org.mariadb.jdbc.MariaDbDataSource;
import org.postgresql.ds.PGSimpleDataSource;
import org.sqlite.SQLiteDataSource;

/** A database for a single test, with 100 units of a product and the table of the fences. */
final class Shop implements AutoCloseable {
    private final String name = "t_" + UUID.randomUUID().toString().replace("-", "");
    private final Path file = Path.of(System.getProperty("java.io.tmpdir"), name + ".db");
    private final String kind;

    /** The kind of the server itself, which differs from {@link #kind} for PgBouncer. */
    private final String server;

    final DataSource database;

    /**
     * Creates the database. The kinds {@code h2/postgresql} and {@code h2/mysql} are H2's
     * compatibility modes, with the table of that database.
     */
    Shop(String kind) throws SQLException {
        this.kind = kind;
        server = kind.equals("pgbouncer") ? "postgresql" : kind;
        if (hasServer()) {
            run(onServer(server, null), "CREATE DATABASE " + name);
        }
        database = hasServer() ? onServer(kind, name) : embedded();
        run(database, Fence.createTable(server.replace("h2/", "")));
        run(database, "CREATE TABLE product (id int PRIMARY KEY, stock int)");
        run(database, "INSERT INTO product VALUES (1, 100)");
    }

    private boolean hasServer() {
        return !kind.equals("sqlite") && !kind.startsWith("h2");
    }

    private DataSource embedded() {
        if (kind.equals("sqlite")) {
            SQLiteDataSource sqlite = new SQLiteDataSource();
            sqlite.setUrl("jdbc:sqlite:" + file);
            sqlite.setSynchronous("OFF");
            return sqlite;
        }
        String mode = kind.equals("h2") ? "" : ";DATABASE_TO_LOWER=TRUE;MODE=" + kind.substring(3);
        JdbcDataSource h2 = new JdbcDataSource();
        h2.setURL("jdbc:h2:mem:" + name + ";DB_CLOSE_DELAY=-1" + mode);
        return h2;
    }

    private static DataSource onServer(String kind, String database) throws SQLException {
        URI url = URI.create(Support.server(kind));
        String path = database == null ? url.getPath() : "/" + database;
        String driver = kind.equals("pgbouncer") ? "postgresql" : kind;
        String jdbc =
                "jdbc:" + driver + "://" + url.getHost() + ":" + url.getPort() + path + "?user=" + url.getUserInfo();
        if (kind.equals("mariadb")) {
            return new MariaDbDataSource(jdbc + "&sslMode=disable");
        } else if (kind.equals("mysql")) {
            MysqlDataSource mysql = new MysqlDataSource();
            mysql.setUrl(jdbc + "&sslMode=DISABLED");
            return mysql;
        }
        PGSimpleDataSource postgresql = new PGSimpleDataSource();
        postgresql.setUrl(kind.equals("pgbouncer") ? jdbc + "&prepareThreshold=0" : jdbc);
        return postgresql;
    }

    /** Returns a data source that gets each connection from this function. */
    static DataSource dataSource(Callable<Connection> connect) {
        return (DataSource) Proxy.newProxyInstance(
                Shop.class.getClassLoader(),
                new Class<?>[] {DataSource.class},
                (proxy, method, arguments) -> connect.call());
    }

    static void run(DataSource source, String sql) throws SQLException {
        try (Connection connection = source.getConnection()) {
            run(connection, sql);
        }
    }

    static void run(Connection connection, String sql) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    static void sell(Connection connection) throws SQLException {
        run(connection, "UPDATE product SET stock = stock - 1");
    }

    static int stock(Connection connection) throws SQLException {
        try (Statement statement = connection.createStatement();
                ResultSet row = statement.executeQuery("SELECT stock FROM product")) {
            row.next();
            return row.getInt(1);
        }
    }

    int stock() throws SQLException {
        try (Connection connection = database.getConnection()) {
            return stock(connection);
        }
    }

    /** Drops the database. This fails if a connection is still open. */
    @Override
    public void close() throws SQLException, IOException {
        if (kind.equals("sqlite")) {
            Files.delete(file);
        } else if (!hasServer()) {
            run(database, "SHUTDOWN");
        } else {
            try (Connection connection = onServer(server, null).getConnection()) {
                if (!server.equals("postgresql")) {
                    run(connection, "SET lock_wait_timeout = " + Support.HANG_TIMEOUT.getSeconds());
                }
                // PgBouncer keeps its own connections open.
                run(connection, "DROP DATABASE " + name + (kind.equals("pgbouncer") ? " WITH (FORCE)" : ""));
            }
        }
    }
}

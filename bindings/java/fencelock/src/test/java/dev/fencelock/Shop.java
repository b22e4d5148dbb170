package dev.fencelock;

import java.net.URI;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.UUID;
import javax.sql.DataSource;
import org.mariadb.jdbc.MariaDbDataSource;
import org.postgresql.ds.PGSimpleDataSource;

/** A database for a single test, with 100 units of a product and the table of the fences. */
final class Shop implements AutoCloseable {
    private final String name = "t_" + UUID.randomUUID().toString().replace("-", "");
    private final DataSource server;
    final DataSource database;

    Shop(String kind) throws SQLException {
        server = source(kind, null);
        run(server, "CREATE DATABASE " + name);
        database = source(kind, name);
        run(database, Fence.createTable(kind));
        run(database, "CREATE TABLE product (id int PRIMARY KEY, stock int)");
        run(database, "INSERT INTO product VALUES (1, 100)");
    }

    private static DataSource source(String kind, String name) throws SQLException {
        URI url = URI.create(Support.server(kind));
        String path = name == null ? url.getPath() : "/" + name;
        String jdbc = "jdbc:" + kind + "://" + url.getHost() + ":" + url.getPort() + path;
        if (kind.equals("mariadb")) {
            return new MariaDbDataSource(jdbc + "?user=" + url.getUserInfo());
        }
        PGSimpleDataSource source = new PGSimpleDataSource();
        source.setUrl(jdbc);
        source.setUser(url.getUserInfo());
        return source;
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
    public void close() throws SQLException {
        boolean waits = server instanceof MariaDbDataSource;
        run(server, (waits ? "SET STATEMENT lock_wait_timeout=5 FOR " : "") + "DROP DATABASE " + name);
    }
}

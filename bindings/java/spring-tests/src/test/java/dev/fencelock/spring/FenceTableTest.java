package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.jdbc.Fence;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Set;
import java.util.UUID;
import javax.sql.DataSource;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.support.TransactionTemplate;

/** Tests {@code fencelock.jdbc.initialize-schema}. */
class FenceTableTest {
    private static final String ALWAYS = "fencelock.jdbc.initialize-schema=always";
    private static final String LAZY = "spring.main.lazy-initialization=true";

    private static Database withoutTable(String kind) {
        Database database = new Database(kind);
        database.run("DROP TABLE fencelock_fence");
        return database;
    }

    private static boolean hasTable(Database database) {
        return Race.errorOf(database::fences) == null;
    }

    private static App withSource(App app, String name, DataSource source) {
        return app.customize(builder -> builder.initializers(
                context -> ((GenericApplicationContext) context).registerBean(name, DataSource.class, () -> source)));
    }

    @ParameterizedTest
    @ValueSource(
            strings = {
                "REGULAR",
                "PostgreSQL;DATABASE_TO_LOWER=TRUE",
                "MySQL;DATABASE_TO_LOWER=TRUE;CASE_INSENSITIVE_IDENTIFIERS=TRUE",
                "Oracle",
                "MSSQLServer;DATABASE_TO_UPPER=FALSE"
            })
    void h2WorksWithoutAnySetting(String mode) throws Exception {
        String url = "spring.datasource.url=jdbc:h2:mem:" + UUID.randomUUID() + ";MODE=" + mode;
        try (App app = new App().with(App.JDBC).beans(Shop.class).set(url).start()) {
            JdbcTemplate jdbc = app.bean(JdbcTemplate.class);
            Shop shop = app.bean(Shop.class);
            jdbc.execute("CREATE TABLE product AS SELECT 1 AS id, 100 AS stock");
            jdbc.execute("CREATE TABLE sale (product int)");
            shop.locked(1, shop::sell);

            // A test with @Transactional runs in such a transaction.
            TransactionTemplate test = app.bean(TransactionTemplate.class);
            test.executeWithoutResult(status -> {
                status.setRollbackOnly();
                jdbc.update("UPDATE product SET stock = 5");
                assertEquals(5, assertDoesNotThrow(() -> shop.locked(1, shop::sell)));
                assertEquals(4, assertDoesNotThrow(() -> shop.locked(1, shop::sell)));
            });
            assertEquals(99, shop.locked(1, shop::stock));
            assertEquals(1, shop.fences());
        }
    }

    @Test
    @Tag("slow")
    void theMigrationsComeFirstEvenIfTheyAreLazy(@TempDir Path folder) throws Exception {
        Path script = Files.write(folder.resolve("schema.sql"), Set.of(Fence.createTable("h2") + ";"));
        App prepared =
                new App().with(App.JDBC, "(Sql|DataSource)Initialization").beans(Shop.class);
        try (App app = prepared.set(LAZY, "spring.sql.init.schema-locations=" + script.toUri())
                .start()) {
            assertEquals(0, app.bean(Shop.class).fences());
        }
    }

    @Test
    @Tag("slow")
    void neverLeavesH2Alone() {
        try (Database h2 = withoutTable("h2");
                App app = new App(h2)
                        .set("fencelock.jdbc.initialize-schema=never")
                        .start()) {
            assertFalse(hasTable(h2));
        }
    }

    @Test
    void aServerOnlyGetsTheTableWithAlways() {
        try (Database database = withoutTable("postgresql")) {
            new App(database).start().close();
            assertFalse(hasTable(database));
            new App(database)
                    .set(ALWAYS, LAZY, "spring.datasource.hikari.auto-commit=false")
                    .start()
                    .close();
            assertTrue(hasTable(database));
            new App(database).set(ALWAYS).start().close();
        }
    }

    @ParameterizedTest
    @Tag("slow")
    @ValueSource(strings = {"mariadb", "mysql"})
    void mySqlGetsTheTable(String kind) throws Exception {
        try (Database database = withoutTable(kind);
                App app = new App(database).beans(Shop.class).set(ALWAYS).start()) {
            Shop shop = app.bean(Shop.class);
            shop.locked(1, shop::sell);
            assertEquals(1, database.fences());
        }
    }

    @Test
    void withoutAPrimaryDataSourceTheErrorAsksForAMigration() {
        App app = withSource(new App().set(ALWAYS), "orders", new DriverManagerDataSource());
        withSource(app, "audit", new DriverManagerDataSource());
        Checks.fails(IllegalStateException.class, app::start, "in a migration");
    }

    @Test
    @Tag("slow")
    void aDatabaseThatIsDownOnlyStopsTheStartWithAlways() {
        DataSource down = new DriverManagerDataSource("jdbc:postgresql://127.0.0.1:1/shop");
        withSource(new App(), "down", down).start().close();
        App always = withSource(new App(), "down", down).set(ALWAYS);
        Exception error = assertThrows(IllegalStateException.class, always::start);
        assertTrue(error.getMessage().contains("in the primary data source"), error.getMessage());
    }
}

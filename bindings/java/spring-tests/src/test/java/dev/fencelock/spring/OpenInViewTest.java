package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import dev.fencelock.Fencelock;
import dev.fencelock.RustLock;
import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceContext;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestTemplate;

/**
 * Tests entities that were read before the lock was acquired. By default, Spring Boot keeps them
 * for the whole request, so later reads would return old values.
 */
@Tag("slow")
class OpenInViewTest {
    private static Database database;
    private static App app;

    static class Products {
        @PersistenceContext private EntityManager entities;

        @Locked("product/#{#id}")
        @Transactional
        public int buy(int id) {
            return entities.find(Product.class, id).stock--;
        }

        @Locked("product/#{#product.id}")
        @Transactional
        public int buy(Product product) {
            return product.stock--;
        }
    }

    @RestController
    static class Controller {
        @PersistenceContext private EntityManager entities;
        @Autowired private Products products;

        @GetMapping("/read-before")
        String readBefore() throws Exception {
            int shown = entities.find(Product.class, 1).stock;
            database.run("UPDATE product SET stock = 50");
            return shown + ", then " + products.buy(1);
        }

        @GetMapping("/changed-before")
        String changedBefore() {
            entities.find(Product.class, 1).stock = 7;
            return outcome(() -> products.buy(1));
        }

        @GetMapping("/passed")
        String passed() {
            Product product = entities.find(Product.class, 1);
            return outcome(() -> products.buy(product));
        }

        private static String outcome(Supplier<Integer> sale) {
            try {
                return "sold " + sale.get();
            } catch (RuntimeException e) {
                return e.getMessage();
            }
        }
    }

    @BeforeAll
    static void start() throws Exception {
        database = new Database("postgresql");
        app = new App(database).with(App.JPA, App.WEB).beans(Products.class, Controller.class).start();
    }

    @AfterAll
    static void end() throws Exception {
        app.close();
        database.close();
    }

    private static String get(String path) {
        String port = app.context().getEnvironment().getProperty("local.server.port");
        return new RestTemplate().getForObject("http://127.0.0.1:" + port + path, String.class);
    }

    @Test
    void entitiesThatWereReadBeforeTheLockAreReadAgain() throws Exception {
        database.run("UPDATE product SET stock = 100");
        assertEquals("100, then 50", get("/read-before"));
        assertEquals(49, database.stock());
    }

    @Test
    void aRequestThatWaitsKeepsNoConnection() throws Exception {
        Fencelock client = app.bean(Fencelock.class);
        HikariDataSource pool = app.bean(DataSource.class).unwrap(HikariDataSource.class);
        CompletableFuture<String> reply;
        try (RustLock held = client.lock("product/1").acquire()) {
            reply = CompletableFuture.supplyAsync(() -> get("/read-before"));
            while (client.inspect("product/1").queue().isEmpty()) {
                Thread.sleep(5);
            }
            assertEquals(0, pool.getHikariPoolMXBean().getActiveConnections());
        }
        assertTrue(reply.get(60, TimeUnit.SECONDS).endsWith("then 50"));
    }

    @Test
    void entitiesThatWereChangedBeforeTheLockAreRejected() throws Exception {
        String reply = get("/changed-before");
        assertTrue(reply.contains("Load and change them under the lock"), reply);
    }

    @Test
    void anEntityArgumentThatWasLoadedBeforeTheLockIsRejected() throws Exception {
        String reply = get("/passed");
        assertTrue(reply.contains("Pass its id, and load it under the lock"), reply);
    }
}

package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import dev.fencelock.Fencelock;
import dev.fencelock.RustLock;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.Id;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.autoconfigure.mongo.MongoAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/**
 * Tests entities that were read before the lock was acquired. By default, Spring Boot keeps them
 * for the whole request, so later reads would return old values.
 */
@Tag("slow")
class OpenInViewTest {
    private static Database database;
    private static ConfigurableApplicationContext context;

    @Configuration(proxyBeanMethods = false)
    @EnableAutoConfiguration(exclude = MongoAutoConfiguration.class)
    @Import({Products.class, Controller.class})
    static class Application {}

    @Entity(name = "product")
    public static class Product {
        @Id public int id;
        public int stock;
    }

    static class Products {
        private final EntityManager entities;

        Products(EntityManager entities) {
            this.entities = entities;
        }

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
        private final EntityManager entities;
        private final Products products;

        Controller(EntityManager entities, Products products) {
            this.entities = entities;
            this.products = products;
        }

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
        context =
                new SpringApplicationBuilder(Application.class)
                        .run(
                                database.arguments(
                                        "server.port=0", "fencelock.url=memory:" + UUID.randomUUID()));
    }

    @AfterAll
    static void end() throws Exception {
        context.close();
        database.close();
    }

    private static String get(String path) {
        String port = context.getEnvironment().getProperty("local.server.port");
        HttpRequest request =
                HttpRequest.newBuilder(URI.create("http://127.0.0.1:" + port + path)).build();
        return HttpClient.newHttpClient()
                .sendAsync(request, HttpResponse.BodyHandlers.ofString())
                .join()
                .body();
    }

    @Test
    void entitiesThatWereReadBeforeTheLockAreReadAgain() throws Exception {
        database.run("UPDATE product SET stock = 100");
        assertEquals("100, then 50", get("/read-before"));
        JdbcTemplate jdbc = context.getBean(JdbcTemplate.class);
        assertEquals(49, jdbc.queryForObject("SELECT stock FROM product", Integer.class));
    }

    @Test
    void aRequestThatWaitsKeepsNoConnection() throws Exception {
        Fencelock client = context.getBean(Fencelock.class);
        HikariDataSource pool = (HikariDataSource) context.getBean(DataSource.class);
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

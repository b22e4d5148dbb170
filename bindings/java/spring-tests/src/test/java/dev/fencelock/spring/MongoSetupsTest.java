package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertEquals;

import com.mongodb.ClientSessionOptions;
import com.mongodb.client.ClientSession;
import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoDatabase;
import dev.fencelock.UnsupportedException;
import dev.fencelock.spring.MongoTest.Service;
import java.util.Collection;
import java.util.List;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.annotation.Configuration;
import org.springframework.data.mongodb.MongoDatabaseFactory;
import org.springframework.data.mongodb.config.AbstractMongoClientConfiguration;
import org.springframework.data.mongodb.core.MongoTemplate;
import org.springframework.data.mongodb.core.SimpleMongoClientDatabaseFactory;
import org.springframework.jdbc.core.JdbcTemplate;

/** Tests the ways in which applications set up MongoDB. Each is fenced, or gets an error with the cure. */
@Tag("slow")
class MongoSetupsTest {
    @Configuration(proxyBeanMethods = false)
    static class ClientInsideTheFactory extends AbstractMongoClientConfiguration {
        @Override
        protected String getDatabaseName() {
            return shop.name;
        }

        @Override
        public MongoClient mongoClient() {
            return shop.client;
        }

        @Override
        protected Collection<String> getMappingBasePackages() {
            return List.of();
        }
    }

    /** Stands for a factory that has a client for each tenant. */
    static class TenantFactory extends SimpleMongoClientDatabaseFactory {
        TenantFactory() {
            super(shop.client, shop.name);
        }

        @Override
        protected MongoDatabase doGetMongoDatabase(String name) {
            return shop.client.getDatabase(name);
        }

        @Override
        public ClientSession getSession(ClientSessionOptions options) {
            return shop.client.startSession(options);
        }
    }

    /** Has one client, and a database for each tenant. */
    static class RoutingFactory extends SimpleMongoClientDatabaseFactory {
        static final ThreadLocal<String> TENANT = new ThreadLocal<>();

        RoutingFactory() {
            super(shop.client, "unused");
        }

        @Override
        public MongoDatabase getMongoDatabase() {
            return getMongoDatabase(TENANT.get());
        }
    }

    private static MongoShop shop;

    @BeforeAll
    static void start() {
        shop = new MongoShop("mongodb");
    }

    @AfterAll
    static void stop() {
        shop.close();
    }

    @BeforeEach
    void reset() {
        shop.reset();
    }

    private static void buy(App app) {
        app.bean(Service.class).transactional(() -> MongoShop.buy(app.bean(MongoTemplate.class)));
    }

    @Test
    void g11_withoutAManagerTheErrorNamesTheCures() {
        try (App app = shop.app().beans(Service.class).start()) {
            assertThatThrownBy(() -> buy(app))
                    .isInstanceOf(UnsupportedException.class)
                    .hasMessageContainingAll(Race.NAME, "MongoTransactionManager", "fence = false");
            assertEquals(0, shop.sold());
        }
    }

    @Test
    void g11_aStandaloneServerNamesTheCure() {
        try (MongoShop standalone = new MongoShop("mongodb_standalone");
                App app = standalone
                        .app()
                        .beans(Service.class, MongoShop.Manager.class)
                        .start()) {
            assertThatThrownBy(() -> buy(app))
                    .isInstanceOf(UnsupportedException.class)
                    .hasMessageContaining("replica set");
        }
    }

    @Test
    void aServiceWithItsDataInSqlCanAlsoWriteToMongoDb() {
        try (Database sql = new Database("h2");
                App app = shop.app()
                        .with(App.JDBC)
                        .set("spring.datasource.url=" + sql.url)
                        .beans(Service.class)
                        .start()) {
            app.bean(Service.class).transactional(() -> {
                app.bean(JdbcTemplate.class).update("INSERT INTO sale VALUES (1)");
                MongoShop.buy(app.bean(MongoTemplate.class));
            });
            assertEquals(1, sql.fences());
            assertEquals(1, shop.sold());
            assertEquals(0, shop.fences());
        }
    }

    @Test
    void g11_aClientThatOnlyItsFactoryKnowsIsFenced() {
        try (App app = new App().beans(Service.class, MongoShop.Manager.class)) {
            buy(app.beans(ClientInsideTheFactory.class).start());
            assertEquals(1, shop.sold());
            assertEquals(1, shop.fences());
        }
    }

    @ParameterizedTest
    @ValueSource(classes = {RoutingFactory.class, TenantFactory.class})
    void g11_theDatabaseOfATenantIsFenced(Class<?> factory) {
        RoutingFactory.TENANT.set(shop.name);
        try (App app =
                new App().beans(factory, MongoShop.Manager.class, Service.class).start()) {
            MongoTemplate mongo = new MongoTemplate(app.bean(MongoDatabaseFactory.class));
            app.bean(Service.class).transactional(() -> MongoShop.buy(mongo));
            assertEquals(1, shop.sold());
            assertEquals(1, shop.fences());
        }
    }
}

package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.mongodb.ClientSessionOptions;
import com.mongodb.ConnectionString;
import com.mongodb.client.ClientSession;
import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoClients;
import com.mongodb.client.MongoDatabase;
import dev.fencelock.UnfencedException;
import dev.fencelock.UnsupportedException;
import dev.fencelock.spring.MongoTest.Service;
import java.util.Collection;
import java.util.Collections;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.context.ApplicationContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.data.mongodb.config.AbstractMongoClientConfiguration;
import org.springframework.data.mongodb.core.MongoTemplate;
import org.springframework.data.mongodb.core.ReactiveMongoTemplate;
import org.springframework.data.mongodb.core.SimpleMongoClientDatabaseFactory;
import org.springframework.data.mongodb.core.SimpleReactiveMongoDatabaseFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionTemplate;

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
            return Collections.emptyList();
        }
    }

    @Configuration(proxyBeanMethods = false)
    static class SeveralTemplates {
        @Bean
        MongoClient client() {
            return MongoClients.create(shop.url);
        }

        @Bean
        MongoTemplate ownClient() {
            return new MongoTemplate(shop.client, shop.name);
        }

        @Bean
        MongoTemplate orders(MongoClient client) {
            return new MongoTemplate(client, shop.name);
        }

        @Bean
        MongoTemplate audit(MongoClient client) {
            return new MongoTemplate(client, shop.name);
        }

        @Bean
        MongoDatabase database() {
            return shop.database;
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

    /** Has one bean of each kind that leads to MongoDB past the fence. */
    @Configuration(proxyBeanMethods = false)
    static class HiddenClients {
        @Bean
        com.mongodb.reactivestreams.client.MongoClient reactiveClient() {
            return com.mongodb.reactivestreams.client.MongoClients.create(shop.url);
        }

        @Bean
        ReactiveMongoTemplate reactiveTemplate(com.mongodb.reactivestreams.client.MongoClient client) {
            return new ReactiveMongoTemplate(client, shop.name);
        }

        @Bean
        SimpleReactiveMongoDatabaseFactory reactiveFactory() {
            return new SimpleReactiveMongoDatabaseFactory(
                    new ConnectionString(shop.url.replace("/?", "/shop?")));
        }

        @Bean
        MongoTemplate routingTemplate() {
            return new MongoTemplate(shop.client, shop.name) {
                @Override
                protected MongoDatabase doGetDatabase() {
                    return shop.database;
                }
            };
        }

        @Bean
        FinalFactory finalFactory() {
            return new FinalFactory();
        }
    }

    static final class FinalFactory extends TenantFactory {}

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

    private static void assertUnfenced(App app, String bean, Runnable body) {
        assertThatThrownBy(() -> app.bean(Service.class).bare(body))
                .isInstanceOf(UnfencedException.class)
                .hasMessageContaining("add \"" + bean + "\" to fencelock.unfenced");
    }

    @Test
    void g11_withoutAManagerTheErrorNamesTheCures() {
        try (App app = shop.app().beans(Service.class).start()) {
            assertThatThrownBy(() -> buy(app))
                    .isInstanceOf(UnfencedException.class)
                    .hasMessageContainingAll(Race.NAME, "MongoTransactionManager", "fence = false")
                    .hasMessageContaining("\"mongo\" to fencelock.unfenced");
            assertEquals(0, shop.sold());
        }
    }

    @Test
    void g11_aStandaloneServerNamesTheCures() {
        try (MongoShop standalone = new MongoShop("mongodb_standalone");
                App app = standalone.app().beans(Service.class, MongoShop.Manager.class).start()) {
            assertThatThrownBy(() -> buy(app))
                    .isInstanceOf(UnsupportedException.class)
                    .hasMessageContainingAll("replica set", "fence = false");
        }
    }

    @Test
    void aServiceWithItsDataInSqlCanExemptMongoDb() {
        try (Database sql = new Database("h2");
                App app =
                        shop.app()
                                .with(App.JDBC)
                                .set("spring.datasource.url=" + sql.url, "fencelock.unfenced=mongo")
                                .beans(Service.class)
                                .start()) {
            app.bean(Service.class)
                    .transactional(
                            () -> {
                                app.bean(JdbcTemplate.class).update("INSERT INTO sale VALUES (1)");
                                MongoShop.buy(app.bean(MongoTemplate.class));
                            });
            assertEquals(1, sql.fences());
            assertEquals(1, shop.sold());
            assertEquals(0, shop.fences());
        }
    }

    @Test
    void anExemptClientCanHaveTransactions() {
        try (App app = shop.app().beans(Service.class, MongoShop.Manager.class)) {
            buy(app.set("fencelock.unfenced=mongo").start());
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

    @Test
    void g11_anExemptionOnlyCoversTheBeanThatItNames() {
        try (App app = new App().beans(SeveralTemplates.class, Service.class)) {
            app.set("fencelock.unfenced=audit").start();
            assertUnfenced(app, "ownClient", () -> MongoShop.buy(template(app, "ownClient")));
            assertUnfenced(app, "client", () -> MongoShop.buy(template(app, "orders")));
            assertUnfenced(app, "database", () -> app.bean(MongoDatabase.class).getCollection("sale").drop());
            app.bean(Service.class).bare(() -> MongoShop.buy(template(app, "audit")));
            assertEquals(1, shop.sold());
        }
    }

    private static MongoTemplate template(App app, String name) {
        return app.context().getBean(name, MongoTemplate.class);
    }

    @Test
    void g11_aBeanThatHidesItsClientMustBeListed() {
        String[] hidden = {"reactiveClient", "reactiveFactory", "routingTemplate", "finalFactory"};
        try (App app = new App().beans(HiddenClients.class, Service.class)) {
            assertThatThrownBy(() -> app.start().bean(Service.class).bare(() -> {}))
                    .hasMessageContainingAll(hidden)
                    .hasMessageContaining("fencelock.unfenced")
                    .hasMessageNotContaining("reactiveTemplate");
        }
        try (App app = new App().beans(HiddenClients.class, Service.class)) {
            app.set("fencelock.unfenced=" + String.join(",", hidden)).start();
            app.bean(Service.class).bare(() -> {});
        }
    }

    @Test
    void g11_aTemplateThatIsRegisteredByHandIsCovered() {
        MongoTemplate mongo = new MongoTemplate(shop.client, shop.name);
        ApplicationContextInitializer<ConfigurableApplicationContext> register =
                context -> context.getBeanFactory().registerSingleton("tenant", mongo);
        try (App app = new App().beans(Service.class).customize(builder -> builder.initializers(register))) {
            assertUnfenced(app.start(), "tenant", () -> MongoShop.buy(mongo));
        }
    }

    @Test
    void g11_aDatabaseThatTheBodyChoosesIsFenced() {
        try (App app = new App().beans(RoutingFactory.class, MongoShop.Manager.class, Service.class).start()) {
            Runnable body =
                    () -> {
                        RoutingFactory.TENANT.set(shop.name);
                        MongoShop.buy(new MongoTemplate(app.bean(RoutingFactory.class)));
                    };
            app.bean(Service.class).transactional(body);
            assertEquals(1, shop.sold());
            assertEquals(1, shop.fences());
        }
    }

    @Test
    void g11_aFactoryWithClientsOfItsOwnIsRejected() {
        try (App app = new App().beans(TenantFactory.class, MongoShop.Manager.class, Service.class).start()) {
            MongoTemplate mongo = new MongoTemplate(app.bean(TenantFactory.class));
            Service service = app.bean(Service.class);
            TransactionTemplate transactions =
                    app.bean(TransactionTemplate.class);
            Runnable buy = () -> transactions.executeWithoutResult(status -> MongoShop.buy(mongo));
            assertThrows(UnfencedException.class, () -> service.bare(() -> MongoShop.buy(mongo)));
            assertThatThrownBy(() -> service.bare(buy)).hasMessageContaining("Declare the client as a bean");
            assertThatThrownBy(() -> service.transactional(() -> {}))
                    .hasMessageContaining("Declare the client as a bean");
            assertEquals(0, shop.sold());
            buy.run();
            assertEquals(1, shop.sold());
        }
    }
}

package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.mockito.Mockito.mock;
import static org.mockito.Mockito.when;

import dev.fencelock.UnsupportedException;
import dev.fencelock.carts.Cart;
import dev.fencelock.spring.OpenInViewTest.Service;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.Collections;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.apache.ibatis.annotations.CacheNamespace;
import org.apache.ibatis.annotations.One;
import org.apache.ibatis.annotations.Options;
import org.apache.ibatis.annotations.Result;
import org.apache.ibatis.annotations.Select;
import org.apache.ibatis.annotations.Update;
import org.apache.ibatis.cursor.Cursor;
import org.apache.ibatis.session.ExecutorType;
import org.apache.ibatis.session.SqlSessionFactory;
import org.hibernate.CacheMode;
import org.hibernate.Session;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.mybatis.spring.SqlSessionFactoryBean;
import org.mybatis.spring.SqlSessionTemplate;
import org.springframework.context.annotation.Bean;
import org.springframework.orm.jpa.EntityManagerFactoryInfo;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Tests that the caches of Hibernate and MyBatis answer outside a lock, and never under one. */
@Tag("slow")
class OrmCachesTest {
    private static Database database;
    private static App app;
    private static EntityManager entities;
    private static Service service;
    private static Stock stock;

    /** A blocking cache would hang or fail if a read and its write didn't come in pairs. */
    @CacheNamespace(blocking = true)
    interface Stock {
        @Select("SELECT stock FROM product WHERE id = #{id}")
        int read(int id);

        @Select("SELECT 1 AS id")
        @Result(property = "stock", column = "id", one = @One(select = "read"))
        @Options(useCache = false)
        Product readNested();

        @Select("SELECT stock FROM product WHERE id = 1")
        @Options(useCache = false)
        int readFromSession();

        @Select("UPDATE product SET stock = stock - 1 WHERE id = 1 RETURNING stock")
        @Options(flushCache = Options.FlushCachePolicy.TRUE)
        int take();

        @Select("SELECT id FROM product ORDER BY id")
        Cursor<Integer> ids();

        @Update("UPDATE product SET stock = #{stock} WHERE id = 1")
        void write(int stock);
    }

    static class OwnMyBatis {
        @Bean
        SqlSessionFactoryBean sessions(DataSource source) {
            SqlSessionFactoryBean factory = new SqlSessionFactoryBean();
            factory.setDataSource(source);
            return factory;
        }
    }

    @BeforeAll
    static void start() {
        database = new Database("postgresql");
        database.run(Cart.TABLES);
        String cache = "spring.jpa.properties.hibernate.cache.";
        app =
                new App(database)
                        .with(App.JPA)
                        .beans(Service.class, OwnMyBatis.class)
                        .set(
                                "spring.jpa.properties.javax.persistence.sharedCache.mode=ENABLE_SELECTIVE",
                                cache + "use_second_level_cache=true",
                                cache + "use_query_cache=true",
                                cache + "region_prefix=" + database.name,
                                cache + "default_cache_concurrency_strategy=read-write")
                        .start();
        entities = SharedEntityManagerCreator.createSharedEntityManager(app.bean(EntityManagerFactory.class));
        service = app.bean(Service.class);
        app.bean(SqlSessionFactory.class).getConfiguration().addMapper(Stock.class);
        stock = mapper(ExecutorType.SIMPLE);
    }

    private static Stock mapper(ExecutorType type) {
        return new SqlSessionTemplate(app.bean(SqlSessionFactory.class), type).getMapper(Stock.class);
    }

    @AfterAll
    static void end() {
        app.close();
        database.close();
    }

    @BeforeEach
    void reset() {
        database.reset(100);
        database.run(Cart.ROWS);
        app.bean(EntityManagerFactory.class).getCache().unwrap(org.hibernate.Cache.class).evictAllRegions();
        stock.write(100);
    }

    /** Runs statements on another thread, so that they don't join the open transaction. */
    private static void elsewhere(String... statements) {
        assertNull(Race.spawn(() -> database.run(statements)).join());
    }

    /** Fills a cache, changes the database behind it, and reads with and without locks. */
    private static void assertBypassed(Supplier<Object> read, Object before, String change, Object after) {
        service.transaction(read::get);
        elsewhere(change);
        service.transaction(() -> assertEquals(before, read.get(), "the cache isn't in use"));

        Runnable check = () -> assertEquals(after, read.get());
        service.locked(check);
        service.unfenced(check);
        service.shared(check);
        service.bare(() -> service.transaction(check));
        service.transaction(() -> service.locked(check));
    }

    private static void assertStockBypassed(Supplier<Object> read) {
        assertBypassed(read, 100, "UPDATE product SET stock = 50", 50);
    }

    @Test
    void g11_hibernatesEntityCacheIsBypassed() {
        assertStockBypassed(() -> entities.find(Product.class, 1).stock);
        service.bare(() -> assertEquals(50, entities.find(Product.class, 1).stock));
    }

    @Test
    void hibernatesCollectionCacheIsBypassed() {
        assertBypassed(() -> entities.find(Cart.class, 1).items.size(), 1, "UPDATE item SET cart = NULL", 0);
    }

    @Test
    void hibernatesNaturalIdCacheIsBypassed() {
        Supplier<Object> exists =
                () -> entities.unwrap(Session.class).bySimpleNaturalId(Cart.class).getReference("a") != null;
        service.transaction(() -> entities.find(Cart.class, 1));
        assertBypassed(exists, true, "UPDATE cart SET code = 'b'", false);
    }

    @Test
    void hibernatesQueryCacheIsBypassedDespiteHints() {
        assertStockBypassed(
                () ->
                        entities.createQuery("SELECT p.stock FROM Product p WHERE p.id = 1")
                                .setHint("org.hibernate.cacheable", true)
                                .setHint("org.hibernate.cacheMode", CacheMode.NORMAL)
                                .getSingleResult());
    }

    @Test
    void writesUnderALockReachTheCaches() {
        assertEquals(100, entities.find(Product.class, 1).stock);
        service.locked(() -> entities.find(Product.class, 1).stock--);
        assertEquals(99, entities.find(Product.class, 1).stock);

        assertEquals(99, stock.read(1));
        service.locked(() -> stock.write(98));
        assertEquals(98, stock.read(1));
        service.locked(stock::take);
        assertEquals(97, stock.read(1));
    }

    @Test
    void g11_myBatisCacheIsBypassed() {
        assertStockBypassed(() -> stock.read(1));
        service.bare(() -> assertEquals(50, stock.read(1)));
    }

    @Test
    void myBatisCacheIsBypassedInNestedSelects() {
        assertStockBypassed(() -> stock.readNested().stock);
    }

    @Test
    void myBatisForgetsWhatAnOuterTransactionHasRead() {
        service.transaction(
                () -> {
                    stock.readFromSession();
                    elsewhere("UPDATE product SET stock = 50");
                    assertEquals(100, stock.readFromSession(), "the cache isn't in use");
                    service.locked(() -> assertEquals(50, stock.readFromSession()));
                });
    }

    @Test
    void myBatisSendsItsBatchUnderTheLock() {
        Stock batch = mapper(ExecutorType.BATCH);
        service.transaction(
                () -> {
                    batch.write(7);
                    service.shared(() -> assertEquals(7, batch.readFromSession()));
                });
        service.transaction(() -> service.locked(() -> batch.write(6)));
        assertEquals(6, database.stock());
        assertEquals(1, database.fences());
    }

    @Test
    void aLockDoesNotEndTheCursorOfAReusedStatement() {
        Stock reuse = mapper(ExecutorType.REUSE);
        service.transaction(() -> reuse.ids().forEach(id -> service.locked(() -> reuse.write(id))));
        assertEquals(2, database.stock());
    }

    @Test
    void theSharedCacheOfAnotherProviderIsRejectedUnlessItIsOff() {
        EntityManagerFactory provider = mock(EntityManagerFactory.class);
        EntityManagerFactoryInfo bean = mock(EntityManagerFactoryInfo.class);
        when(bean.getNativeEntityManagerFactory()).thenReturn(provider);
        try (App other = new App().beans(Service.class).start()) {
            other.context().getBeanFactory().initializeBean(bean, "foreign");
            Runnable call = () -> other.bean(Service.class).unfenced(() -> {});
            String message = assertThrows(UnsupportedException.class, call::run).getMessage();
            assertTrue(message.contains("foreign") && message.contains("sharedCache.mode"), message);

            when(provider.getProperties())
                    .thenReturn(Collections.singletonMap("jakarta.persistence.sharedCache.mode", "NONE"));
            call.run();
        }
    }

    @Test
    void anOpenEntityManagerOfAnotherProviderIsRejected() {
        TransactionSynchronizationManager.bindResource(this, new EntityManagerHolder(mock(EntityManager.class)));
        try {
            String message = assertThrows(UnsupportedException.class, () -> service.locked(() -> {})).getMessage();
            assertTrue(message.contains("open-in-view=false"), message);
        } finally {
            TransactionSynchronizationManager.unbindResource(this);
        }
    }
}

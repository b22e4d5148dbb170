package dev.fencelock.spring;

import static dev.fencelock.spring.App.held;
import static java.util.Arrays.asList;
import static java.util.Collections.emptyList;
import static java.util.Collections.singletonList;
import static java.util.Collections.singletonMap;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.fencelock.InvalidArgumentException;
import dev.fencelock.RustLock;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.math.BigDecimal;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.ZonedDateTime;
import java.util.ArrayList;
import java.util.Date;
import java.util.List;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.bson.types.ObjectId;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.core.annotation.AliasFor;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Transactional;

/** The names that a call locks. */
@NeedsPostgresql
class LockNamesTest {
    private static Database database;
    private static App app;
    private static Service service;

    @Component("tenant")
    public static class Tenant {
        public String id(String suffix) {
            return suffix == null ? "acme" : "acme-" + suffix;
        }
    }

    enum Size {
        LARGE {
            @Override
            public String toString() {
                return "translated";
            }
        }
    }

    @Retention(RetentionPolicy.RUNTIME)
    @Locked("")
    @interface ShopLock {
        @AliasFor(annotation = Locked.class, attribute = "value")
        String value();
    }

    interface Api<T> {
        @Locked("api/#{#first}")
        List<String> renamed(T first, T second);

        @Locked("inherited/#{#id}")
        List<String> inherited(long id);
    }

    /** Doesn't know {@link Api}, and implements one of its methods for the subclass. */
    static class Base {
        public List<String> inherited(long id) {
            return held();
        }

        @Locked("base")
        public List<String> overridden() {
            return held();
        }

        @Locked("base")
        public List<String> replaced() {
            return held();
        }
    }

    static class Service extends Base implements Api<Long> {
        @Override
        public List<String> renamed(Long second, Long first) {
            return held();
        }

        @Override
        public List<String> overridden() {
            return super.overridden();
        }

        @Override
        @Locked("subclass")
        public List<String> replaced() {
            return held();
        }

        @ShopLock("composed/#{#id}")
        public List<String> composed(long id) {
            return held();
        }

        @Locked("x/#{#value}")
        public List<String> any(Object value) {
            return held();
        }

        @Locked("#{'x/' + #value}")
        public List<String> joined(Object value) {
            return held();
        }

        @Locked("x/#{#a}/#{#b}")
        public List<String> two(Object a, Object b) {
            return held();
        }

        @Locked({"stock/#{#a}@#{#b}", "#{#a}@example.com", "#{#b}'s", "@#{#a}"})
        public List<String> punctuated(String a, String b) {
            return held();
        }

        @Locked("{tag}/#{#p1}/#{#a0}/#{#words.![length()]}")
        public List<String> byPosition(int a, int b, String... words) {
            return held();
        }

        @Locked(value = "${shop.name}/#{@tenant.id(#suffix)}", timeout = "${shop.wait}")
        public List<String> configured(String suffix) {
            return held();
        }

        @Locked(value = "cooldown", minHold = "${shop.pause:1h}")
        public void withMinHold() {}

        @Locked(
                value = {"account/#{#from}", "account/#{#to}"},
                fence = true)
        @Transactional
        public List<String> transfer(long from, long to) {
            return held();
        }

        @Locked(
                value = {"user/#{#user}", "product/#{#ids}"},
                fence = true)
        @Transactional
        public List<String> cart(long user, List<Long> ids, Runnable body) {
            body.run();
            return held();
        }
    }

    @BeforeAll
    static void start() {
        database = new Database("postgresql");
        app = new App(database).beans(Service.class, Tenant.class, Shop.class);
        service = app.set("shop.name=berlin", "shop.wait=0s", "fencelock.timeout=1h")
                .start()
                .bean(Service.class);
    }

    @AfterAll
    static void stop() {
        app.close();
        database.close();
    }

    private static void assertRejected(ThrowingCallable call, String message) {
        assertThatThrownBy(call).isInstanceOf(InvalidArgumentException.class).hasMessageContaining(message);
    }

    @Test
    void anAtSignOrAQuoteNextToAnExpressionIsText() {
        assertThat(service.punctuated("a", "b")).containsExactly("@a", "a@example.com", "b's", "stock/a@b");
    }

    @Test
    void placeholdersAndBeansAreResolved() {
        assertThat(service.configured("eu")).containsExactly("berlin/acme-eu");
        assertThat(service.configured(null)).containsExactly("berlin/acme");
        try (RustLock taken = app.other().acquire("berlin/acme")) {
            assertThatThrownBy(() -> service.configured(null)).hasMessageContaining("berlin/acme");
        }
        service.withMinHold();
        assertThat(app.other().inspect("cooldown").ttlLeft()).isGreaterThan(Duration.ofMinutes(30));
    }

    @Test
    void parametersHavePositions() {
        assertThat(service.byPosition(1, 2, "a", "bcd")).containsExactly("{tag}/2/1/1", "{tag}/2/1/3");
    }

    @Test
    void anArgumentIsNeverEvaluated() {
        for (String text : asList("${shop.name}", "#{1 + 1}", "#{T(System).exit(1)}", "a,b")) {
            assertThat(service.any(text)).containsExactly("x/" + text);
            assertThat(service.joined(text)).containsExactly("x/" + text);
        }
    }

    @Test
    void annotationsOfSupertypesAndComposedOnesCount() {
        assertThat(service.renamed(1L, 2L)).containsExactly("api/1");
        assertThat(((Api<Long>) service).renamed(1L, 2L)).containsExactly("api/1");
        assertThat(service.inherited(3)).containsExactly("inherited/3");
        assertThat(service.overridden()).containsExactly("base");
        assertThat(service.replaced()).containsExactly("subclass");
        assertThat(service.composed(4)).containsExactly("composed/4");
    }

    @Test
    void equalValuesHaveOneText() {
        for (Object value : asList(100, 100L, "100", new BigDecimal("100.00"), new BigDecimal("1E+2"))) {
            assertThat(service.any(value)).containsExactly("x/100");
            assertThat(service.joined(value)).containsExactly("x/100");
        }
        assertThat(service.any(new BigDecimal("1e999999999"))).containsExactly("x/1E+999999999");
        assertThat(service.any(Size.LARGE)).containsExactly("x/LARGE");
        assertThat(service.any(LocalDate.of(2026, 1, 2))).containsExactly("x/2026-01-02");
        for (Object id : asList(UUID.randomUUID(), new ObjectId(), Instant.EPOCH, true, 'c')) {
            assertThat(service.any(id)).containsExactly("x/" + id);
        }
    }

    @Test
    void aValueWithoutStableTextIsRejected() {
        List<Object> values = asList(
                new Object(),
                new Product(),
                new Date(),
                ZonedDateTime.now(),
                1.0,
                new byte[] {1},
                Optional.of(1),
                singletonMap(1, 2),
                Stream.of(1));
        for (Object value : values) {
            String message = value.getClass().getTypeName() + " has no string form";
            assertRejected(() -> service.any(value), message);
            assertRejected(() -> service.any(singletonList(value)), message);
            assertRejected(() -> service.joined(value), message);
        }
    }

    @Test
    void nullIsRejected() {
        assertRejected(() -> service.any(null), "in #{#value}, a name can't contain null");
        assertRejected(() -> service.any(asList(1, null)), "can't contain null");
    }

    @Test
    void eachElementIsLockedOnce() {
        assertThat(service.any(asList(2, 1, 2L))).containsExactly("x/1", "x/2");
        assertThat(service.any(new long[] {2, 1})).containsExactly("x/1", "x/2");
        assertThat(service.any(asList(asList(3, 1), 2))).containsExactly("x/1", "x/2", "x/3");
        assertThat(service.two(asList(1, 2), "z")).containsExactly("x/1/z", "x/2/z");
        assertThat(service.transfer(7, 7)).containsExactly("account/7");
    }

    @Test
    void aCollectionNeverBecomesOneName() {
        assertRejected(() -> service.joined(asList(1, 2)), "product/#{#ids}");
        assertRejected(() -> service.two(asList(1, 2), asList(3, 4)), "only one collection");
    }

    @Test
    void aCallWithoutAnyNameIsRejected() {
        assertRejected(() -> service.any(emptyList()), "would run without a lock");
        assertRejected(() -> app.bean(Locks.class).runInTransaction(emptyList(), status -> {}), "no name");
        assertThat(service.cart(1, emptyList(), () -> {})).containsExactly("user/1");
    }

    @Test
    void g11_eachNameOfACartIsFenced() {
        Shop shop = app.bean(Shop.class);
        Race race = Race.run(
                app, database, () -> service.cart(1, asList(2L, 1L), shop::sell), () -> shop.locked(1, shop::sell));
        assertThat(race.b).isNull();
        assertThat(database.sold()).as("%s", race).isEqualTo(1);
        assertThat(database.fences()).isEqualTo(3);
    }

    @Test
    void g11_locksFencesSeveralNames() {
        database.reset(1);
        List<String> names = app.bean(Locks.class).inTransaction(asList("b", "a", "b"), status -> held());
        assertThat(names).containsExactly("a", "b");
        assertThat(database.fences()).isEqualTo(2);
    }

    @Test
    void aNestedCallOnlyAcquiresTheMissingNames() {
        List<String> names = app.bean(Locks.class).inTransaction("account/1", status -> service.transfer(1, 2));
        assertThat(names).containsExactly("account/1", "account/2");
    }

    @Test
    void oppositeTransfersDoNotDeadlock() {
        List<CompletableFuture<Throwable>> threads = new ArrayList<>();
        for (long from : asList(1L, 2L)) {
            threads.add(Race.spawn(() -> {
                for (int i = 0; i < 20; i++) {
                    service.transfer(from, 3 - from);
                }
            }));
        }
        threads.forEach(thread -> assertThat(thread.join()).isNull());
    }
}

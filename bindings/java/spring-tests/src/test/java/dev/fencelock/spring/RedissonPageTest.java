package dev.fencelock.spring;

import static dev.fencelock.spring.Release.replace;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertTimeout;

import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.springframework.context.annotation.Bean;

/** Runs each deployment of examples/migrate/redisson next to the previous one. Deployment 0 is the old code. */
@Tag("slow")
class RedissonPageTest {
    private static final String NAME = "product-" + UUID.randomUUID() + "/";
    private static final List<Release> RELEASES = new ArrayList<>();
    private static final List<App> APPS = new ArrayList<>();
    private static Database database;

    @TempDir
    static Path folder;

    static class OwnRedisson {
        @Bean(destroyMethod = "shutdown")
        RedissonClient redisson() {
            Config config = new Config();
            config.useSingleServer().setAddress(Database.serverUrl("redis"));
            return Redisson.create(config);
        }
    }

    @BeforeAll
    static void start() throws IOException {
        database = new Database("postgresql");
        database.run("DROP TABLE fencelock_fence"); // the plain lock needs no table
        APPS.add(start(step("before"), new App(database).withoutStarter()));
        APPS.add(start(step("deployment-1"), new App(database)));
        APPS.add(start(deployment2(), new App(database)));
    }

    private static App start(String page, App app) throws IOException {
        String code = replace(page, "product/", NAME)
                .replace("tryLock(5", "tryLock(1")
                .replace("\"5s\"", "\"1s\"");
        Release release = new Release(folder, code);
        RELEASES.add(release);
        return release.start(app.beans(OwnRedisson.class, MigrationPagesTest.PausingJdbcTemplate.class));
    }

    /** The classes of deployment 2 hide those of deployment 1. */
    private static String deployment2() throws IOException {
        return step("deployment-2") + step("deployment-1");
    }

    private static String step(String name) throws IOException {
        String text = Release.example("redisson/" + name);
        return name.equals("deployment-1") ? replace(text, "redis://127.0.0.1/0", Database.serverUrl("redis")) : text;
    }

    @AfterAll
    static void stop() throws IOException {
        for (Release release : RELEASES) {
            release.close();
        }
        database.close();
    }

    private static boolean buy(int deployment) {
        return (Boolean) MigrationPagesTest.call(APPS.get(deployment), "checkout", "buy", 1L);
    }

    /** Returns the results of a buyer who comes while the holder has read the last unit, and of that holder. */
    private static List<Boolean> meet(int holder, int buyer) {
        database.run("UPDATE product SET stock = 1");
        List<Boolean> results = new CopyOnWriteArrayList<>();
        Race race = Race.whileHeld(() -> results.add(buy(holder)), () -> results.add(buy(buyer)));
        assertThat(race).hasToString("A: ok; B: ok");
        return results;
    }

    @ParameterizedTest
    @CsvSource({"0, 1", "1, 0", "1, 2", "2, 1", "2, 2"})
    void g1ABuyerWaitsForTheHolderAndThenGetsFalse(int holder, int buyer) {
        // Without its own timeout, @Locked would wait for 30 s.
        assertThat(assertTimeout(Duration.ofSeconds(20), () -> meet(holder, buyer)))
                .containsExactly(false, true);
    }

    @Test
    void maxHoldFreesTheLockOfAHangingSale() throws IOException {
        database.run("UPDATE product SET stock = 1");
        App app = start(Release.withShortMaxHold(deployment2()), new App(database));
        Checks.endsAtMaxHold(app, NAME + 1, () -> MigrationPagesTest.call(app, "checkout", "buy", 1L));
        assertThat(database.stock()).isEqualTo(1);
    }

    @Test
    void skippingDeployment1SellsTheLastUnitTwice() {
        assertThat(meet(0, 2)).containsExactly(true, true);
    }

    @ParameterizedTest
    @CsvSource({"0, 1", "1, 2"})
    void g1EachDeploymentLosesNoUpdateNextToThePreviousOne(int previous, int next) {
        database.run("UPDATE product SET stock = 1000");
        List<CompletableFuture<Throwable>> buyers = new ArrayList<>();
        // Each instance has more buyers than connections.
        for (int i = 0; i < 24; i++) {
            int deployment = i % 2 == 0 ? previous : next;
            buyers.add(Race.spawn(() -> {
                for (int unit = 0; unit < 5; unit++) {
                    Race.await("a sale", () -> buy(deployment));
                }
            }));
        }
        assertThat(buyers).map(CompletableFuture::join).containsOnlyNulls();
        assertThat(database.stock()).isEqualTo(1000 - 24 * 5);
    }
}

package dev.fencelock.spring;

import static dev.fencelock.spring.Release.replace;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertEquals;

import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo.State;
import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.provider.jdbctemplate.JdbcTemplateLockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Runs the job of libraries.md with {@code @Transactional}, under ShedLock's own annotation and provider. */
@Tag("slow")
class ShedLockPageTest {
    private static final String AROUND = String.join(
            "\n",
            "```java",
            "import dev.fencelock.*;",
            "import dev.fencelock.spring.Locked;",
            "import java.time.Duration;",
            "import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;",
            "import org.springframework.beans.factory.annotation.Autowired;",
            "import org.springframework.scheduling.annotation.Scheduled;",
            "import org.springframework.transaction.annotation.Transactional;",
            "public class Nightly {",
            "    @Autowired Fencelock client;",
            "    @Autowired Runnable sale;",
            "    void report() { sale.run(); }",
            "    @Transactional %s",
            "}",
            "```");

    private final List<Release> releases = new ArrayList<>();
    private Database database;
    private String job;

    @TempDir
    Path folder;

    @EnableSchedulerLock(defaultLockAtMostFor = "1h")
    static class Service {
        /** Returns work that pauses after the job's method has returned, and before its commit. */
        @Bean
        Runnable sale(JdbcTemplate jdbc) {
            return () -> {
                jdbc.update("INSERT INTO sale VALUES (1)");
                TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                    @Override
                    public void beforeCommit(boolean isReadOnly) {
                        Race.pause();
                    }
                });
            };
        }
    }

    static class OldProvider {
        @Bean
        LockProvider lockProvider(DataSource source) {
            return new JdbcTemplateLockProvider(source);
        }
    }

    @BeforeEach
    void prepare() throws IOException {
        database = new Database("postgresql");
        database.run("CREATE TABLE shedlock (name text PRIMARY KEY, lock_until timestamp, locked_at timestamp,"
                + " locked_by text)");
        // The minimum times would hide an early release, but a long job outlasts them.
        job = replace(DocsTest.block(Release.section("libraries.md", "ShedLock")), "\"30s\"", "\"1ms\"");
    }

    @AfterEach
    void close() throws IOException {
        for (Release release : releases) {
            release.close();
        }
        if (database != null) {
            database.close();
        }
    }

    private App start(String code, Class<?>... provider) throws IOException {
        Release release = new Release(folder, String.format(AROUND, code));
        releases.add(release);
        String url = Database.serverUrl("redis") + "?fl.request_timeout_ms=60000&fl.prefix=" + database.name;
        return release.start(new App(database).beans(Service.class).beans(provider), "fencelock.url=" + url);
    }

    private static void tick(App app) {
        MigrationPagesTest.call(app, "nightly", "nightly");
    }

    /** Deployment 2 removes the old provider, and the lines of one lock. */
    @ParameterizedTest
    @ValueSource(strings = {"@SchedulerLock", "@Locked|\\.renew"})
    void g1Deployment1KeepsItsLockUntilTheCommit(String removed) throws IOException {
        App first = start(job, OldProvider.class);
        App second = start(job.replaceAll(".*(" + removed + ").*", ""));
        Fencelock client = second.bean(Fencelock.class);
        Race race = Race.whileHeld(() -> tick(first), () -> {
            assertEquals(State.HELD, client.inspect("nightly").state());
            tick(second);
        });
        assertThat(race).hasToString("A: ok; B: ok");
        assertEquals(1, database.sold());

        Race.await("the release", () -> client.inspect("nightly").state() == State.FREE);
        tick(second);
        assertEquals(2, database.sold());
    }

    @Test
    void withBothLocksAndWithoutTheOldProviderTheJobNeverRuns() throws IOException {
        tick(start(job));
        assertEquals(0, database.sold());
    }
}

package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.fail;

import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockInfo;
import dev.fencelock.LockLostException;
import dev.fencelock.LockOptions;
import dev.fencelock.LockTimeoutException;
import dev.fencelock.RustLock;
import dev.fencelock.UnfencedException;
import dev.fencelock.UnsupportedException;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.mockito.Mockito;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.support.TransactionTemplate;

/** The bean {@link Locks}, in an application without a database. */
class LocksInCodeTest {
    private final App app =
            new App().set("fencelock.ttl=5m", "fencelock.timeout=10ms").start();
    private final Locks locks = app.bean(Locks.class);

    @AfterEach
    void assertFreeAndStop() {
        try (App stopped = app) {
            assertThat(inspect().state()).isEqualTo(LockInfo.State.FREE);
        }
    }

    private LockInfo inspect() {
        return app.other().inspect("job");
    }

    @Test
    void aPlainLockFollowsTheProperties() {
        assertThat(locks.call("job", this::inspect).ttlLeft()).isGreaterThan(Duration.ofMinutes(4));
        try (RustLock taken = app.other().acquire("job")) {
            Checks.fails(LockTimeoutException.class, () -> locks.run("job", () -> fail("ran")), "10 ms");
        }
    }

    @Test
    void optionsOnlyReplaceThePropertiesThatTheySet() {
        LockOptions named = LockOptions.defaults().metadata("report");
        LockInfo info = locks.call("job", named, this::inspect);
        assertThat(info.holders().get(0).metadata()).isEqualTo("report");
        assertThat(info.ttlLeft()).isGreaterThan(Duration.ofMinutes(4));
        // 30 s is also the default of the options.
        assertThat(locks.call("job", named.ttl(Duration.ofSeconds(30)), this::inspect)
                        .ttlLeft())
                .isLessThan(Duration.ofMinutes(1));
        try (RustLock taken = app.other().acquire("job")) {
            Checks.fails(LockTimeoutException.class, () -> locks.run("job", named, () -> fail("ran")), "10 ms");
            LockOptions longer = named.timeout(Duration.ofMillis(25));
            Checks.fails(LockTimeoutException.class, () -> locks.run("job", longer, () -> fail("ran")), "25 ms");
        }
    }

    @Test
    void maxHoldFreesTheLockOfABodyThatHangs() {
        LockOptions options = LockOptions.defaults().maxHold(Duration.ofMillis(100));
        Runnable hang = () -> app.other().acquire("job").close();
        assertThrows(LockLostException.class, () -> locks.run("job", options, hang));
    }

    @Test
    void anInvalidOptionFailsBeforeTheBody() {
        LockOptions options = LockOptions.defaults().timeout(Duration.ofSeconds(-1));
        Checks.fails(InvalidArgumentException.class, () -> locks.run("job", options, () -> fail("ran")), "timeout");
    }

    @Test
    void inATransactionOnlyAReadersLockEndsWithTheCall() {
        new TransactionTemplate(new BareApplication.OtherTransactions()).executeWithoutResult(status -> {
            LockOptions shared = LockOptions.defaults().shared();
            locks.run(
                    "job",
                    shared,
                    () -> app.other().lock("job", shared).tryAcquire().get().close());
            assertThat(inspect().state()).isEqualTo(LockInfo.State.FREE);
            locks.run("job", LockOptions.defaults().maxHold(Duration.ofHours(1)), () -> {});
            assertThat(inspect().state()).isEqualTo(LockInfo.State.HELD);
        });
    }

    @Test
    void aUnitTestCanCreateLocks() {
        Locks own = Locks.of(app.other());
        assertThat(own.call("job", this::inspect).state()).isEqualTo(LockInfo.State.HELD);
        Checks.fails(UnsupportedException.class, () -> own.runInTransaction("job", status -> {}), "client, manager");
        try (Database database = new Database("postgresql")) {
            DataSource source = new DriverManagerDataSource(database.url);
            Locks.of(app.other(), new DataSourceTransactionManager(source))
                    .runInTransaction("job", status -> new JdbcTemplate(source).update("UPDATE product SET stock = 7"));
            assertThat(database.stock()).isEqualTo(7);
            assertThat(database.fences()).isEqualTo(1);
        }
    }

    static class MockedLocks {
        @Bean
        Locks locks() {
            return Mockito.mock(Locks.class);
        }
    }

    @Test
    void aMockOfLocksLeavesTheAnnotationAlone() {
        try (App mocked =
                new App().beans(MockedLocks.class, ShutdownTest.Jobs.class).start()) {
            mocked.bean(ShutdownTest.Jobs.class)
                    .run("job", () -> assertThat(App.held()).containsExactly("job"));
            Mockito.verifyNoInteractions(mocked.bean(Locks.class));
        }
    }

    @Test
    void aPlainLockIsReentrant() {
        assertThat(locks.call("job", () -> locks.call("job", App::held))).containsExactly("job");
    }

    @Test
    void g7AnExceptionOfTheBodyReleasesThePlainLock() {
        assertThrows(NumberFormatException.class, () -> locks.run("job", () -> Integer.parseInt("many")));
    }

    @Test
    void aPlainLockReportsItsLoss() {
        assertThrows(
                LockLostException.class,
                () -> locks.run("job", () -> app.other().forceRelease("job")));
    }

    @Test
    void aPlainLockRejectsUnfinishedWork() {
        Checks.fails(UnfencedException.class, () -> locks.call("job", CompletableFuture::new), "Finish the work");
    }
}

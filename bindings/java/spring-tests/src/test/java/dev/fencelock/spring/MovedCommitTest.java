package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.HashMap;
import java.util.Map;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.mybatis.spring.SqlSessionTemplate;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A worker begins a transaction and calls a locked method, and another thread ends that transaction. */
@NeedsPostgresql
@Tag("slow")
class MovedCommitTest {
    private static Database database;
    private static App app;

    private final Shop shop = app.bean(Shop.class);
    private final PlatformTransactionManager manager = app.bean(PlatformTransactionManager.class);

    @BeforeAll
    static void start() {
        database = new Database("postgresql");
        app = new App(database).with(App.MYBATIS).beans(Shop.class).start();
    }

    @AfterAll
    static void stop() {
        app.close();
        database.close();
    }

    /** A transaction that a worker has left open, with the lock of one product. */
    private final class Open {
        private final Map<Object, Object> resources = new HashMap<>();
        private TransactionStatus status;

        Open(long id, boolean isFenced) {
            Throwable error = Race.spawn(() -> {
                        status = manager.getTransaction(null);
                        // Only a callback resets the holder of this session.
                        app.bean(SqlSessionTemplate.class).clearCache();
                        if (isFenced) {
                            shop.locked(id, shop::stock);
                        } else {
                            shop.plain(id, shop::stock);
                        }
                        resources.putAll(TransactionSynchronizationManager.getResourceMap());
                    })
                    .join();
            assertThat(error).isNull();
        }

        void end(boolean commits) {
            Throwable error = Race.spawn(() -> {
                        resources.forEach(TransactionSynchronizationManager::bindResource);
                        TransactionSynchronizationManager.initSynchronization();
                        if (commits) {
                            manager.commit(status);
                        } else {
                            manager.rollback(status);
                        }
                    })
                    .join();
            assertThat(error).isNull();
        }
    }

    private static boolean isLocked(long id) {
        return app.other().lock("product/" + id).isLocked();
    }

    /** Returns once fencelock has looked at the open transactions, which the release of another lock shows. */
    private void awaitSweep() {
        new Open(9, false).end(true);
        Race.await("the other release", () -> !isLocked(9));
    }

    @ParameterizedTest
    @CsvSource({"1, false, true", "2, false, false", "3, true, true", "4, true, false"})
    void theLockLastsUntilTheEndAndNoLonger(long id, boolean isFenced, boolean commits) {
        Open open = new Open(id, isFenced);
        awaitSweep();
        assertThat(isLocked(id)).isTrue();
        open.end(commits);
        Race.await("the release", () -> !isLocked(id));
    }

    @Test
    void anOrdinaryTransactionKeepsItsLockWhileSuspendedAndInItsCallbacks() throws Exception {
        boolean[] wasLocked = new boolean[2];
        shop.transactional(() -> {
            shop.plain(5, shop::stock);
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCompletion(int status) {
                    awaitSweep();
                    wasLocked[1] = isLocked(5);
                }
            });
            return shop.inNewTransaction(() -> {
                awaitSweep();
                return wasLocked[0] = isLocked(5);
            });
        });
        assertThat(wasLocked).containsExactly(true, true);
        assertThat(isLocked(5)).isFalse();
    }
}

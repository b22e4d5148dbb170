package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.Fencelock;
import dev.fencelock.LockLostException;
import dev.fencelock.NamedLock;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.junit.jupiter.api.function.Executable;
import org.springframework.aop.support.AopUtils;
import org.springframework.jdbc.datasource.DelegatingDataSource;

/** Assertions that several tests share. */
final class Checks {
    private Checks() {}

    /** Asserts that the work fails with this kind of exception, whose message has all the parts. */
    static void fails(Class<? extends Throwable> kind, Executable work, String... parts) {
        String message = assertThrows(kind, work).getMessage();
        for (String part : parts) {
            assertTrue(message.contains(part), message);
        }
    }

    /** Races two calls for the last unit, and asserts that exactly one of them sells it. */
    static Race sellsOnce(App app, Database database, Executable buy) {
        Race race = Race.run(app, database, buy, buy);
        assertEquals(1, database.sold(), race.toString());
        assertEquals(0, database.stock(), race.toString());
        assertEquals(1, database.fences(), race.toString());
        assertNull(race.b, race.toString());
        return race;
    }

    /** Races two calls of a method with {@code @Locked} and {@code @Transactional}. */
    static void sellsOnce(App app, Database database) {
        Shop shop = app.bean(Shop.class);
        assertNull(sellsOnce(app, database, () -> shop.locked(1, shop::sell)).a);
    }

    /** Lets a call hang at its pause, and asserts that its lock ends meanwhile, and that the call then fails. */
    static void endsAtMaxHold(App app, String name, Executable call) {
        NamedLock lock = app.bean(Fencelock.class).lock(name);
        Race race = Race.whileHeld(call, () -> Race.await("maxHold", () -> !lock.isLocked()));
        assertNull(race.b, race.toString());
        assertInstanceOf(LockLostException.class, race.a);
    }

    /** Returns a decorator like those of tracing libraries, which hides the types of the connections. */
    static DataSource traced(DataSource target) {
        return new DelegatingDataSource(target) {
            @Override
            public Connection getConnection() throws SQLException {
                return forwarding(Connection.class, super.getConnection());
            }
        };
    }

    private static <T> T forwarding(Class<T> type, T target) {
        return type.cast(Proxy.newProxyInstance(
                Checks.class.getClassLoader(),
                new Class<?>[] {type},
                (self, method, arguments) -> AopUtils.invokeJoinpointUsingReflection(target, method, arguments)));
    }
}

package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.fencelock.Fencelock;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.LockProvider;
import org.acme.SharedStarter;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.AutoConfigureOrder;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.core.Ordered;
import org.springframework.integration.support.locks.LockRegistry;

/** Tests the starter's place among the auto-configurations, which Spring Boot itself sorts. */
class OtherStartersTest {
    @ImportAutoConfiguration(SharedStarter.class)
    static class WithLibrary {}

    @ImportAutoConfiguration(Extension.class)
    static class WithExtension {}

    /** Follows spring.md. Without its order, this class would pull the starter ahead of the library. */
    @AutoConfiguration(after = FencelockAutoConfiguration.class)
    @AutoConfigureOrder(Ordered.LOWEST_PRECEDENCE)
    @ConditionalOnBean(Locks.class)
    static class Extension {}

    @ParameterizedTest
    @ValueSource(classes = {LockProvider.class, LockRegistry.class, Fencelock.class, DataSource.class})
    void aLibraryKeepsItsBean(Class<?> type) {
        try (App app = new App().with(App.JDBC).beans(WithLibrary.class).start()) {
            assertThat(app.context().getBeanNamesForType(type)).containsExactly("acme" + type.getSimpleName());
        }
    }

    @Test
    void anExtensionSeesTheStartersBeansAndLeavesThoseOfALibrary() {
        try (App app = new App().beans(WithLibrary.class, WithExtension.class).start()) {
            assertThat(app.context().getBeanNamesForType(Extension.class)).hasSize(1);
            assertThat(app.context().getBeanNamesForType(LockProvider.class)).containsExactly("acmeLockProvider");
        }
    }
}
